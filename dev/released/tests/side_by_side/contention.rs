//! Old and new processes make `transactional` calls on the same accounts, with the locks stored in the
//! accounts' database. The versions may wait for a taken path in different ways, and must still
//! exclude each other.

use std::time::Duration;

use futures_util::future::try_join_all;
use zklock::sqlx::{self, AssertSqlSafe};
use zklock_fixtures::{
    child::{hear, say},
    size,
};

use self::Call::{Deposit, DepositUnderList, Transfer};
use crate::{
    counting::run_children,
    support::{Outcome, mariadb, postgres},
    versions::{Refused, Service, new},
};

/// Returns how many times each task of a child repeats its call.
fn rounds() -> usize {
    size(6, 15)
}

/// The tasks of a child that contends for one path.
pub(crate) const DEPOSITS: [Call; 3] = [Deposit { to: 1 }; 3];

/// The tasks of a child that locks two paths in both orders, and also one of them alone.
pub(crate) const TRANSFERS: [Call; 3] =
    [Transfer { from: 1, to: 2, cents: 7 }, Transfer { from: 2, to: 1, cents: 3 }, Deposit { to: 2 }];

/// The tasks of a child that locks overlapping lists, and one of their paths alone. The previous release queues for
/// such lists, whereas today's code takes transaction locks.
pub(crate) const LISTS: [Call; 3] =
    [DepositUnderList { first: 0, to: 2 }, DepositUnderList { first: 2, to: 2 }, Deposit { to: 2 }];

#[derive(Clone, Copy)]
pub(crate) enum Call {
    /// Adds one cent.
    Deposit {
        to: u8,
    },
    /// Adds one cent under the locks of 40 accounts, which begin with `first`.
    DepositUnderList {
        first: u8,
        to: u8,
    },
    Transfer {
        from: u8,
        to: u8,
        cents: i64,
    },
}

#[tokio::test]
async fn g01_old_and_new_deposits_on_one_path_add_up_on_postgres() -> Outcome {
    adds_up::<new::OnPostgres>(&postgres().await?, "deposits", [3, 0]).await
}

#[tokio::test]
async fn g01_old_and_new_deposits_on_one_path_add_up_on_mariadb() -> Outcome {
    adds_up::<new::OnMariaDb>(&mariadb().await?, "deposits", [3, 0]).await
}

#[tokio::test]
async fn g01_old_and_new_opposite_transfers_add_up_on_postgres() -> Outcome {
    adds_up::<new::OnPostgres>(&postgres().await?, "transfers", [3 - 7, 7 - 3 + 1]).await
}

#[tokio::test]
async fn g01_old_and_new_opposite_transfers_add_up_on_mariadb() -> Outcome {
    adds_up::<new::OnMariaDb>(&mariadb().await?, "transfers", [3 - 7, 7 - 3 + 1]).await
}

#[tokio::test]
async fn g01_old_and_new_long_lists_add_up_on_postgres() -> Outcome {
    adds_up::<new::OnPostgres>(&postgres().await?, "lists", [0, 3]).await
}

#[tokio::test]
async fn g01_old_and_new_long_lists_add_up_on_mariadb() -> Outcome {
    adds_up::<new::OnMariaDb>(&mariadb().await?, "lists", [0, 3]).await
}

/// Runs `task` in every child. One round of one child changes the two balances by `per_round`.
async fn adds_up<Observer: Service>(database: &str, task: &str, per_round: [i64; 2]) -> Outcome {
    let observer = Observer::open("memory:", database, 1).await?;
    observer.execute("CREATE TABLE accounts (id INT PRIMARY KEY, cents BIGINT NOT NULL)").await?;
    observer.execute("INSERT INTO accounts VALUES (1, 0), (2, 0)").await?;

    // A second child of today's version makes today's code contend with itself too.
    let children = ["old", "new", "new"].map(|version| (version, task));
    run_children(database, database, &children).await?;

    let balances = [
        observer.number("SELECT cents FROM accounts WHERE id = 1").await?,
        observer.number("SELECT cents FROM accounts WHERE id = 2").await?,
    ];
    let rounds = i64::try_from(rounds() * children.len())?;
    assert_eq!(balances, per_round.map(|cents| cents * rounds));
    observer.close().await;
    Ok(())
}

