//! Tests the cures of `docs/reference/bodies.md`, most of them beside the difference that they cure.

mod mariadb;
mod postgres;
mod sqlite;
