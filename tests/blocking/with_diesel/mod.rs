//! `until_commit` and `once` in the transactions of synchronous diesel.

mod overrun;
#[path = "../../../examples/recipes/diesel/payment.rs"]
mod recipe;

use std::sync::Barrier;

use anyhow::Result;
use diesel::{
    connection::SimpleConnection,
    prelude::*,
    r2d2::{ConnectionManager, PooledConnection},
};
use zklock::{Error, Locks, blocking::wait, is_retryable, zk_lock};
use zklock_fixtures::{Outcome, World, empty, with_long_limits};
use zklock_testkit::{Direction, Postgres, Proxy};

use self::recipe::{Db, accounts};
use crate::{is_busy, on_threads};

#[tokio::test]
async fn a_task_connects_and_pays_with_a_password() -> Outcome {
    let (plain_url, _) = empty::postgres().await?;
    let url = Postgres::shared().await?.with_password(&plain_url).await?;
    assert!(PgConnection::establish(&url.replace(":example@", ":wrong@")).is_err());
    let pool = wait(zklock::sqlx::PgPool::connect(&url))?;
    let locks = [wait(with_long_limits(&url))?, wait(with_long_limits(&url).pool(pool))?];
    let bank = DieselBank { db: create_accounts(&url)?, locks };
    assert_eq!([bank.pay(0, 1, "a")?, bank.pay(1, 1, "a")?, bank.pay(1, 1, "b")?], [99, 99, 98]);
    Ok(bank.locks[0].mutex("/accounts/1").timeout(None).run_blocking(|_| ())?)
}

#[test]
fn a_lock_around_a_serializable_transaction_avoids_conflicts() -> Outcome {
    let zookeeper = wait(World::zookeeper())?;
    for bank in [open_bank(None)?, open_bank(Some(&zookeeper.url()))?] {
        let subtract_one = |conn: &mut PgConnection| {
            let balance = read_balance(conn, 1)?;
            set_balance(conn, 1, balance - 1)
        };
        let results = on_threads(16, |thread| {
            let lock = bank.locks[thread % 2].mutex("/accounts/1").timeout(None);
            lock.run_blocking(|_| bank.db.get()?.build_transaction().serializable().run(subtract_one))?
        });
        results.into_iter().collect::<Result<()>>()?;
        assert_eq!(read_balance(&mut *bank.db.get()?, 1)?, 84);
    }
    Ok(())
}

#[test]
fn g04_a_transaction_is_refused_if_another_store_has_the_locks() -> Outcome {
    let bank = open_bank(Some("memory:"))?;
    let error = bank.pay(0, 1, "first").unwrap_err();

    assert!(error.to_string().contains("a transaction that the application began"), "{error}");
    assert_eq!(kind::<()>(Err(error)), "config");
    assert_eq!(read_balance(&mut *bank.db.get()?, 1)?, 100);
    Ok(())
}

#[test]
fn g04_a_transaction_above_read_committed_is_refused() -> Outcome {
    with_bank(|bank| {
        let lock = |conn: &mut PgConnection| reentrant(&bank.locks[0], conn);
        // The first call on a database takes other steps than the later ones.
        for key in ["first", "second"] {
            assert_eq!(kind(bank.db.get()?.build_transaction().repeatable_read().run(lock)), "config");
            bank.pay(0, 1, key)?;
        }
        Ok(())
    })
}

#[test]
fn g14_eight_threads_pay_once_per_key() -> Outcome {
    with_bank(|bank| {
        let balances = on_threads(8, |thread| {
            let key = |call| format!("{} {call}", thread / 2);
            (0..10).map(|call| bank.pay(thread % 2, 1, &key(call)).unwrap()).collect::<Vec<_>>()
        });
        assert!(balances.chunks(2).all(|repeats| repeats[0] == repeats[1]), "{balances:?}");
        assert_eq!(kind(bank.pay(0, 2, "0 0")), "key reused");
        assert_eq!(bank.pay(0, 61, "too much").unwrap_err().to_string(), "insufficient funds");
        assert_eq!(bank.pay(0, 60, "too much")?, 0);
        Ok(())
    })
}

