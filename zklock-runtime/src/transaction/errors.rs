//! The errors that all parts of a transaction build.

use crate::{
    error::{Cause, Error},
    hold::Hold,
};

/// Returns the error for a statement that has failed before the body of the call under `hold`.
pub(crate) fn failed(hold: &Hold, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Database { path: hold.path().clone(), source: Cause::new(error) }
}
