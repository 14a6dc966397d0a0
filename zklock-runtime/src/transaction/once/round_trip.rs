//! Rejects results that would change in a JSON round trip.
//!
//! A result need not implement `PartialEq`, so the original and the restored value are compared by a
//! fingerprint of what they serialize. The fingerprint sees more than JSON does: it tells `Some(())`
//! from `None`, and one struct from another with the same fields. It ignores the order in maps and
//! sequences, because two equal hash sets iterate in different orders. It cannot see a field that is
//! never serialized.
//!
//! Decimal numbers count by their value, because their types change their spelling when they are parsed. For
//! example, a decimal type may write a negated zero as `"-0.00"`, and read it back without the sign.

use std::{
    fmt::{self, Display},
    hash::{DefaultHasher, Hash, Hasher},
};

use serde::ser::{self, Serialize, Serializer};

/// The reason why a result cannot be stored.
#[derive(Debug)]
pub struct NotStorable(pub(crate) String);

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

/// Checks that `restore` returns a value that equals `original`.
pub(super) fn check<T: Serialize>(
    original: &T,
    restore: impl FnOnce() -> serde_json::Result<T>,
) -> Result<(), NotStorable> {
    if original.serialize(Fingerprint)? == restore()?.serialize(Fingerprint)? {
        return Ok(());
    }
    Err(NotStorable(
        "the value would come back changed from JSON. Look for a field with `#[serde(skip_deserializing)]`, \
         an untagged enum whose variants overlap, or `Some` of a value that JSON writes as `null`, \
         such as `Some(())`. If the change is harmless, implement `PartialEq`: `#[zk_lock]` stores a result \
         that equals its restored copy"
            .to_owned(),
    ))
}

/// A serializer whose output is a hash of the value.
struct Fingerprint;

type Hashed = Result<u64, NotStorable>;

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Defines the methods for values without parts, and for values with exactly one part.
macro_rules! simple {
    ($($method:ident($($name:ident: $type:ty),*) $($inner:ident)?;)*) => {
        $(simple!(@one $method($($name: $type),*) $($inner)?);)*
    };
    (@one $method:ident($($name:ident: $type:ty),*)) => {
        fn $method(self, $($name: $type),*) -> Hashed {
            Ok(hash((stringify!($method), $($name),*)))
        }
    };
    (@one $method:ident($($name:ident: $type:ty),*) $inner:ident) => {
        fn $method<T: Serialize + ?Sized>(self, $($name: $type,)* $inner: &T) -> Hashed {
            Ok(hash((stringify!($method), $($name,)* $inner.serialize(self)?)))
        }
    };
}

/// Defines the methods that begin a value with several parts.
macro_rules! compound {
    ($($method:ident($($name:ident: $type:ty),*): $kind:ident;)*) => {
        $(type $kind = Parts;

        fn $method(self, $($name: $type),*) -> Result<Parts, NotStorable> {
            Ok(Parts { sum: hash((stringify!($method), $($name),*)), key: 0 })
        })*
    };
}

impl Serializer for Fingerprint {
    type Ok = u64;
    type Error = NotStorable;

    simple! {
        serialize_bool(value: bool); serialize_char(value: char);
        serialize_bytes(value: &[u8]);
        serialize_i8(value: i8); serialize_i16(value: i16); serialize_i32(value: i32);
        serialize_i64(value: i64); serialize_i128(value: i128);
        serialize_u8(value: u8); serialize_u16(value: u16); serialize_u32(value: u32);
        serialize_u64(value: u64); serialize_u128(value: u128);
        serialize_none(); serialize_unit(); serialize_unit_struct(name: &'static str);
        serialize_unit_variant(name: &'static str, index: u32, variant: &'static str);
        serialize_some() value;
        serialize_newtype_struct(name: &'static str) value;
        serialize_newtype_variant(name: &'static str, index: u32, variant: &'static str) value;
    }

    compound! {
        serialize_seq(length: Option<usize>): SerializeSeq;
        serialize_map(length: Option<usize>): SerializeMap;
        serialize_tuple(length: usize): SerializeTuple;
        serialize_tuple_struct(name: &'static str, length: usize): SerializeTupleStruct;
        serialize_struct(name: &'static str, length: usize): SerializeStruct;
        serialize_tuple_variant(name: &'static str, index: u32, variant: &'static str, length: usize):
            SerializeTupleVariant;
        serialize_struct_variant(name: &'static str, index: u32, variant: &'static str, length: usize):
            SerializeStructVariant;
    }

    fn serialize_str(self, value: &str) -> Hashed {
        Ok(hash(("serialize_str", shortest_decimal(value).unwrap_or(value))))
    }

    fn serialize_f32(self, value: f32) -> Hashed {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Hashed {
        // Adding zero turns -0.0 into 0.0, and changes no other value.
        let bits = value.is_finite().then(|| hash((value + 0.0).to_bits()));
        bits.ok_or_else(|| NotStorable(format!("{value} cannot be written as JSON")))
    }
}

/// Returns a decimal number without the trailing zeros of its fraction and without the sign of a zero.
/// Returns `None` for any other text.
fn shortest_decimal(text: &str) -> Option<&str> {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !text.strip_prefix('-').unwrap_or(text).splitn(2, '.').all(is_digits) {
        return None;
    }
    let short = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text };
    Some(if short == "-0" { "0" } else { short })
}

/// The fingerprint of a value with several parts, while they are being serialized.
struct Parts {
    /// The sum of the parts' hashes, which does not depend on their order.
    sum: u64,
    /// The hash of the current key of a map, or the position in a tuple or struct.
    key: u64,
}

impl Parts {
    /// Adds a part, and moves the position on by `step`.
    fn add(&mut self, value: &(impl Serialize + ?Sized), step: u64) -> Result<(), NotStorable> {
        self.sum = self.sum.wrapping_add(hash((self.key, value.serialize(Fingerprint)?)));
        self.key += step;
        Ok(())
    }
}

macro_rules! each {
    ($($kind:ident::$method:ident($($key:ty)?): $step:literal),*) => {
        $(impl ser::$kind for Parts {
            type Ok = u64;
            type Error = NotStorable;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Result<(), NotStorable> {
                self.add(value, $step)
            }

            fn end(self) -> Hashed {
                Ok(self.sum)
            }
        })*
    };
}

each!(
    SerializeSeq::serialize_element(): 0,
    SerializeTuple::serialize_element(): 1,
    SerializeTupleStruct::serialize_field(): 1,
    SerializeTupleVariant::serialize_field(): 1,
    SerializeStruct::serialize_field(&'static str): 1,
    SerializeStructVariant::serialize_field(&'static str): 1
);

impl ser::SerializeMap for Parts {
    type Ok = u64;
    type Error = NotStorable;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), NotStorable> {
        self.key = key.serialize(Fingerprint)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), NotStorable> {
        self.add(value, 0)
    }

    fn end(self) -> Hashed {
        Ok(self.sum)
    }
}
