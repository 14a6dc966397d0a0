//! The holder of a broken transaction lock gets `Error::Lost`, whatever it was doing.

use std::error::Error as StdError;

use tokio::{sync::oneshot, task::JoinHandle};
use zklock::{
    EntryKind, Error, LockEntry, Locks, LostReason,
    sqlx::{self, MySqlConnection, PgConnection, raw_sql},
    zk_lock,
};
use zklock_testkit::{MySql, wait_until};

use crate::{
    admin::{json, wait_for_waiters},
    paused::{Shop, sql},
    support::{DEADLINE, Site, Store, finish, within_deadline},
};

type Outcome = Result<(), Box<dyn StdError + Send + Sync>>;

on_stores!(
    [postgres = Postgres, mariadb = MariaDb]:
    g01_a_broken_lock_is_reported_as_lost,
    g01_a_broken_lock_is_reported_as_lost_after_a_joined_call,
    g12_other_connection_failures_keep_their_errors,
    break_succeeds_if_its_note_cannot_be_stored,
);

/// The filter also selects `paused::g01_the_lock_of_a_paused_instance_is_broken`.
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_tests_of_broken_locks_pass_on_mysql() {
    MySql::repeat("broken::", &["postgres", "on_mysql"]).await.unwrap();
}

/// The steps of a body. It writes a row, reports that, waits for the test, and runs `last`.
struct Script {
    started: oneshot::Sender<()>,
    resumed: oneshot::Receiver<()>,
    last: Option<&'static str>,
    /// Whether the body begins with a nested call on its own path, which joins its transaction.
    joins: bool,
}

macro_rules! body {
    ($name:ident, $connection:ty) => {
        #[zk_lock(path = "/orders/{id}", locks = locks, transactional, timeout = "10m", wait = "10m")]
        async fn $name(locks: &Locks, id: i64, script: Script, #[tx] tx: &mut $connection) -> Outcome {
            #[zk_lock(path = "/orders/{id}", locks = locks, transactional, timeout = "10m")]
            async fn nested(locks: &Locks, id: i64, #[tx(join)] _tx: &mut $connection) -> Outcome {
                Ok(())
            }

            if script.joins {
                Box::pin(nested(locks, id, &mut *tx)).await?;
            }
            raw_sql("INSERT INTO payments VALUES ('held')").execute(&mut *tx).await?;
            script.started.send(()).unwrap();
            script.resumed.await?;
            if let Some(last) = script.last {
                raw_sql(last).execute(tx).await?;
            }
            Ok(())
        }
    };
}

body!(on_postgres, PgConnection);
body!(on_mariadb, MySqlConnection);

/// A call that holds a transaction lock, and whose body waits for `resume`.
struct Holder {
    path: String,
    entry: LockEntry,
    resume: oneshot::Sender<()>,
    call: JoinHandle<Outcome>,
}

impl Holder {
    async fn start(shop: &Shop, last: Option<&'static str>) -> Self {
        Self::start_with(shop, last, false).await
    }

    /// Starts calls until one of them holds a transaction lock. On a slow machine, a call can take
    /// its lock through the queue instead. Such a call is made to roll back.
    async fn start_with(shop: &Shop, last: Option<&'static str>, joins: bool) -> Self {
        for id in 0..50 {
            let ((started, has_started), (resume, resumed)) = (oneshot::channel(), oneshot::channel());
            let (script, caller) = (Script { started, resumed, last, joins }, shop.clone());
            let call = tokio::spawn(async move {
                if caller.is_postgres {
                    on_postgres(&caller.locks, id, script).await
                } else {
                    on_mariadb(&caller.locks, id, script).await
                }
            });
            within_deadline(has_started).await.unwrap();
            let path = format!("/orders/{id}");
            let entry = shop.locks.admin().show(&path).await.unwrap().holders.remove(0);
            if entry.kind == EntryKind::Transaction {
                return Self { path, entry, resume, call };
            }
            drop(resume);
            within_deadline(call).await.unwrap().unwrap_err();
        }
        panic!("no call took a transaction lock");
    }

    /// Lets the body continue, and returns the error of the call.
    async fn fail(self) -> Box<dyn StdError + Send + Sync> {
        self.resume.send(()).unwrap();
        within_deadline(self.call).await.unwrap().unwrap_err()
    }
}

async fn open(store: Store) -> (Site, Shop) {
    let site = Site::new(store).await;
    sql(store, &site, "CREATE TABLE payments (payer varchar(10))").await;
    let shop = Shop::connect(&site.url, "shop-1").await;
    (site, shop)
}

