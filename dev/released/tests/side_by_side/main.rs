//! Runs the previous release, `old`, beside today's code, `new`. The tests check that the versions exclude
//! and fence each other, and that each continues from the data that the other has stored.
//!
//! `versions` puts both behind common traits, so each test is written once and runs with the versions in
//! either role. Every `Locks` has its own session, so two of them behave like two processes. `counting` and
//! `contention` start real child processes. The data of older releases comes from the files that `dump`
//! restores. `ledger` has the forms of locked call that differ between the versions, with which `upgrade` rehearses the
//! changelog's order of an upgrade.

mod contention;
mod counting;
mod dump;
mod every_store;
mod formats;
mod joined;
mod ledger;
mod once;
mod owners;
mod roles;
mod slow_commits;
mod stored;
mod support;
mod ttl;
mod until_commit;
mod upgrade;
mod versions;
