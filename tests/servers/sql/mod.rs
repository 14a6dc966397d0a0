//! Tests of the privileges, settings and restores of several servers at once. The modules `postgres` and
//! `mysql` both include `lock_store.rs`.

mod digests;
mod grants;
mod idle;
mod read_only;
mod restore;
mod timeouts;
