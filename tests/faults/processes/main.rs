//! Tests that kill or pause real processes, which share one database and have their locks in any store. The
//! contents of the database show whether they behaved correctly.

mod counting;
mod dying;
mod forms;
#[cfg(unix)]
mod frozen;
mod hoard;
mod jobs;
mod leading;
mod once;
#[cfg(unix)]
mod paused_on_mariadb;
mod paused_on_postgres;
mod roles;
