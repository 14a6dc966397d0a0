//! Transactional calls that contend for a few accounts, and lock one account or a list of two.
//!
//! The accounts are counters like the others. If the lock store is MariaDB or MySQL, they are stored
//! on that server, so that the calls can use transaction locks there as they do on PostgreSQL.

use zklock::sqlx::{self, AssertSqlSafe, MySqlConnection, PgConnection};
use zklock::{Guard, zk_lock};

use super::failure::Failure;
use super::runner::{Runner, token};
use super::work::Work;

/// Increments the counters of the accounts that `work` names, in one transaction.
pub(super) async fn run(runner: &Runner, work: &Work) -> Result<(), Failure> {
    let name = |path: &'static str| path.rsplit('/').next().unwrap_or_default();
    let from = name(work.path);
    match (work.second.map(name), runner.has_mysql) {
        (None, false) => one_on_postgres(runner, work, from).await,
        (Some(to), false) => two_on_postgres(runner, work, from, to).await,
        (None, true) => one_on_mysql(runner, work, from).await,
        (Some(to), true) => two_on_mysql(runner, work, from, to).await,
    }
}

/// Defines the functions for one database. `$schema` is the prefix of its table names.
macro_rules! functions {
    ($one:ident, $two:ident, $body:ident, $connection:ty, $schema:literal) => {
        #[zk_lock(path = "/accounts/{from}", timeout = "1s", wait = "3s", locks = runner.locks, transactional)]
        async fn $one(
            runner: &Runner,
            work: &Work,
            from: &str,
            #[guard] guard: &Guard,
            #[tx] tx: &mut $connection,
        ) -> Result<(), Failure> {
            $body(runner, work, guard, tx).await
        }

        #[zk_lock(
                                            path = ["/accounts/{from}", "/accounts/{to}"],
                                            timeout = "1s", wait = "3s", locks = runner.locks, transactional
                                        )]
        async fn $two(
            runner: &Runner,
            work: &Work,
            from: &str,
            to: &str,
            #[guard] guard: &Guard,
            #[tx] tx: &mut $connection,
        ) -> Result<(), Failure> {
            $body(runner, work, guard, tx).await
        }

        /// Reads all counters before it writes any. Without mutual exclusion, this would lose updates.
        async fn $body(
            runner: &Runner,
            work: &Work,
            guard: &Guard,
            tx: &mut $connection,
        ) -> Result<(), Failure> {
            let mut writes = Vec::new();
            runner.granted(work, guard);
            for (op, path) in work.parts() {
                let read = format!("SELECT value FROM {}counter WHERE path = '{path}'", $schema);
                let value: i64 = sqlx::query_scalar(AssertSqlSafe(read)).fetch_one(&mut *tx).await?;
                writes.push(increment($schema, &op, path, value + 1, guard));
            }
            runner.stay(work, guard).await?;
            sqlx::raw_sql(AssertSqlSafe(writes.concat())).execute(tx).await?;
            runner.held(work, guard);
            Ok(())
        }
    };
}

functions!(one_on_postgres, two_on_postgres, on_postgres, PgConnection, "");
functions!(one_on_mysql, two_on_mysql, on_mysql, MySqlConnection, "accounts.");

/// Returns the statements that set a counter to `value` and record the increment.
fn increment(schema: &str, op: &str, path: &str, value: i64, guard: &Guard) -> String {
    let token = token(guard, path);
    format!(
        "UPDATE {schema}counter SET value = {value} WHERE path = '{path}'; \
         INSERT INTO {schema}increment (path, value, token, op) VALUES ('{path}', {value}, '{token}', '{op}');"
    )
}
