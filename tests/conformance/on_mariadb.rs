//! Tests that are specific to locks stored in MariaDB. They also run on MySQL.

use std::time::{Duration, Instant};

use zklock::{
    Error, FencingToken, Guard, Locks, LocksBuilder, LostReason,
    sqlx::{
        self, AssertSqlSafe, Connection, MySql as Db, MySqlConnection, MySqlPool, mysql::MySqlPoolOptions,
    },
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Pause, Problem, SOON, TryUntilAnswered, World, pause, queued, size, soon, until,
};
use zklock_testkit::{MariaDb, Proxy};

use crate::{closing::CLOSE_TIMEOUT, granting};

async fn database() -> Outcome<String> {
    Ok(MariaDb::shared().await?.create_database("locks").await?)
}

fn patient(url: &str) -> LocksBuilder {
    Locks::builder(url).identity("a tester").default_timeout(None).default_wait(None).connect_timeout(SOON)
}

async fn count(url: &str, query: &str) -> Outcome<i64> {
    Ok(MariaDb::shared().await?.sql(url, query).await?.parse()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_first_connections_all_succeed() -> Outcome {
    let url = database().await?;
    let tasks: Vec<_> = (0..12).map(|_| tokio::spawn(patient(&url).connect())).collect();
    let mut all = Vec::new();
    for task in tasks {
        all.push(soon("a connection", task).await??);
    }
    let guard = all[0].mutex("/a").acquire().await?;
    let ensemble = guard.fencing_token().ensemble();
    guard.release().await?;
    assert_eq!(all[11].mutex("/a").acquire().await?.fencing_token().ensemble(), ensemble);
    Ok(())
}

/// zklock must override each of these server defaults. Otherwise it would grant a lock twice, lose
/// a grant or fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g01_the_defaults_of_a_server_do_not_matter() -> Outcome {
    let mut server = MariaDb::builder();
    for option in [
        "--transaction-isolation=REPEATABLE-READ",
        "--autocommit=OFF",
        "--sql-mode=ANSI_QUOTES,NO_BACKSLASH_ESCAPES,STRICT_ALL_TABLES",
        "--character-set-server=latin1",
        "--default-storage-engine=MyISAM",
        "--log-bin=log",
    ] {
        server = server.option(option);
    }
    let server = server.start().await?;
    let url = server.create_database("strange").await?;
    server.sql(&url, "SET GLOBAL TRANSACTION READ ONLY").await?;
    granting::g01_a_fair_lock_has_one_holder_at_a_time(World::at(url)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g08_lost_replies_leave_no_queue_entry() -> Outcome {
    let url = database().await?;
    let proxy = Proxy::start(&url).await?;
    let [locks, other] = [patient(&proxy.url(&url)).connect().await?, patient(&url).connect().await?];
    for arrives in [true, false] {
        for request in ["INSERT INTO zklock_line", "DELETE l FROM zklock_line"] {
            let lost = if arrives { proxy.swallow_reply(request, 1) } else { proxy.drop_request(request, 1) };
            let guard = soon("the lock", locks.mutex("/a").acquire()).await?;
            assert!(other.mutex("/a").try_until_answered().await?.is_none());
            soon("the release", guard.release()).await?;
            lost.fired().await?;
            queued(&other, "/a", 0).await.map_err(|error| format!("{error}: {request}, {arrives}"))?;
            let guard = soon("the lock", other.mutex("/a").acquire()).await?;
            guard.release().await?;
        }
    }
    Ok(())
}

/// Simulates a failover or a restart, after which the server's counter may be lower than before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g02_tokens_grow_after_a_failover_or_restart() -> Outcome {
    let url = database().await?;
    let [locks, other] = [patient(&url).connect().await?, patient(&url).connect().await?];
    let mut last = locks.mutex("/a").acquire().await?.fencing_token();
    for change in ["server = 'another one'", "started = started + 1"] {
        // Processes that are already connected must notice the change too.
        MariaDb::shared().await?.sql(&url, &format!("UPDATE zklock_server SET {change}")).await?;
        for locks in [&other, &locks, &patient(&url).connect().await?] {
            let guard = soon("the lock", locks.mutex("/a").acquire()).await?;
            let next = guard.fencing_token();
            assert!(next > last, "{next} after {last}");
            last = next;
            guard.release().await?;
        }
    }
    Ok(())
}

/// An operator locks a queue row, for example by deleting it, and forgets to commit. The operator
/// uses READ COMMITTED, because stricter levels would also lock the gaps next to the row.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g07_a_locked_queue_row_blocks_only_its_own_path() -> Outcome {
    let url = database().await?;
    let [locks, other] = [patient(&url).connect().await?, patient(&url).connect().await?];
    let [kept, stuck, free] = [
        locks.mutex("/kept").acquire().await?,
        locks.mutex("/stuck").acquire().await?,
        locks.mutex("/free").acquire().await?,
    ];
    let mut operator = MySqlConnection::connect(&url).await?;
    let lock = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION; \
                SELECT 1 FROM zklock_line WHERE path = '/stuck' FOR UPDATE";
    sqlx::raw_sql(lock).execute(&mut operator).await?;
    drop(stuck);
    soon("the release", free.release()).await?;
    for path in ["/free", "/new"] {
        soon("a free lock", other.mutex(path).acquire()).await?.release().await?;
        soon("a free lock", locks.mutex(path).acquire()).await?.release().await?;
    }
    assert!(kept.is_held());
    assert!(other.mutex("/stuck").try_until_answered().await?.is_none());
    operator.close().await?;
    soon("the lock", other.mutex("/stuck").acquire()).await?.release().await?;
    assert!(kept.is_held());
    Ok(())
}

/// The connection breaks while a request is blocked in the server. The server executes the request
/// afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g08_closing_during_a_request_leaves_no_queue_entry() -> Outcome {
    let url = database().await?;
    let proxy = Proxy::start(&url).await?;
    let [locks, other] = [patient(&proxy.url(&url)).connect().await?, patient(&url).connect().await?];
    other.mutex("/a").acquire().await?.release().await?;
    let mut slow = MySqlConnection::connect(&url).await?;
    sqlx::raw_sql("START TRANSACTION; SELECT * FROM zklock_ticket FOR UPDATE").execute(&mut slow).await?;
    let waiter = tokio::spawn(locks.mutex("/a").acquire());
    until("a request that waits", async || {
        let waits = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
                     WHERE DB = DATABASE() AND INFO LIKE 'INSERT INTO zklock_ticket%'";
        sqlx::query_scalar::<_, i64>(waits).fetch_one(&mut slow).await.expect("the query is valid") > 0
    })
    .await?;
    let start = Instant::now();
    let closing = tokio::spawn(async move { locks.close().await });
    assert!(matches!(soon("an error", waiter).await?, Err(Error::Closed)));
    proxy.cut();
    slow.close().await?;
    soon("the end", closing).await?;
    if start.elapsed() >= CLOSE_TIMEOUT {
        // `close` may have given up on a slow server. A waiter then has to expire the session.
        soon("the end of the session", other.mutex("/a").acquire()).await?.release().await?;
    }
    queued(&other, "/a", 0).await?;
    assert_eq!(count(&url, "SELECT COUNT(*) FROM zklock_line").await?, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g07_a_holder_notices_that_its_entry_was_deleted() -> Outcome {
    let url = database().await?;
    let [locks, other] = [patient(&url).connect().await?, patient(&url).connect().await?];
    let guard = locks.mutex("/a").acquire().await?;
    let waiter = tokio::spawn(other.mutex("/a").acquire());
    queued(&locks, "/a", 2).await?;
    MariaDb::shared().await?.sql(&url, "DELETE FROM zklock_line").await?;
    assert_eq!(soon("the loss", guard.lost()).await, LostReason::NodeGone);
    soon("the lock after the waiter has queued again", waiter).await??.release().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connect_reports_an_unusable_setup() -> Outcome {
    let url = database().await?;
    let refused = |outcome: Result<Locks, Error>| outcome.map(drop).expect_err("it cannot work");
    let error = refused(patient(&url).migrate(false).connect().await);
    assert!(matches!(&error, Error::Config { reason } if reason.contains("CREATE TABLE")), "{error:?}");
    let server = MariaDb::shared().await?;
    server.sql(&url, zklock::lock_tables_sql::<Db>()).await?;
    let locks = patient(&url).migrate(false).connect().await?;
    locks.mutex("/a").acquire().await?.release().await?;

    let error = refused(patient(&format!("{url}_that_is_not_there")).connect().await);
    assert!(matches!(&error, Error::Refused { .. }), "{error:?}");
    // MySQL picks one of three authentication plugins at random for each unknown user.
    for user in 0..30 {
        let error = refused(patient(&url.replace("root@", &format!("nobody{user}:wrong@"))).connect().await);
        // MySQL accepts passwords only over TLS, so a build without TLS gives `Error::Config` here.
        assert!(matches!(&error, Error::Refused { .. } | Error::Config { .. }), "{error:?}");
    }
    for (user, state) in [("expired", "PASSWORD EXPIRE"), ("locked_out", "ACCOUNT LOCK")] {
        let create = format!("CREATE USER IF NOT EXISTS {user} {state}; GRANT ALL ON * TO {user}");
        server.sql(&url, &create).await?;
        let error = refused(patient(&url.replace("root@", &format!("{user}@"))).connect().await);
        assert!(matches!(&error, Error::Refused { .. }), "{state}: {error:?}");
    }
    let pool = MySqlPool::connect_lazy("mysql://root@127.0.0.1:1/shop")?;
    let error = refused(Locks::database(pool).connect_timeout(Duration::from_secs(5)).await);
    assert!(matches!(&error, Error::Unavailable { source: Some(_), .. }), "{error:?}");
    Ok(())
}

/// A transaction lock and a queue entry on the same path must exclude each other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g01_a_transaction_lock_and_a_queue_entry_exclude_each_other() -> Outcome {
    let url = database().await?;
    let till = Till::open(&url, "REPEATABLE READ").await?;
    let other = patient(&url).connect().await?;
    for round in 0..3 {
        let mut tries = 0;
        let (call, mut body) = loop {
            let (here, mut body) = pause();
            let till = till.clone();
            let call = tokio::spawn(async move { till.pay(Some(here), Ok(())).await });
            body.reached().await?;
            if count(&url, "SELECT COUNT(*) FROM zklock_line").await? == 0 {
                break (call, body);
            }
            // On a busy machine the pool may have no idle connection, and the call then uses a
            // queue entry. Retry up to 100 times.
            tries += 1;
            assert!(tries < 100, "no call took a transaction lock in round {round}");
            body.go_on();
            soon("the call", call).await??;
            queued(&other, "/till", 0).await?;
        };
        let till = till.clone();
        assert!(other.mutex("/till").try_until_answered().await?.is_none());
        let waiter = tokio::spawn(other.mutex("/till").acquire());
        queued(&other, "/till", 2).await?;
        body.go_on();
        let first = soon("the call", call).await??;
        let guard = soon("the lock after the transaction", waiter).await??;
        assert!(guard.fencing_token() > first);
        let next = tokio::spawn(async move { till.pay(None, Ok(())).await });
        queued(&other, "/till", 2).await?;
        let last = guard.fencing_token();
        guard.release().await?;
        assert!(soon("the next call", next).await?? > last);
        queued(&other, "/till", 0).await?;
    }
    Ok(())
}

/// `inspect` probes for a transaction lock. Other processes must not mistake that probe for a
/// holder.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g03_inspecting_a_free_lock_does_not_make_it_busy() -> Outcome {
    let url = database().await?;
    let [locks, other] = [patient(&url).connect().await?, patient(&url).connect().await?];
    MariaDb::shared().await?.sql(&url, "INSERT INTO zklock_path VALUES ('/a')").await?;
    let inspect = async {
        loop {
            let queue = other.inspect("/a").await?;
            assert!(queue.iter().all(|entry| entry.name != "transaction"), "{queue:?}");
        }
    };
    let take = async {
        for _ in 0..size(60, 200) {
            locks.mutex("/a").try_until_answered().await?.ok_or("a free lock was refused")?.release().await?;
        }
        Ok(())
    };
    tokio::select! {
        failed = inspect => failed,
        done = take => done,
    }
}

/// Every task reads the counter, yields, and writes the value plus one. Half of the transactions
/// fail on purpose.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g01_transaction_locks_and_queue_entries_lose_no_update() -> Outcome {
    let rounds = i64::try_from(size(6, 40))?;
    for isolation in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
        let url = database().await?;
        let tills = [Till::open(&url, isolation).await?, Till::open(&url, isolation).await?];
        let mut tasks = Vec::new();
        for number in 0..8 {
            let till = tills[number % 2].clone();
            tasks.push(tokio::spawn(async move {
                for round in 0..rounds {
                    if number < 4 {
                        let outcome = if round % 2 == 0 { Ok(()) } else { Err("changed its mind") };
                        let paid = till.pay(None, outcome).await;
                        assert_eq!(paid.is_ok(), round % 2 == 0, "{paid:?}");
                        continue;
                    }
                    let lock = till.locks.mutex("/till").timeout(None);
                    let guard = lock.fair(number % 3 == 0).acquire().await?;
                    let mut connection = till.pool.acquire().await?;
                    add(&mut connection).await?;
                    guard.release().await?;
                }
                Ok::<_, Problem>(())
            }));
        }
        for task in tasks {
            tokio::time::timeout(Duration::from_mins(5), task).await???;
        }
        assert_eq!(count(&url, "SELECT value FROM till").await?, 4 * rounds / 2 + 4 * rounds);
        queued(&tills[0].locks, "/till", 0).await?;
    }
    Ok(())
}

