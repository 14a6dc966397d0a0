//! Tests of the tools that users test their own services with: `TestClock` and `TestTransaction`.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

#[path = "../support/mod.rs"]
mod support;

mod clock;
mod mariadb;
mod postgres;
mod sqlite;