/// On MariaDB and MySQL, zklock cannot confirm a rollback without the transaction's connection.
#[track_caller]
fn assert_lost(store: Store, error: &(dyn StdError + 'static)) {
    let Some(Error::Lost { reason: LostReason::NodeGone, rolled_back, .. }) = error.downcast_ref() else {
        panic!("{error:?}");
    };
    assert_eq!(*rolled_back, store == Store::Postgres);
}

#[track_caller]
fn assert_not_committed(store: Store, error: &(dyn StdError + 'static)) {
    let expected = if store == Store::Postgres { "not committed" } else { "transaction ended" };
    assert_eq!(error.downcast_ref().map(Error::kind), Some(expected), "{error:?}");
}

async fn g01_a_broken_lock_is_reported_as_lost(store: Store) {
    let (site, shop) = open(store).await;
    // The body is idle during the break. Afterwards it either returns `Ok` or runs a statement.
    for last in [None, Some("SELECT 1")] {
        let holder = Holder::start(&shop, last).await;
        json(&site, &format!("break {} --yes", holder.path)).await;
        assert_lost(store, &*holder.fail().await);
    }

    let (sleep, sleepers) = if store == Store::Postgres {
        ("SELECT pg_sleep(500)", "pg_stat_activity WHERE datname = current_database() AND query")
    } else {
        ("DO SLEEP(500)", "information_schema.PROCESSLIST WHERE db = DATABASE() AND info")
    };
    let Holder { entry, resume, call, .. } = Holder::start(&shop, Some(sleep)).await;
    resume.send(()).unwrap();
    let count = format!("SELECT count(*) FROM {sleepers} = '{sleep}'");
    wait_until(DEADLINE, sleep, async || sql(store, &site, &count).await == "1").await.unwrap();
    assert!(shop.locks.admin().break_lock(&entry).await.unwrap());
    assert_lost(store, &*within_deadline(call).await.unwrap().unwrap_err());
    assert_eq!(sql(store, &site, "SELECT count(*) FROM payments").await, "0");
}

/// The nested call replaces the `writer` in the path's fence row.
async fn g01_a_broken_lock_is_reported_as_lost_after_a_joined_call(store: Store) {
    let (_site, shop) = open(store).await;
    let holder = Holder::start_with(&shop, None, true).await;
    assert!(shop.locks.admin().break_lock(&holder.entry).await.unwrap());
    assert_lost(store, &*holder.fail().await);
}

async fn g12_other_connection_failures_keep_their_errors(store: Store) {
    let (site, shop) = open(store).await;
    // The note of an earlier break on the same path must not apply to later holders.
    let holder = Holder::start(&shop, None).await;
    assert!(shop.locks.admin().break_lock(&holder.entry).await.unwrap());
    assert_lost(store, &*holder.fail().await);

    for last in [None, Some("SELECT 1")] {
        let holder = Holder::start(&shop, last).await;
        let id = holder.entry.name.split(':').nth(1).unwrap();
        let kill = if store == Store::Postgres {
            format!("SELECT pg_terminate_backend({id})")
        } else {
            format!("KILL {id}")
        };
        sql(store, &site, &kill).await;
        let is_free = async || shop.locks.admin().show(&holder.path).await.unwrap().holders.is_empty();
        wait_until(DEADLINE, "the end of the transaction", is_free).await.unwrap();
        assert!(!shop.locks.admin().break_lock(&holder.entry).await.unwrap());
        let error = holder.fail().await;
        match last {
            None => assert_not_committed(store, &*error),
            Some(_) => assert!(error.is::<sqlx::Error>(), "{error:?}"),
        }
    }
}

async fn break_succeeds_if_its_note_cannot_be_stored(store: Store) {
    let (site, shop) = open(store).await;
    let holder = Holder::start(&shop, None).await;
    sql(store, &site, "ALTER TABLE zklock_permits ADD CHECK (permits < 1000)").await;
    let broken = finish(site.zklock(&format!("break {} --yes", holder.path))).await.expect_code(0);
    assert!(broken.stderr.contains("could not store a note"), "{broken:?}");
    assert_not_committed(store, &*holder.fail().await);
}

/// The operator may not read the fence table, which hides the path as an uncommitted fence row does.
#[tokio::test]
async fn a_lock_on_postgres_without_a_known_path_is_listed_by_its_hash() {
    let (store, site) = (Store::Postgres, Site::new(Store::Postgres).await);
    let name = site.url.rsplit('/').next().unwrap();
    let url_of = |role: &str| site.url.replace("postgres@", &format!("{role}_{name}@"));
    let roles = format!(
        "CREATE ROLE shop_{name} LOGIN; CREATE ROLE operator_{name} LOGIN IN ROLE pg_signal_backend; \
         CREATE TABLE payments (payer text); GRANT ALL ON payments TO PUBLIC; GRANT ALL ON SCHEMA public TO PUBLIC"
    );
    sql(store, &site, &roles).await;
    let shop = Shop::connect(&url_of("shop"), "shop-1").await;
    sql(store, &site, "GRANT ALL ON zklock_server, zklock_session, zklock_line, zklock_permits TO PUBLIC")
        .await;
    let operator = async |args: &str| json(&site, &format!("{args} --url {}", url_of("operator"))).await;

    let holder = Holder::start(&shop, None).await;
    let key = format!("SELECT 'hash:' || encode(substr(sha256('zklock{}'), 9, 8), 'hex')", holder.path);
    let hash = sql(store, &site, &key).await;
    let page = operator("ls").await;
    assert_eq!(page["locks"][0]["path"], *hash, "{page}");
    assert_eq!(page["locks"][0]["holders"][0]["identity"], "shop-1");
    for name in [&hash, &holder.path] {
        assert_eq!(operator(&format!("show {name}")).await["holders"][0]["name"], *holder.entry.name);
    }
    assert_eq!(operator(&format!("ls {}", holder.path)).await["locks"][0]["path"], *holder.path);
    operator(&format!("break {hash} --yes")).await;
    assert_lost(store, &*holder.fail().await);

    // A waiter reveals the path, and must not be mistaken for the holder.
    let holder = Holder::start(&shop, None).await;
    let waiter = tokio::spawn(shop.locks.mutex(&holder.path).wait(None).acquire());
    wait_for_waiters(&shop.locks, &holder.path, 1).await;
    let page = operator("ls").await;
    let [lock] = &page["locks"].as_array().unwrap()[..] else { panic!("{page}") };
    assert!(lock["path"] == *holder.path && lock["waiting"] == 1, "{page}");
    operator(&format!("break {} --yes", holder.path)).await;
    assert_lost(store, &*holder.fail().await);
    drop(within_deadline(waiter).await.unwrap().unwrap());
}
