//! What happens once, and what a repeat gets: one list of cases, in `cases`, over three databases. No two of the services in
//! them share a lock, unless it says so.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

#[path = "../support/mod.rs"]
mod support;

#[allow(dead_code, reason = "made for other processes too")]
#[path = "../processes/child.rs"]
mod child;

mod idempotency_key;
mod mariadb;
mod mysql;
mod postgres;
mod roles;
mod scheduled_job;
mod sqlite;
