//! Tests with thousands of waiters for one lock, spread over several processes.

use std::{
    env, fs,
    io::ErrorKind,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use sqlx::{MySqlPool, PgPool, mysql::MySqlPoolOptions, postgres::PgPoolOptions};
use tokio::task::JoinSet;
use zklock::{Guard, Locks, LocksBuilder};
use zklock_fixtures::{
    Outcome, SOON,
    child::{Child, hear, say},
    process::{ROUNDS, SESSION, URL},
    queued,
    shared_store::Store,
    size, until,
};
use zklock_testkit::{Folder, MySql, Proxy, Request, ZooKeeper};

const PROCESSES: usize = 4;
const PATH: &str = "/busy";

/// The environment variable with the path of the [`Register`] file.
const REGISTER: &str = "ZKLOCK_TEST_CHILD_REGISTER";

/// This deadline only catches hangs, so it is long enough for any machine.
const WATCHDOG: Duration = Duration::from_mins(10);

#[tokio::test(flavor = "multi_thread")]
async fn g09_thousands_of_waiters_of_several_processes_are_served_in_order() -> Outcome {
    let each = size(500, 2_500);
    let zookeeper = ZooKeeper::shared().await?;
    let chroot = zookeeper.chroot("crowd").await?;
    let urls = vec![chroot.url(); PROCESSES];
    let crowd = Crowd::gather(&chroot.url(), &urls, each, Duration::from_mins(1)).await?;
    let directory = format!("{}{PATH}", chroot.path());
    let all = i32::try_from(PROCESSES * each + 1)?;
    zklock_testkit::wait_until(WATCHDOG, "all waiters to join the queue", async || {
        zookeeper.node(&directory).await.is_ok_and(|node| node.is_some_and(|node| node.children == all))
    })
    .await?;
    let locks = crowd.serve().await?;
    assert!(locks.inspect(PATH).await?.is_empty());
    Ok(())
}

zklock_fixtures::on_every_shared_store! { postgres: Postgres, g09_a_thousand_waiters_cost_each_process_one_connection_and_few_queries }
zklock_fixtures::on_every_shared_store! { mariadb: MariaDb, g09_a_thousand_waiters_cost_each_process_one_connection_and_few_queries }

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Outcome {
    Ok(MySql::repeat("crowd::mariadb::", &[]).await?)
}

async fn g09_a_thousand_waiters_cost_each_process_one_connection_and_few_queries(store: Store) -> Outcome {
    const EACH: usize = 250;
    /// Use the default, because heartbeats count as queries and their rate depends on this value.
    const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
    const MAX_LISTENERS: usize = 2;

    let url = store.create("crowd").await?.url;
    let mut proxies = Vec::new();
    for _ in 0..PROCESSES {
        proxies.push(Proxy::start(&url).await?);
    }
    let urls: Vec<_> = proxies.iter().map(|proxy| proxy.url(&url)).collect();
    let crowd = Crowd::gather(&url, &urls, EACH, SESSION_TIMEOUT).await?;
    let observer = Observer::new(store, &url)?;
    zklock_testkit::wait_until(WATCHDOG, "all waiters to join the queue", async || {
        let entries = observer.count("SELECT count(*) FROM zklock_line").await;
        entries.is_ok_and(|entries| entries == PROCESSES * EACH + 1)
    })
    .await?;
    let others = if store == Store::Postgres {
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
    } else {
        "SELECT count(*) FROM information_schema.processlist WHERE db = database() AND id <> connection_id()"
    };
    let has_one_connection_each = async || observer.count(others).await.is_ok_and(|all| all == PROCESSES + 1);
    // A connection that was used for the set-up may still be closing.
    until("one connection for each process, and the holder's", has_one_connection_each).await?;

    if store == Store::MariaDb {
        // A process may open listeners until 5 s after its last wait has begun. The rest of these three periods
        // allows for a process that is slow to read the reply to that request.
        for _ in 0..3 {
            check_traffic(&proxies, 1 + MAX_LISTENERS).await;
        }
        until("the listeners to close", has_one_connection_each).await?;
    }
    check_traffic(&proxies, 1).await;
    queued(&crowd.serve().await?, PATH, 0).await
}

/// Watches the `proxies` for a few seconds, and checks the connections and the rate of queries of each.
async fn check_traffic(proxies: &[Proxy], max_connections: usize) {
    const COUNTED_FOR: Duration = Duration::from_secs(3);

    let start = Instant::now();
    let queries: Vec<_> = proxies.iter().map(|proxy| proxy.count(Request::Any)).collect();
    let mut checks = tokio::time::interval(Duration::from_millis(10));
    while start.elapsed() < COUNTED_FOR || queries.iter().any(|queries| queries.seen() == 0) {
        assert!(start.elapsed() < SOON, "a process sends no queries");
        let connections: Vec<_> = proxies.iter().map(Proxy::connections).collect();
        assert!(connections.iter().all(|count| (1..=max_connections).contains(count)), "{connections:?}");
        checks.tick().await;
    }

    for queries in queries {
        let (seen, millis) = (u128::from(queries.seen()), start.elapsed().as_millis());
        println!("{seen} queries in {millis} ms");
        assert!(seen * 1000 < 50 * millis, "{seen} queries in {millis} ms");
    }
}

/// A single connection to the database that stores the locks.
enum Observer {
    Postgres(PgPool),
    MariaDb(MySqlPool),
}

impl Observer {
    fn new(store: Store, url: &str) -> Outcome<Self> {
        Ok(if store == Store::Postgres {
            Self::Postgres(PgPoolOptions::new().max_connections(1).connect_lazy(url)?)
        } else {
            Self::MariaDb(MySqlPoolOptions::new().max_connections(1).connect_lazy(url)?)
        })
    }

    async fn count(&self, query: &'static str) -> Outcome<usize> {
        let count: i64 = match self {
            Self::Postgres(pool) => sqlx::query_scalar(query).fetch_one(pool).await?,
            Self::MariaDb(pool) => sqlx::query_scalar(query).fetch_one(pool).await?,
        };
        Ok(usize::try_from(count)?)
    }
}

/// One holder, and several processes whose tasks wait for its lock.
struct Crowd {
    locks: Locks,
    first: Guard,
    children: Vec<Child>,
    waiters: usize,
    register: Register,
    _folder: Folder,
}

impl Crowd {
    /// Takes the lock at `url`. Then starts one process for each URL in `ways`, with `each` waiters
    /// in it.
    async fn gather(url: &str, ways: &[String], each: usize, session: Duration) -> Outcome<Self> {
        let folder = Folder::create("crowd")?;
        let register = Register(folder.path().join("register"));
        let locks = settings(url, session).connect().await?;
        let first = locks.mutex(PATH).acquire().await?;
        register.increment(&first)?;

        let (file, rounds) = (register.0.display().to_string(), each.to_string());
        let session = session.as_millis().to_string();
        let mut children = Vec::new();
        for way in ways {
            let settings = [(URL, &**way), (REGISTER, &*file), (ROUNDS, &*rounds), (SESSION, &*session)];
            children.push(Child::start("crowd", &settings)?);
        }
        for child in &mut children {
            child.says("ready")?;
        }
        for child in &mut children {
            child.tell("go")?;
        }
        Ok(Self { locks, first, children, waiters: ways.len() * each, register, _folder: folder })
    }

    /// Releases the lock and checks that every waiter gets its turn. Returns the holder's `Locks`.
    async fn serve(self) -> Outcome<Locks> {
        assert!(self.first.is_held());
        self.first.release().await?;
        let children = self.children;
        tokio::task::spawn_blocking(move || {
            for child in children {
                child.says_within(WATCHDOG, "served")?;
                child.ends()?;
            }
            Outcome::Ok(())
        })
        .await??;
        assert_eq!(self.register.read()?.0, self.waiters + 1);
        Ok(self.locks)
    }
}

/// Runs in a child process. It spawns tasks that each take the lock once.
pub(crate) async fn wait() -> Outcome {
    let session = Duration::from_millis(env::var(SESSION)?.parse()?);
    let locks = settings(&env::var(URL)?, session).connect().await?;
    let (register, each) =
        (Arc::new(Register(env::var(REGISTER)?.into())), env::var(ROUNDS)?.parse::<usize>()?);
    say("ready");
    hear()?;
    let mut waiters = JoinSet::new();
    for _ in 0..each {
        let (lock, register) = (locks.mutex(PATH), register.clone());
        waiters.spawn(async move {
            let guard = lock.acquire().await?;
            register.increment(&guard)?;
            guard.release().await?;
            Outcome::Ok(())
        });
    }
    while let Some(served) = waiters.join_next().await {
        served??;
    }
    let snapshot = locks.snapshot();
    assert!(snapshot.held.is_empty() && snapshot.waiting.is_empty(), "{snapshot:?}");
    locks.close().await;
    say("served");
    Ok(())
}

/// Returns a builder with no default limit on holding or waiting.
fn settings(url: &str, session: Duration) -> LocksBuilder {
    Locks::builder(url).session_timeout(session).default_timeout(None).default_wait(None)
}

/// A file with a counter and the token of its last writer. Only the lock keeps writers apart.
struct Register(PathBuf);

impl Register {
    /// Increments the counter. Tokens follow the queue order, so a token that does not increase
    /// means that a waiter was overtaken.
    fn increment(&self, guard: &Guard) -> Outcome {
        let (value, last) = self.read()?;
        let token = guard.fencing_token().to_string();
        if last >= token {
            return Err(format!("{token} was granted after {last}").into());
        }
        fs::write(&self.0, format!("{} {token}", value + 1))?;
        if guard.is_held() { Ok(()) } else { Err("not held to the end".into()) }
    }

    fn read(&self) -> Outcome<(usize, String)> {
        let text = match fs::read_to_string(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok((0, String::new())),
            text => text?,
        };
        let (value, token) = text.split_once(' ').ok_or("another one is writing")?;
        Ok((value.parse()?, token.to_owned()))
    }
}
