//! Database servers.

mod client;
mod mariadb;
mod mysql;
mod pgbouncer;
mod postgres;

pub use self::mariadb::{MariaDb, MariaDbBuilder};
pub use self::mysql::MySql;
pub use self::pgbouncer::PgBouncer;
pub use self::postgres::{Postgres, PostgresBuilder, Shutdown};
