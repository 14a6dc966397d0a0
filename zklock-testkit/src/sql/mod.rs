//! SQL database servers for tests.
//!
//! `postgres`, `mariadb` and `mysql` each initialize a data folder and run their server as a child
//! process. `pgbouncer` runs a connection pooler in front of a PostgreSQL server. `client` runs
//! statements through the database's own command-line client, so that a test can inspect data
//! independently of the code under test.

mod client;
mod mariadb;
mod mysql;
mod pgbouncer;
mod postgres;

pub use self::mariadb::{MariaDb, MariaDbBuilder};
pub use self::mysql::MySql;
pub use self::pgbouncer::PgBouncer;
pub use self::postgres::{Postgres, PostgresBuilder, Shutdown};
