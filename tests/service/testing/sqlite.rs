mod isolation;
mod transaction;

use zklock_fixtures::empty::sqlite as create;

type Database = sqlx::Sqlite;
