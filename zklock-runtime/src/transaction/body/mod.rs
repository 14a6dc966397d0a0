//! The types in the signature of a transactional function: `param` provides its `#[tx]` parameter, and `source` has the
//! values of `transactional(pool = ..)`.

pub(super) mod param;
pub(super) mod source;
