//! Prints the errors with which a program with these functions connects.

use zklock::Locks;

/// Defines a function with these options and parameters.
macro_rules! define {
    ($function:ident $(<$generic:ident>)? ($($parameter:tt)*), $($option:tt)*) => {
        #[zklock::zk_lock(path = "/a", $($option)*)]
        async fn $function $(<$generic>)? ($($parameter)*) -> Result<(), zklock::Error> {
            Ok(())
        }
    };
}

#[allow(dead_code, reason = "the program is refused before any call")]
mod refused {
    use zklock::{Locks, sqlx::PgConnection};

    define!(pay(#[tx] _tx: &mut PgConnection), once(name = "installed"), transactional);
    define!(ship(locks: &Locks, #[tx] _tx: &mut PgConnection), once(name = "argument"), transactional, locks = locks);
    define!(book(#[tx] _tx: &mut PgConnection), once(name = "until_commit"), transactional);
    define!(cancel(tx: &mut PgConnection), once(name = "until_commit"), until_commit = tx);

    mod rare {
        use zklock::{
            Locks,
            sqlx::{Postgres, SqliteConnection, Transaction},
        };

        define!(refund(#[tx] _tx: &mut Transaction<'_, Postgres>), once(name = "installed"), transactional);
        define!(import(#[tx] _tx: &mut SqliteConnection), once(name = "installed"), transactional);
        define!(
            recall(locks: &Locks, #[tx] _tx: &mut Transaction<'_, Postgres>),
            once(name = "argument"), transactional, locks = &locks
        );
    }

    struct Shop(Locks);

    impl Shop {
        define!(pay(&self, #[tx] _tx: &mut PgConnection), once(name = "method"), transactional, locks = self.0);
        define!(refund(&self, #[tx] _tx: &mut PgConnection), once(name = "method"), transactional, locks = self.0);
    }
}

#[allow(dead_code, reason = "the program is refused before any call")]
mod admitted {
    use zklock::{
        Database, Locks,
        sqlx::{MySqlConnection, PgConnection, SqliteConnection, Transaction},
    };

    define!(on_postgres(#[tx] _tx: &mut PgConnection), once(name = "database"), transactional);
    define!(on_mysql(#[tx] _tx: &mut MySqlConnection), once(name = "database"), transactional);
    define!(on_sqlite(#[tx] _tx: &mut SqliteConnection), once(name = "database"), transactional);

    define!(in_name(#[tx] _tx: &mut PgConnection), once(name = "scope"), transactional);
    define!(in_path(#[tx] _tx: &mut PgConnection), once(name = "scope", scope = path), transactional);
    define!(in_text(#[tx] _tx: &mut PgConnection), once(name = "scope", scope = "/b"), transactional);

    define!(installed(#[tx] _tx: &mut PgConnection), once(name = "locks"), transactional);
    define!(east(east: &Locks, #[tx] _tx: &mut PgConnection), once(name = "locks"), transactional, locks = east);
    define!(west(west: &Locks, #[tx] _tx: &mut PgConnection), once(name = "locks"), transactional, locks = west);

    define!(concrete(#[tx] _tx: &mut PgConnection), once(name = "generic"), transactional);
    define!(generic<T>(#[tx] _tx: &mut PgConnection), once(name = "generic"), transactional);

    #[cfg(unix)]
    define!(on_unix(#[tx] _tx: &mut PgConnection), once(name = "cfg"), transactional);
    #[cfg(not(unix))]
    define!(elsewhere(#[tx] _tx: &mut PgConnection), once(name = "cfg"), transactional);

    struct Shop(Locks);
    struct Bank(Locks);
    struct Ledger<DB>(DB);

    impl Shop {
        define!(pay(&self, #[tx] _tx: &mut PgConnection), once(name = "self"), transactional, locks = self.0);
    }

    impl Bank {
        define!(pay(&self, #[tx] _tx: &mut PgConnection), once(name = "self"), transactional, locks = self.0);
    }

    impl<DB: Database> Ledger<DB> {
        define!(pay(#[tx] _tx: &mut Transaction<'_, DB>), once(name = "generic"), transactional);
    }
}

#[allow(dead_code, reason = "the program is refused before any call")]
#[path = "included.rs"]
mod included;

#[allow(dead_code, clippy::duplicate_mod, reason = "one function is compiled twice")]
#[path = "../once_names/included.rs"]
mod included_again;

#[tokio::main]
async fn main() {
    let results = [Locks::connect("memory:").await, Locks::builder("memory:").connect_lazy()];
    for error in results.into_iter().filter_map(Result::err) {
        println!("{error}");
    }
}
