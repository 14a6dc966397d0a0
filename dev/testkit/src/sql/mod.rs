//! SQL database servers for tests.
//!
//! `postgres`, `mariadb` and `mysql` each initialize a data folder and run their server as a child
//! process. `mysql_group` joins several MySQL servers with Group Replication. `pgbouncer` and `pgpool`
//! run poolers in front of a PostgreSQL server. `patroni` runs a PostgreSQL cluster, and `haproxy` leads
//! to its primary. `client` runs statements through the database's own command-line client, so that a
//! test can inspect data independently of the code under test.

mod client;
mod haproxy;
mod mariadb;
mod mysql;
mod mysql_group;
mod patroni;
mod pgbouncer;
mod pgpool;
mod postgres;

pub use self::haproxy::Haproxy;
pub use self::mariadb::{MariaDb, MariaDbBuilder};
pub use self::mysql::MySql;
pub use self::mysql_group::MySqlGroup;
pub use self::patroni::Patroni;
pub use self::pgbouncer::PgBouncer;
pub use self::pgpool::Pgpool;
pub use self::postgres::{Postgres, PostgresBuilder, Shutdown};
