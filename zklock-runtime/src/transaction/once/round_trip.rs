//! Rejects values that would change in a JSON round trip. `Some(())` and `Some(None)` are written
//! as `null` and would come back as `None`. NaN and infinite floats are written as `null` too.

use std::fmt::{self, Display};

use serde::ser::{self, Serialize, Serializer};

/// The reason why a result cannot be stored.
#[derive(Debug)]
pub(crate) struct NotStorable(pub(crate) String);

impl Display for NotStorable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NotStorable {}

impl ser::Error for NotStorable {
    fn custom<T: Display>(message: T) -> Self {
        Self(message.to_string())
    }
}

impl From<serde_json::Error> for NotStorable {
    fn from(error: serde_json::Error) -> Self {
        Self(error.to_string())
    }
}

pub(super) fn check(value: &(impl Serialize + ?Sized)) -> Result<(), NotStorable> {
    value.serialize(NullCheck).map(drop)
}

/// A serializer that produces no output. It returns whether JSON would write the value as `null`.
struct NullCheck;

const NULL: Result<bool, NotStorable> = Ok(true);
const OTHER: Result<bool, NotStorable> = Ok(false);

macro_rules! plain {
    ($($method:ident: $value:ty),*) => {
        $(fn $method(self, _: $value) -> Result<bool, NotStorable> {
            OTHER
        })*
    };
}

macro_rules! parts {
    ($($method:ident($($argument:ty),*): $kind:ident),*) => {
        $(type $kind = Self;

        fn $method(self, $(_: $argument),*) -> Result<Self, NotStorable> {
            Ok(self)
        })*
    };
}

impl Serializer for NullCheck {
    type Ok = bool;
    type Error = NotStorable;

    plain!(
        serialize_bool: bool, serialize_char: char, serialize_str: &str, serialize_bytes: &[u8],
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128
    );

    parts!(
        serialize_seq(Option<usize>): SerializeSeq,
        serialize_tuple(usize): SerializeTuple,
        serialize_tuple_struct(&'static str, usize): SerializeTupleStruct,
        serialize_tuple_variant(&'static str, u32, &'static str, usize): SerializeTupleVariant,
        serialize_map(Option<usize>): SerializeMap,
        serialize_struct(&'static str, usize): SerializeStruct,
        serialize_struct_variant(&'static str, u32, &'static str, usize): SerializeStructVariant
    );

    fn serialize_f32(self, value: f32) -> Result<bool, NotStorable> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<bool, NotStorable> {
        if value.is_finite() { OTHER } else { Err(NotStorable(format!("{value} cannot be written as JSON"))) }
    }

    fn serialize_none(self) -> Result<bool, NotStorable> {
        NULL
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<bool, NotStorable> {
        if value.serialize(self)? {
            return Err(NotStorable(
                "`Some` of a value that JSON writes as `null`, such as `Some(())`, would come back as \
                 `None`"
                    .to_owned(),
            ));
        }
        OTHER
    }

    fn serialize_unit(self) -> Result<bool, NotStorable> {
        NULL
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<bool, NotStorable> {
        NULL
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, _: &'static str) -> Result<bool, NotStorable> {
        OTHER
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<bool, NotStorable> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Result<bool, NotStorable> {
        value.serialize(self)?;
        OTHER
    }
}

macro_rules! each {
    ($($kind:ident::$method:ident($($key:ty)?)),*) => {
        $(impl ser::$kind for NullCheck {
            type Ok = bool;
            type Error = NotStorable;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Result<(), NotStorable> {
                check(value)
            }

            fn end(self) -> Result<bool, NotStorable> {
                OTHER
            }
        })*
    };
}

each!(
    SerializeSeq::serialize_element(),
    SerializeTuple::serialize_element(),
    SerializeTupleStruct::serialize_field(),
    SerializeTupleVariant::serialize_field(),
    SerializeStruct::serialize_field(&'static str),
    SerializeStructVariant::serialize_field(&'static str)
);

impl ser::SerializeMap for NullCheck {
    type Ok = bool;
    type Error = NotStorable;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, _: &T) -> Result<(), NotStorable> {
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), NotStorable> {
        check(value)
    }

    fn end(self) -> Result<bool, NotStorable> {
        OTHER
    }
}
