//! A scheduled job runs once per tick, or an error or a warning says why it did not.
#![allow(clippy::unwrap_used)]

mod bursts;
mod messages;
mod outages;
mod outcomes;
mod overtaken;
mod records;
mod redis_copies;
mod requests;
mod sqlite_stamp;
