//! Turns the values of `same` into the text that a `once` record stores.
//!
//! The macro emits `(&&&&&Same(&value)).compared_text()`. Method resolution tries the traits in the
//! order of this file, because each is implemented for one reference less than the one before.
//! `Display` comes first, because stored records have its text.

use std::{fmt::Display, ops::Deref};

use serde::Serialize;

use super::Same;
use crate::{
    collect::same_text,
    error::Error,
    transaction::{digest, digest_of_option},
};

macro_rules! compare {
    ($name:ident, $doc:literal, [$($generics:tt)*] $($wrapper:ty),+ => |$value:ident| $text:expr) => {
        #[doc = $doc]
        pub trait $name {
            /// Returns the text to store and compare.
            fn compared_text(&self) -> Result<String, Error>;
        }

        compare!(@impl $name [$($generics)*] $value $text; $($wrapper),+);
    };
    (@impl $name:ident [$($generics:tt)*] $value:ident $text:expr; $wrapper:ty $(, $rest:ty)*) => {
        impl<$($generics)*> $name for $wrapper {
            fn compared_text(&self) -> Result<String, Error> {
                let $value = self.0;
                $text
            }
        }

        compare!(@impl $name [$($generics)*] $value $text; $($rest),*);
    };
    (@impl $name:ident [$($generics:tt)*] $value:ident $text:expr;) => {};
}

compare!(ZklockDisplay, "Compares a value by its `Display` text.",
    [T: Display + ?Sized] &&&&Same<'_, T> => |value| same_text(&value));
compare!(ZklockOption, "Compares an `Option` by the `Display` text of its value.",
    [T: Display] &&&Same<'_, Option<T>>, &&&Same<'_, &Option<T>> => |value| digest_of_option(value.as_ref()));
compare!(ZklockSerialize, "Compares a value by its JSON.",
    [T: Serialize + ?Sized] &&Same<'_, T> => |value| digest(value));
compare!(ZklockDeref, "Compares a wrapper, such as `Json<T>` or `Bytes`, by the JSON of its contents.",
    [T: Deref<Target: Serialize>] &Same<'_, T> => |value| digest(&**value));

/// Applies to all remaining types, so that the compiler asks for `Serialize` and not for one of the
/// traits above.
pub trait ZklockUnsupported<T: ?Sized> {
    /// Returns the text to store and compare.
    fn compared_text(&self) -> Result<String, Error>
    where
        T: Serialize;
}

impl<T: ?Sized> ZklockUnsupported<T> for Same<'_, T> {
    fn compared_text(&self) -> Result<String, Error>
    where
        T: Serialize,
    {
        digest(self.0)
    }
}
