//! `zklock schema`

use std::process::ExitCode;

use serde_json::json;
use zklock::{
    LockDatabase,
    sqlx::{MySql, Postgres, Sqlite},
};

use super::Context;
use crate::{failure::Failure, store::Dialect};

/// Print the SQL that creates the tables of zklock
///
/// Put the SQL into a migration if your services may not create tables. This command does not
/// connect to the database.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The type of the database [default: that of the lock store]
    database: Option<Dialect>,
    /// Print only these tables, separated by commas
    ///
    /// The default is all tables, and on PostgreSQL also the functions. For SQLite, the default
    /// omits the lock tables, because they belong in a separate file.
    #[arg(long, value_delimiter = ',')]
    tables: Vec<Tables>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Tables {
    /// The tables that store the locks
    Locks,
    /// The table that fences transactions
    Fence,
    /// The table of idempotency keys and stored results
    Once,
    /// The functions for fenced transactions and `until_commit` (PostgreSQL only)
    Function,
}

pub(super) fn execute(args: &Args, context: &Context) -> Result<ExitCode, Failure> {
    let dialect = args
        .database
        .or_else(|| context.store.url().ok().and_then(Dialect::of_url))
        .ok_or_else(|| Failure::usage("name the type of the database: postgres, mysql or sqlite"))?;

    let tables: &[Tables] = match (args.tables.as_slice(), dialect) {
        ([], Dialect::Sqlite) => &[Tables::Fence, Tables::Once],
        ([], Dialect::Mysql) => &[Tables::Locks, Tables::Fence, Tables::Once],
        ([], Dialect::Postgres) => &[Tables::Locks, Tables::Fence, Tables::Once, Tables::Function],
        (tables, Dialect::Mysql | Dialect::Sqlite) if tables.contains(&Tables::Function) => {
            return Err(Failure::usage("only PostgreSQL has a function; remove `function` from `--tables`"));
        }
        (tables, _) => tables,
    };

    let sql = match dialect {
        Dialect::Postgres => script::<Postgres>(tables),
        Dialect::Mysql => script::<MySql>(tables),
        Dialect::Sqlite => script::<Sqlite>(tables),
    };
    context.output.result(&sql, &json!({ "sql": sql }))?;
    Ok(ExitCode::SUCCESS)
}

/// Joins the SQL of `tables` into one script, in which every statement ends with a semicolon.
fn script<DB: LockDatabase>(tables: &[Tables]) -> String {
    let parts = tables.iter().map(|tables| {
        let sql = match tables {
            Tables::Locks => zklock::lock_tables_sql::<DB>(),
            Tables::Fence => zklock::fence_table_sql::<DB>(),
            Tables::Once => zklock::once_table_sql::<DB>(),
            Tables::Function => {
                &[zklock::begin_function_sql(), zklock::until_commit_function_sql()].join(";\n\n")
            }
        };
        format!("{};", sql.trim().trim_end_matches(';'))
    });
    parts.collect::<Vec<_>>().join("\n\n")
}
