mod isolation;
mod transaction;

use zklock_fixtures::empty::postgres as create;

type Database = sqlx::Postgres;