/// Runs in a child process, and repeats each of `calls` in a task of its own. No call is retried, so a
/// deadlock in the database or a refusal by the fence fails the test.
pub(crate) async fn call<B: Bank>(database: &str, calls: &[Call]) -> Outcome {
    let bank = B::open(database, database, 8).await?;
    say("ready");
    hear()?;
    try_join_all(calls.iter().map(async |&call| {
        for round in 0..rounds() {
            // A slow body outlasts the brief wait in the database, so its waiters move to the queue table.
            let pause = Duration::from_millis(if round == rounds() / 2 { 100 } else { 1 });
            match call {
                Deposit { to } => bank.deposit(to, pause).await?,
                DepositUnderList { first, to } => bank.deposit_under_list(first, to, pause).await?,
                Transfer { from, to, cents } => bank.transfer(from, to, cents, pause).await?,
            }
            say("finished a call");
        }
        Outcome::Ok(())
    }))
    .await?;
    bank.close().await;
    say("finished all calls");
    Ok(())
}

/// Changes balances with a read, a `pause` and a write, so that overlapping calls lose updates.
pub(crate) trait Bank: Service {
    async fn deposit(&self, to: u8, pause: Duration) -> Result<(), Refused>;
    async fn deposit_under_list(&self, first: u8, to: u8, pause: Duration) -> Result<(), Refused>;
    async fn transfer(&self, from: u8, to: u8, cents: i64, pause: Duration) -> Result<(), Refused>;
}

macro_rules! bank {
    ($version:ident, $zklock:ident, $name:ident, $connection:ident) => {
        const _: () = {
            async fn add(tx: &mut sqlx::$connection, id: u8, cents: i64, pause: Duration) -> Result<(), Refused> {
                let read = AssertSqlSafe(format!("SELECT cents FROM accounts WHERE id = {id}"));
                let before: i64 = sqlx::query_scalar(read).fetch_one(&mut *tx).await?;
                tokio::time::sleep(pause).await;
                let write = format!("UPDATE accounts SET cents = {} WHERE id = {id}", before + cents);
                sqlx::raw_sql(AssertSqlSafe(write)).execute(&mut *tx).await?;
                Ok(())
            }

            #[$zklock::zk_lock(
                path = "/accounts/{to}", timeout = "60s", locks = locks, transactional, crate = $zklock
            )]
            async fn deposit(
                locks: &$zklock::Locks,
                to: u8,
                pause: Duration,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<(), Refused> {
                add(tx, to, 1, pause).await
            }

            #[$zklock::zk_lock(
                path = ["/accounts/{id}" for id in first..first + 40], timeout = "60s", locks = locks, transactional,
                crate = $zklock
            )]
            async fn deposit_under_list(
                locks: &$zklock::Locks,
                first: u8,
                to: u8,
                pause: Duration,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<(), Refused> {
                add(tx, to, 1, pause).await
            }

            #[$zklock::zk_lock(
                path = ["/accounts/{from}", "/accounts/{to}"], timeout = "60s", locks = locks, transactional,
                crate = $zklock
            )]
            async fn transfer(
                locks: &$zklock::Locks,
                from: u8,
                to: u8,
                cents: i64,
                pause: Duration,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<(), Refused> {
                add(tx, from, -cents, Duration::ZERO).await?;
                add(tx, to, cents, pause).await
            }

            impl Bank for crate::versions::$version::$name {
                async fn deposit(&self, to: u8, pause: Duration) -> Result<(), Refused> {
                    deposit(&self.locks, to, pause).await
                }

                async fn deposit_under_list(&self, first: u8, to: u8, pause: Duration) -> Result<(), Refused> {
                    deposit_under_list(&self.locks, first, to, pause).await
                }

                async fn transfer(&self, from: u8, to: u8, cents: i64, pause: Duration) -> Result<(), Refused> {
                    transfer(&self.locks, from, to, cents, pause).await
                }
            }
        };
    };
}

bank!(old, old_zklock, OnPostgres, PgConnection);
bank!(old, old_zklock, OnMariaDb, MySqlConnection);
bank!(new, zklock, OnPostgres, PgConnection);
bank!(new, zklock, OnMariaDb, MySqlConnection);
