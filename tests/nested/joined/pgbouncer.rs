//! Tests of PostgreSQL behind `PgBouncer` in transaction mode, where each transaction may use a
//! different server connection.

use zklock::sqlx;

use self::pooler::{create, pool};

mod joining;
#[path = "../../common/pgbouncer.rs"]
mod pooler;
mod two_writers;
#[path = "../../common/writers.rs"]
mod writers;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Options = zklock_fixtures::shop::Options<Database>;
type Shop = zklock_fixtures::Shop<Database>;

const WRITES_SIDE_BY_SIDE: bool = true;
