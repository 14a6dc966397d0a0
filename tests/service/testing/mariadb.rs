mod isolation;
mod transaction;

use zklock_fixtures::empty::mariadb as create;

type Database = sqlx::MySql;
