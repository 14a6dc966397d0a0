//! An empty store of each kind, and direct access to its data.

use std::time::Duration;

use futures_util::{FutureExt as _, future::BoxFuture};
use zklock::{
    Locks, LocksBuilder,
    sqlx::{self, AssertSqlSafe, Connection, SqliteConnection, sqlite::SqliteConnectOptions},
};
use zklock_fixtures::{Outcome, SOON};
use zklock_testkit::{Folder, MariaDb, Postgres, Redis};

/// The session timeout of a process that a test lets die.
pub(crate) const SHORT: Duration = Duration::from_secs(3);

/// Defines a module with one test for each of the listed stores.
macro_rules! on {
    ($test:ident: $($store:ident),+) => {
        mod $test {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $store() -> zklock_fixtures::Outcome {
                    super::$test(crate::queue::store::Store::$store().await?).await
                }
            )+
        }
    };
}
pub(crate) use on;

pub(crate) fn at(url: &str) -> LocksBuilder {
    Locks::builder(url).connect_timeout(SOON).default_timeout(None)
}

/// Starts a Redis server that grants locks at once, without the usual delay after a start.
pub(crate) async fn running_redis(settings: &[&str]) -> Outcome<Redis> {
    let server = Redis::start(settings).await?;
    server.backdate(&server.url())?;
    Ok(server)
}

pub(crate) struct Store {
    pub(crate) url: String,
    server: Server,
}

enum Server {
    Postgres(&'static Postgres),
    MariaDb(&'static MariaDb),
    Sqlite(Folder),
    Redis(Box<Redis>),
}

impl Store {
    pub(crate) async fn postgres() -> Outcome<Self> {
        let server = Postgres::shared().await?;
        Ok(Self { url: server.create_database("queue").await?, server: Server::Postgres(server) })
    }

    pub(crate) async fn mariadb() -> Outcome<Self> {
        let server = MariaDb::shared().await?;
        Ok(Self { url: server.create_database("queue").await?, server: Server::MariaDb(server) })
    }

    pub(crate) async fn sqlite() -> Outcome<Self> {
        let folder = Folder::create("queue")?;
        let file = folder.path().join("shop.db");
        let options = SqliteConnectOptions::new().filename(&file).create_if_missing(true);
        SqliteConnection::connect_with(&options).await?.close().await?;
        Ok(Self { url: format!("sqlite:{}", file.display()), server: Server::Sqlite(folder) })
    }

    pub(crate) async fn redis() -> Outcome<Self> {
        let server = running_redis(&["--appendonly", "yes"]).await?;
        Ok(Self { url: server.url(), server: Server::Redis(Box::new(server)) })
    }

    pub(crate) fn as_redis(&self) -> Option<&Redis> {
        if let Server::Redis(server) = &self.server { Some(server) } else { None }
    }

    /// Runs SQL on the lock tables. It returns the output, except on SQLite.
    pub(crate) async fn sql(&self, text: &str) -> Outcome<String> {
        match &self.server {
            Server::Postgres(server) => Ok(server.sql(&self.url, text).await?),
            Server::MariaDb(server) => Ok(server.sql(&self.url, text).await?),
            Server::Sqlite(folder) => {
                let options = SqliteConnectOptions::new().filename(folder.path().join("shop.db-locks"));
                let mut connection = SqliteConnection::connect_with(&options.busy_timeout(SOON)).await?;
                sqlx::raw_sql(AssertSqlSafe(text.to_owned())).execute(&mut connection).await?;
                Ok(String::new())
            }
            Server::Redis(_) => Err("Redis has no tables".into()),
        }
    }

    /// Connects to PostgreSQL or MariaDB, and returns a future that runs `text`. Unlike [`Self::sql`], that
    /// future starts no program, so it ends before a request that the test is holding reaches its time limit.
    pub(crate) async fn prepare(&self, text: &'static str) -> Outcome<BoxFuture<'static, sqlx::Result<()>>> {
        if let Server::Postgres(_) = self.server {
            let pool = sqlx::PgPool::connect(&self.url).await?;
            return Ok(async move { sqlx::raw_sql(text).execute(&pool).await.map(drop) }.boxed());
        }

        let pool = sqlx::MySqlPool::connect(&self.url).await?;
        Ok(async move { sqlx::raw_sql(text).execute(&pool).await.map(drop) }.boxed())
    }

    /// Stores the sessions of dead processes, numbered from 1, whose session timeout was one second.
    /// The first of them holds the paths `/dead/1` to `/dead/{locks}`. Every other one waits for
    /// `/dead/1`.
    pub(crate) async fn add_dead(&self, sessions: u32, locks: u32) -> Outcome {
        let held = (1..=locks).map(|lock| (lock, 1, lock));
        let entries: Vec<_> = held.chain((2..=sessions).map(|session| (1, session, 1))).collect();
        if let Some(server) = self.as_redis() {
            for session in 1..=sessions {
                let script = "redis.call('HSET','zklock:sessions',ARGV[1],'1000\\32dead')\
                              redis.call('HSET','zklock:server','beat:'..ARGV[1],'1','heard:'..ARGV[1],'1')";
                server.command(&format!("EVAL {script} 0 {session:032x}"))?;
            }
            let script = "for\ti=1,#ARGV,2\tdo\tlocal\tm=string.gsub(string.gsub(ARGV[i],'_','\\32'),'!','\\1')\t\
                          redis.call('ZADD','zklock:line',0,m)\
                          redis.call('HSET','zklock:places:'..string.match(m,'\\32(%x+)'),ARGV[i+1],m)end";
            for part in entries.chunks(500) {
                let member = |(path, session, id): &(u32, u32, u32)| {
                    format!("/dead/{path}!{session:016}_{session:032x}_0_{id}_job {id}")
                };
                let members: Vec<_> = part.iter().map(member).collect();
                server.command(&format!("EVAL {script} 0 {}", members.join(" ")))?;
            }
            return Ok(());
        }
        let id = |session: u32| match self.server {
            Server::MariaDb(_) => format!("X'{session:032x}'"),
            _ => format!("'00000000-0000-0000-0000-{session:012x}'"),
        };
        let rows: Vec<_> =
            (1..=sessions).map(|session| format!("({}, 1, 1000, 'dead')", id(session))).collect();
        self.sql(&format!(
            "INSERT INTO zklock_session (id, beat, lease, identity) VALUES {}",
            rows.join(", ")
        ))
        .await?;
        let function = if let Server::MariaDb(_) = self.server { "caller" } else { "function" };
        for part in entries.chunks(1000) {
            // The tickets are negative, so that they come before all tickets that the store issues.
            let row = |&(path, session, place): &(u32, u32, u32)| {
                format!("('/dead/{path}', {session} - 1000, {}, {place}, 'job')", id(session))
            };
            let rows = part.iter().map(row).collect::<Vec<_>>().join(", ");
            self.sql(&format!(
                "INSERT INTO zklock_line (path, ticket, session, place, {function}) VALUES {rows}"
            ))
            .await?;
        }
        Ok(())
    }
}
