//! This crate has no code. Its `Cargo.toml` explains its purpose.
