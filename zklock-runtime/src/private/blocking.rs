//! The steps of a `blocking` function.

use super::{Call, Error, Keeping, Request};
pub use crate::{
    api::blocking::wait,
    call::{
        blocking::{BlockingCall, run},
        chain::Reentry,
    },
};

/// Delays [`super::enter`] until the first poll, at which [`BlockingCall`] has applied its rule for re-entry.
pub async fn enter(request: Request, keeping: Keeping) -> Result<Call, Error> {
    super::enter(request, keeping).await
}
