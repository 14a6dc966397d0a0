//! The round trips of a `transactional` call.

#[path = "."]
mod mariadb {
    use zklock_fixtures::empty::mariadb as empty_database;

    mod early_connection;
    mod long_lists;

    type Database = sqlx::MySql;
    type Connection = sqlx::MySqlConnection;
    type Shop = zklock_fixtures::Shop<Database>;

    /// Counts the session's statements that have exceeded their time limit.
    const TIMEOUTS: &str = "SELECT CAST(variable_value AS SIGNED) FROM information_schema.session_status \
                            WHERE variable_name = 'MAX_STATEMENT_TIME_EXCEEDED'";
}

#[path = "."]
mod postgres {
    use zklock_fixtures::empty::postgres as empty_database;

    mod early_connection;
    mod long_lists;

    type Database = sqlx::Postgres;
    type Connection = sqlx::PgConnection;
    type Shop = zklock_fixtures::Shop<Database>;

    /// PostgreSQL limits only the wait for a lock, so the check of a free fence row cannot time out.
    const TIMEOUTS: &str = "SELECT 0::int8";
}
