//! The steps of one call.

pub(crate) mod acquire;
pub(crate) mod chain;
pub(crate) mod install;
pub(crate) mod nested_wait;
pub(crate) mod run_body;
