//! Tests that kill or pause real processes, which share one database and have their locks in any store. The
//! contents of the database show whether they behaved correctly.

#[path = "../../common/store.rs"]
#[macro_use]
mod store;

#[path = "../../common/counting.rs"]
mod counters;
mod counting;
mod dying;
mod forms;
#[cfg(unix)]
mod frozen;
mod hoard;
mod jobs;
mod leading;
#[cfg(unix)]
#[path = "../../common/mariadb.rs"]
mod mariadb_server;
mod once;
#[cfg(unix)]
mod paused_on_mariadb;
mod paused_on_postgres;
#[path = "../../common/process.rs"]
mod process;
mod roles;
