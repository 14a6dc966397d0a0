//! Tests of PostgreSQL behind `PgBouncer` in transaction mode, where each transaction may use a
//! different server connection.

use zklock::sqlx::{self, postgres::PgConnectOptions};
use zklock_fixtures::pgbouncer::{create, pool};

mod order;
mod overrun;
mod rollback;
mod rolled_back;
mod writable;
#[path = "../../../common/writers.rs"]
mod writers;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Options = PgConnectOptions;
type Shop = zklock_fixtures::Shop<Database>;

const LONG: &str = "SELECT pg_sleep(60)";
const NO_LOCK_WAIT: &str = "SET lock_timeout = '1ms'";
const CAN_ABORT_A_BLOCKED_BODY: bool = true;
const WRITES_SIDE_BY_SIDE: bool = true;
