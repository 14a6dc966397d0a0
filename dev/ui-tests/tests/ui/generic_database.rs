//! The compiler must suggest the public bounds, and not the private traits behind them.
use zklock::{Error, Locks, sqlx, zk_lock};

#[zk_lock(path = "/a", transactional)]
async fn f<DB: sqlx::Database>(#[tx] tx: &mut sqlx::Transaction<'_, DB>) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

fn connect<DB: zklock::Database>(pool: sqlx::Pool<DB>) {
    let _ = Locks::database(pool);
}

fn migration<DB: sqlx::Database>() -> &'static str {
    zklock::fence_table_sql::<DB>()
}

fn main() {}
