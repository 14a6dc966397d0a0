//! Tests of PostgreSQL, MariaDB, MySQL and SQLite as operators and providers run them: with changed
//! settings, restricted roles, restores and failovers.

mod digests;
mod groups;
mod hosted;
mod maintenance;
mod mysql;
mod owners;
mod postgres;
mod sqlite;
