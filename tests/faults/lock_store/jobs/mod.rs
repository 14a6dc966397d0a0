//! A job runs once per period although its store fails, or an error or a warning says why it did not.

mod leaders;
mod outages;
mod outcomes;
mod overtaken;
mod records;
mod requests;
mod schedule;
