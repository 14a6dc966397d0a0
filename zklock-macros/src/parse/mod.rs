//! Parses the options and the annotated function.

pub(crate) mod args;
pub(crate) mod at_least;
pub(crate) mod blocking;
pub(crate) mod duration;
pub(crate) mod function;
pub(crate) mod injected;
pub(crate) mod java;
pub(crate) mod kind;
pub(crate) mod once;
pub(crate) mod path;
pub(crate) mod retry;
pub(crate) mod sea_orm;
pub(crate) mod until_commit;
pub(crate) mod values;
