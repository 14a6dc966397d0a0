//! Runs the `zklock` binary as a process, against real lock stores.

#![allow(clippy::unwrap_used, reason = "the helpers of a test should fail where the problem occurs")]

#[macro_use]
mod support;

mod addresses;
mod admin;
mod broken;
mod certificates;
mod child;
mod crashes;
mod cron;
mod descendants;
mod doctor;
mod doctor_failovers;
mod environment;
mod flock;
mod jobs;
mod messages;
mod once_per;
mod options;
mod outages;
mod paused;
mod providers;
mod redis;
mod redis_failover;
mod run;
mod slow_store;
mod sqlite_users;
mod standbys;
mod stopping;
mod suspects;
mod tables;
mod terminal;
mod typed_addresses;
mod typed_arguments;
mod zookeeper;
mod zookeeper_logins;
