//! Runs the `zklock` binary as a process, against real lock stores.

#![allow(clippy::unwrap_used, reason = "the helpers of a test should fail where the problem occurs")]

#[macro_use]
mod support;

mod admin;
mod broken;
mod child;
mod doctor;
mod frame;
mod paused;
mod redis;
mod run;
mod tables;
mod terminal;
