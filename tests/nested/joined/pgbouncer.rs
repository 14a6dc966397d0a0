//! Tests of PostgreSQL behind `PgBouncer` in transaction mode, where each transaction may use a
//! different server connection.

use zklock::sqlx;
use zklock_fixtures::pgbouncer::{create, pool};

mod joining;
mod two_writers;
#[path = "../../common/writers.rs"]
mod writers;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Options = zklock_fixtures::shop::Options<Database>;
type Shop = zklock_fixtures::Shop<Database>;

const WRITES_SIDE_BY_SIDE: bool = true;