#[test]
fn g04_the_lock_lasts_until_the_transaction_ends() -> Outcome {
    with_bank(|bank| {
        assert_eq!(kind(locked(&bank.locks[0], &mut bank.db.get()?, |_| Ok(()))), "config");
        bank.db.get()?.transaction(|conn| {
            locked(&bank.locks[0], conn, |conn| set_balance(conn, 1, 50))?;
            // The transaction can lock its path again, but a running body needs `reentrant`.
            assert_eq!(
                kind(locked(&bank.locks[0], conn, |conn| locked(&bank.locks[0], conn, |_| Ok(())))),
                "config"
            );
            locked(&bank.locks[0], conn, |conn| reentrant(&bank.locks[0], conn))?;
            assert!(is_busy(&bank.locks[1].mutex("/accounts/1")));
            bank.db.get()?.transaction(|rival| {
                let lock = bank.locks[1].mutex("/accounts/1").timeout(None);
                assert_eq!(wait(lock.try_until_commit(&mut **rival))?, None);
                set_balance(rival, 2, 0)
            })
        })?;
        assert_eq!(bank.pay(1, 1, "next")?, 49);
        Ok(())
    })
}

#[test]
fn g06_a_hung_transaction_cannot_commit() -> Outcome {
    #[zk_lock(path = "/accounts/1", locks = bank.locks[0], until_commit = conn, timeout = "2s", blocking)]
    fn empty_account(bank: &DieselBank, conn: &mut PgConnection, then: impl FnOnce()) -> Result<()> {
        set_balance(conn, 1, 0)?;
        then();
        Ok(())
    }

    with_bank(|bank| {
        let hang_until_paid = |key| drop(on_threads(1, |_| bank.pay(1, 1, key).unwrap()));
        hang_until_paid("first");
        let in_the_body = bank.db.get()?.transaction(|conn| {
            assert_eq!(kind(empty_account(bank, conn, || hang_until_paid("second"))), "overrun");
            anyhow::Ok(())
        });
        let after_the_body = bank
            .db
            .get()?
            .transaction(|conn| empty_account(bank, conn, || ()).map(|()| hang_until_paid("third")));
        assert!(in_the_body.is_err() && after_the_body.is_err());
        assert_eq!(bank.pay(0, 1, "fourth")?, 96);
        Ok(())
    })
}

#[test]
fn g14_a_failed_statement_under_once_leaves_the_transaction_usable() -> Outcome {
    #[zk_lock(
        path = "/a/{id}",
        locks = locks,
        until_commit = conn,
        timeout = "1m",
        once(name = "run", key = "{id}", skip(sql)),
        blocking
    )]
    fn run(locks: &Locks, conn: &mut PgConnection, id: u32, sql: &str) -> Result<()> {
        Ok(conn.batch_execute(sql)?)
    }

    with_bank(|bank| {
        bank.db.get()?.transaction(|conn| {
            assert!(run(&bank.locks[0], conn, 1, "UPDATE accounts SET balance = 0; SELECT 1 / 0").is_err());
            run(&bank.locks[0], conn, 1, "UPDATE accounts SET balance = balance + 5")
        })?;
        assert_eq!(bank.pay(1, 1, "next")?, 104);
        Ok(())
    })
}

#[test]
fn g05_a_panic_rolls_back_and_frees_the_lock() -> Outcome {
    with_bank(|bank| {
        let body = |conn: &mut Pooled| set_balance(conn, 1, 0).map(|()| panic!("the body fails"));
        let call = || bank.db.get()?.transaction(|conn| locked(&bank.locks[0], conn, body));
        assert!(std::thread::scope(|scope| scope.spawn(call).join()).is_err());
        assert_eq!(bank.pay(1, 1, "next")?, 99);
        Ok(())
    })
}

#[test]
fn a_store_that_stops_responding_does_not_hold_up_the_commit() -> Outcome {
    /// A writer always gets a queue entry, which it releases when it returns.
    #[zk_lock(path = "/a", write, locks = locks, until_commit = conn, timeout = "1m", blocking)]
    fn cut_off(locks: &Locks, conn: &mut PgConnection, proxy: &Proxy) -> Outcome {
        proxy.black_hole(Direction::Both);
        // The server would end the transaction during the wait of a plain call.
        Ok(conn.batch_execute("SET LOCAL idle_in_transaction_session_timeout = 4900")?)
    }

    let (url, _) = wait(empty::postgres())?;
    let proxy = wait(Proxy::start(&url))?;
    let locks = wait(with_long_limits(&proxy.url(&url)))?;
    PgConnection::establish(&url)?.transaction(|conn| cut_off(&locks, conn, &proxy))
}

