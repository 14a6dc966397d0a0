//! Finds, judges and describes the error of a body, whose type only the compiler knows.

use std::error::Error as StdError;

/// Judges the body's error if the attribute has no `retry_if`.
pub fn is_retryable<E: BodyError<Via>, Via>(error: &E) -> bool {
    crate::is_retryable(error.as_std_error())
}

/// An error whose sources zklock can search. `Via` only keeps the implementations from overlapping.
#[diagnostic::on_unimplemented(
    message = "`retry` cannot tell whether an error of type `{Self}` is worth another attempt",
    label = "neither a `std::error::Error`, an `anyhow::Error` nor a `Box<dyn Error>`",
    note = "add `retry_if = function`, and name a `fn(&{Self}) -> bool`",
    note = "that function can pass the database's error to `zklock::is_retryable`"
)]
pub trait BodyError<Via> {
    /// Returns the error at which the search starts.
    fn as_std_error(&self) -> &(dyn StdError + 'static);
}

/// Selects the implementation for types that implement `std::error::Error`.
#[derive(Debug)]
pub struct Itself;

/// Selects the implementation for types such as `anyhow::Error`, which contain an error of any type.
#[derive(Debug)]
pub struct Container;

/// Selects the implementations for boxes that are not `Sync`.
#[derive(Debug)]
pub struct LocalBox;

#[diagnostic::do_not_recommend]
impl<E: StdError + 'static> BodyError<Itself> for E {
    fn as_std_error(&self) -> &(dyn StdError + 'static) {
        self
    }
}

#[diagnostic::do_not_recommend]
impl<E: AsRef<dyn StdError + Send + Sync>> BodyError<Container> for E {
    fn as_std_error(&self) -> &(dyn StdError + 'static) {
        self.as_ref()
    }
}

#[diagnostic::do_not_recommend]
impl BodyError<LocalBox> for Box<dyn StdError> {
    fn as_std_error(&self) -> &(dyn StdError + 'static) {
        &**self
    }
}

#[diagnostic::do_not_recommend]
impl BodyError<LocalBox> for Box<dyn StdError + Send> {
    fn as_std_error(&self) -> &(dyn StdError + 'static) {
        &**self
    }
}

/// The return value of a body that has failed.
#[derive(Debug)]
pub struct Returned<'a, R>(pub &'a R);

impl<'a, T, E> Returned<'a, Result<T, E>> {
    /// Returns the error of a `Result`. The compiler prefers this method to that of `ZklockWholeValue`.
    pub fn body_error(self) -> Option<&'a E> {
        self.0.as_ref().err()
    }
}

/// An error that is to be logged. `(&&&Described(error)).retry_cause()` selects the first of the traits in
/// [`methods`] that its type allows.
#[derive(Debug)]
pub struct Described<'a, E>(pub &'a E);

/// The traits that the generated code imports.
pub mod methods {
    use std::{
        any::type_name,
        fmt::{Debug, Display},
    };

    use super::{Described, Returned};

    /// Treats a value that is not a `Result` as the error itself.
    pub trait ZklockWholeValue<'a, R> {
        /// Returns the value.
        fn body_error(self) -> Option<&'a R>;
    }

    impl<'a, R> ZklockWholeValue<'a, R> for Returned<'a, R> {
        fn body_error(self) -> Option<&'a R> {
            Some(self.0)
        }
    }

    /// Describes an error that implements `Display`.
    pub trait ZklockDisplayedCause {
        /// Uses the alternate format, in which anyhow includes the sources.
        fn retry_cause(&self) -> String;
    }

    impl<E: Display> ZklockDisplayedCause for &&Described<'_, E> {
        fn retry_cause(&self) -> String {
            format!("{:#}", self.0)
        }
    }

    /// Describes an error that implements only `Debug`.
    pub trait ZklockDebuggedCause {
        /// Formats the error.
        fn retry_cause(&self) -> String;
    }

    impl<E: Debug> ZklockDebuggedCause for &Described<'_, E> {
        fn retry_cause(&self) -> String {
            format!("{:?}", self.0)
        }
    }

    /// Describes any other error.
    pub trait ZklockNamedCause {
        /// Returns the name of the error's type.
        fn retry_cause(&self) -> String;
    }

    impl<E> ZklockNamedCause for Described<'_, E> {
        fn retry_cause(&self) -> String {
            type_name::<E>().to_owned()
        }
    }
}
