//! Tests of what the attribute accepts. They use the lints of a strict user, because the expansion
//! must not cause any warning.
#![deny(warnings, clippy::pedantic)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::unused_async, clippy::unwrap_used)]

#[forbid(unused_imports)]
mod arguments;
mod at_least;
mod attributes;
mod blocking;
mod endless_input;
mod future_size;
mod join;
mod lists_and_keys;
#[forbid(unused_imports)]
mod once_per;
#[forbid(unused_imports)]
mod options;
mod order;
#[forbid(unused_imports)]
mod parameter_types;
mod recorder;
#[forbid(unused_imports)]
mod retry;
mod shapes;
mod sqlite;
mod without_lock;