#[derive(Clone)]
struct Till {
    locks: Locks,
    pool: MySqlPool,
}

impl Till {
    async fn open(url: &str, isolation: &'static str) -> Outcome<Self> {
        let pool = MySqlPoolOptions::new().max_connections(10).after_connect(move |connection, _| {
            let text = AssertSqlSafe(format!("SET SESSION TRANSACTION ISOLATION LEVEL {isolation}"));
            Box::pin(async move { sqlx::raw_sql(text).execute(connection).await.map(drop) })
        });
        let pool = pool.connect(url).await?;
        sqlx::raw_sql("CREATE TABLE IF NOT EXISTS till (value bigint NOT NULL PRIMARY KEY)")
            .execute(&pool)
            .await?;
        sqlx::raw_sql("INSERT IGNORE INTO till SELECT 0 FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM till)")
            .execute(&pool)
            .await?;
        let builder = Locks::database(pool.clone()).connect_timeout(SOON);
        let locks = builder.default_timeout(SOON).default_wait(None).await?;
        Ok(Self { locks, pool })
    }

    #[zk_lock(path = "/till", locks = self.locks, transactional)]
    async fn pay(
        &self,
        here: Option<Pause>,
        outcome: Result<(), &'static str>,
        #[tx] tx: &mut MySqlConnection,
        #[guard] guard: &Guard,
    ) -> Result<FencingToken, Problem> {
        add(&mut *tx).await?;
        if let Some(here) = here {
            here.here().await;
        }
        outcome.map_err(Problem::Own)?;
        assert!(guard.is_held());
        Ok(guard.fencing_token())
    }
}

async fn add(connection: &mut MySqlConnection) -> Result<(), Problem> {
    let value: i64 = sqlx::query_scalar("SELECT value FROM till").fetch_one(&mut *connection).await?;
    tokio::task::yield_now().await;
    sqlx::query("UPDATE till SET value = ?").bind(value + 1).execute(&mut *connection).await?;
    Ok(())
}
