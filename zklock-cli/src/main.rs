//! The `zklock` command.

fn main() {}
