//! Tests the routes by which a transactional call gets its lock and its transaction.

#![allow(clippy::duplicate_mod, reason = "the same cases run on each database")]

mod mariadb;
mod mysql;
mod postgres;
mod sqlite;
#[path = "../support/mod.rs"]
mod support;
