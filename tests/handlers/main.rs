//! Tests of what a web service needs around a call: axum's types, retries and work after the commit.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

mod axum_types;
mod inner_commits;
mod jobs;
mod mariadb;
mod postgres;
mod sqlite;

use std::time::Duration;

const PATIENCE: Duration = Duration::from_mins(1);