#[test]
fn conflicts_are_retryable() -> Outcome {
    with_bank(|bank| {
        bank.pay(1, 1, "first")?;
        let outdated = bank.db.get()?.build_transaction().repeatable_read().run(|conn| {
            conn.batch_execute("SELECT 1")?;
            bank.pay(1, 1, "second")?;
            set_balance(conn, 1, 0)
        });
        assert!(is_retryable(&*outdated.unwrap_err()));

        let both_have_written = Barrier::new(2);
        let results = on_threads(2, |thread| {
            let [first, second] = [[1, 2], [2, 1]][thread];
            bank.db.get()?.transaction(|conn| {
                set_balance(conn, first, 0)?;
                both_have_written.wait();
                set_balance(conn, second, 0)
            })
        });
        assert!(is_retryable(&*results.into_iter().find_map(Result::err).unwrap()));

        for (code, is_conflict) in [("40P01", true), ("55P03", true), ("23505", false)] {
            let raise = format!("DO $$ BEGIN RAISE 'in another language' USING ERRCODE = '{code}'; END $$");
            assert_eq!(is_retryable(&bank.db.get()?.batch_execute(&raise).unwrap_err()), is_conflict);
        }
        Ok(())
    })
}

/// Two instances of a service, whose accounts 1 and 2 each have a balance of 100.
struct DieselBank {
    db: Db,
    locks: [Locks; 2],
}

impl DieselBank {
    fn pay(&self, instance: usize, amount: u32, key: &str) -> Result<i64> {
        wait(self.locks[instance].scope(async { recipe::pay(&self.db, 1, amount, key) }))
    }
}

/// Runs `case` with the locks in the bank's database.
fn with_bank(case: fn(&DieselBank) -> Result<()>) -> Outcome {
    Ok(case(&open_bank(None)?)?)
}

/// Opens a bank whose locks are at `store`, or else in its database.
fn open_bank(store: Option<&str>) -> Result<DieselBank> {
    let (url, _) = wait(empty::postgres())?;
    let db = create_accounts(&url)?;
    let connect = || wait(with_long_limits(store.unwrap_or(&url)).grace(zklock_fixtures::GRACE));
    Ok(DieselBank { db, locks: [connect()?, connect()?] })
}

fn create_accounts(url: &str) -> Result<Db> {
    let db = Db::builder().max_size(8).min_idle(Some(0)).build(ConnectionManager::new(url))?;
    db.get()?.batch_execute(
        "CREATE TABLE accounts AS SELECT generate_series(1, 2)::bigint AS id, 100::bigint AS balance",
    )?;
    Ok(db)
}

type Pooled = PooledConnection<ConnectionManager<PgConnection>>;

#[zk_lock(path = "/accounts/1", locks = locks, until_commit = conn, timeout = "1m", blocking)]
fn locked(locks: &Locks, conn: &mut Pooled, body: impl FnOnce(&mut Pooled) -> Result<()>) -> Result<()> {
    body(conn)
}

#[zk_lock(path = "/accounts/1", locks = locks, until_commit = conn, timeout = "1m", blocking(reentrant))]
fn reentrant(locks: &Locks, conn: &mut PgConnection) -> Result<()> {
    Ok(())
}

fn read_balance(conn: &mut PgConnection, id: i64) -> Result<i64> {
    Ok(accounts::table.find(id).select(accounts::balance).first(conn)?)
}

fn set_balance(conn: &mut PgConnection, id: i64, balance: i64) -> Result<()> {
    diesel::update(accounts::table.find(id)).set(accounts::balance.eq(balance)).execute(conn)?;
    Ok(())
}

fn kind<T>(result: Result<T>) -> &'static str {
    result.map_or_else(|error| error.downcast::<Error>().unwrap().kind(), |_| "ok")
}
