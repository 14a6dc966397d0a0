//! With default settings, a batch waits for the pool, and the excess of a flood is refused.

mod crowded_path;
mod full_pool;
mod parking;

#[path = "."]
mod mariadb {
    use zklock_fixtures::empty::mariadb as empty_database;

    mod busy_pool;
    mod floods;

    type Database = sqlx::MySql;
    type Connection = sqlx::MySqlConnection;
}

#[path = "."]
mod postgres {
    use zklock_fixtures::empty::postgres as empty_database;

    mod busy_pool;
    mod floods;

    type Database = sqlx::Postgres;
    type Connection = sqlx::PgConnection;
}
