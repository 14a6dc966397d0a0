//! The first step, which parses the options and the function separately.
//!
//! `options` has the table of all options, and fills the `Args` of `args`. `values` and `duration`
//! parse the common kinds of value, and an option with a syntax of its own has a file of its own.
//! `without_lock` selects the options of `#[transactional]`. `java` explains what replaces the options of Java's
//! annotations, and `stack` refuses two attributes that cannot share a function.
//!
//! `function` parses the signature and leaves the body as tokens. `injected` then removes the
//! `#[tx]` and `#[guard]` parameters from the signature, and `join` notes where callers pass the
//! argument of `#[tx(join)]`.

pub(crate) mod args;
pub(crate) mod blocking;
mod duration;
pub(crate) mod function;
pub(crate) mod injected;
mod java;
pub(crate) mod job;
pub(crate) mod join;
pub(crate) mod kind;
mod list;
pub(crate) mod once;
pub(crate) mod options;
pub(crate) mod path;
pub(crate) mod retry;
pub(crate) mod sea_orm;
pub(crate) mod stack;
#[cfg(test)]
mod tests;
pub(crate) mod transactional;
pub(crate) mod until_commit;
pub(crate) mod values;
pub(crate) mod without_lock;
