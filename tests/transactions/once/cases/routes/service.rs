//! A service that makes one payment on any route.

use std::time::Duration;

use zklock::{
    Error, Locks, SqlTransaction,
    sqlx::{self, AssertSqlSafe, Pool, Row as _},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, PATIENCE, Problem,
    shop::{Sql, run},
    with_long_limits,
};

pub(super) use super::super::{Connection, Database};
use super::super::{create, outer::in_transaction, pool};

pub(super) const DATABASE: &str = <Database as sqlx::Database>::NAME;

/// How a call gets its transaction.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Route {
    Own,
    Unfenced,
    Closure,
    /// The call has a transaction and no lock.
    WithoutLock,
    /// The call joins the transaction of an outer call.
    Inner,
    /// The same, but the outer call has no lock.
    InnerWithoutLock,
    InnerUntilCommit,
    /// The call joins a transaction of the application.
    Joined,
    UntilCommit,
}

impl Route {
    /// Returns the routes that this database has if the locks are in `store`.
    pub(super) fn all(store: Store) -> impl Iterator<Item = Self> {
        [Self::Own, Self::Unfenced, Self::Closure, Self::WithoutLock].into_iter().chain(Self::joining(store))
    }

    /// Returns those of the routes whose call is given a transaction.
    pub(super) fn joining(store: Store) -> impl Iterator<Item = Self> {
        let mut routes = vec![Self::Inner, Self::InnerWithoutLock];
        if DATABASE == "PostgreSQL" {
            routes.push(Self::InnerUntilCommit);
            if matches!(store, Store::Database) {
                routes.extend([Self::Joined, Self::UntilCommit]);
            }
        }
        routes.into_iter()
    }

    /// Returns how many routes there are if the locks are in the database.
    pub(super) fn count() -> i64 {
        Self::all(Store::Database).count().try_into().expect("there are few routes")
    }
}

/// Where the locks are stored. In the database, an own transaction can take a transaction lock.
#[derive(Clone, Copy, Debug)]
pub(super) enum Store {
    Memory,
    Database,
}

impl Store {
    pub(super) const ALL: [Self; 2] = [Self::Memory, Self::Database];
}

/// What a body does after it has inserted its payment.
#[derive(Clone, Copy, Default)]
pub(super) struct Body<'a> {
    pub(super) statement: Option<&'a str>,
    pub(super) pause: Duration,
    pub(super) result: &'a str,
    pub(super) fails: bool,
}

impl Body<'_> {
    async fn run(self, tx: &mut impl Sql) -> Result<String, Problem> {
        run(tx, "INSERT INTO payments VALUES (1)").await?;
        if let Some(statement) = self.statement {
            run(tx, statement).await?;
        }
        tokio::time::sleep(self.pause).await;
        if self.fails { Err(Problem::Own("the body failed")) } else { Ok(self.result.to_owned()) }
    }
}

/// The arguments of a payment.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) key: &'a str,
    pub(super) card: &'a str,
    pub(super) body: Body<'a>,
}

impl<'a> Request<'a> {
    pub(super) fn new(key: &'a str) -> Self {
        Self { key, card: "4111", body: Body::default() }
    }

    pub(super) fn with(self, body: Body<'a>) -> Self {
        Self { body, ..self }
    }
}

/// Defines a function for each route, which all keep their keys for an hour.
macro_rules! handlers {
    ($module:ident) => {
        pub(super) mod $module {
            use super::*;

            /// Pays on `route`, and commits the transaction that the route needs around the call.
            pub(in super::super) async fn pay(
                service: &Service,
                route: Route,
                request: Request<'_>,
            ) -> Result<String, Problem> {
                let locks = &service.locks;
                match route {
                    Route::Own => Box::pin(own(locks, request)).await,
                    Route::Unfenced => Box::pin(unfenced(locks, request)).await,
                    Route::Closure => Box::pin(closure(service, request)).await,
                    Route::WithoutLock => Box::pin(without_lock(locks, request)).await,
                    // The transaction commits even if the call has failed.
                    _ => service.around(route, async |tx| Ok(pay_in(locks, route, request, tx).await)).await?,
                }
            }

            pub(in super::super) async fn pay_in(
                locks: &Locks,
                route: Route,
                request: Request<'_>,
                tx: &mut Connection,
            ) -> Result<String, Problem> {
                match route {
                    Route::Joined | Route::Inner | Route::InnerWithoutLock => Box::pin(joined(locks, request, tx)).await,
                    _ => Box::pin(until_commit(locks, request, tx)).await,
                }
            }

            #[zk_lock(
                path = "/own",
                once(name = "own", key = "{request.key}", same = "{request.card}", keep = "1h"),
                locks = locks,
                transactional
            )]
            async fn own(
                locks: &Locks,
                request: Request<'_>,
                #[tx] tx: &mut Connection,
            ) -> Result<String, Problem> {
                request.body.run(tx).await
            }

            #[zk_lock(
                path = "/unfenced",
                once(name = "unfenced", key = "{request.key}", same = "{request.card}", keep = "1h", scope = path),
                locks = locks,
                transactional(unfenced)
            )]
            async fn unfenced(
                locks: &Locks,
                request: Request<'_>,
                #[tx] tx: &mut Connection,
            ) -> Result<String, Problem> {
                request.body.run(tx).await
            }

            #[zk_lock(
                path = "/joined",
                once(name = "joined", key = "{request.key}", same = "{request.card}", keep = "1h", scope = "/a"),
                locks = locks,
                transactional
            )]
            async fn joined(
                locks: &Locks,
                request: Request<'_>,
                #[tx(join)] tx: &mut Connection,
            ) -> Result<String, Problem> {
                request.body.run(tx).await
            }

            #[zk_lock(
                path = "/until",
                once(name = "until", key = "{request.key}", same = "{request.card}", keep = "1h", scope = "/b"),
                locks = locks,
                until_commit = tx
            )]
            async fn until_commit(
                locks: &Locks,
                request: Request<'_>,
                tx: &mut (impl SqlTransaction + Sql),
            ) -> Result<String, Problem> {
                request.body.run(tx).await
            }

            #[zklock::transactional(
                once(name = "without lock", key = "{request.key}", same = "{request.card}", keep = "1h"),
                locks = locks
            )]
            async fn without_lock(
                locks: &Locks,
                request: Request<'_>,
                #[tx] tx: &mut Connection,
            ) -> Result<String, Problem> {
                request.body.run(tx).await
            }

            async fn closure(service: &Service, request: Request<'_>) -> Result<String, Problem> {
                let call = service.locks.mutex("/closure").once("closure", request.key).same(request.card);
                let body = async |tx: &mut Connection| request.body.run(tx).await;
                call.keep(Duration::from_hours(1)).run(&service.pool, body).await
            }
        }
    };
}

handlers!(original);
// These functions have the same `once` names, as if a user had copied their attributes.
handlers!(copy);

pub(super) struct Service {
    pub(super) locks: Locks,
    pub(super) pool: Pool<Database>,
    pub(super) url: String,
}

impl Service {
    /// Starts a service on a new database, which has no table of zklock's transactions yet.
    pub(super) async fn start(store: Store) -> Outcome<Self> {
        let service = Self::at(create().await?, store).await?;
        service.run("CREATE TABLE payments (amount INTEGER)").await?;
        Ok(service)
    }

    pub(super) async fn at(url: String, store: Store) -> Outcome<Self> {
        let pool = pool(&url, 3).await?;
        let builder = match store {
            Store::Memory => with_long_limits("memory:").pool(pool.clone()),
            Store::Database => Locks::database(pool.clone()).default_timeout(PATIENCE).default_wait(PATIENCE),
        };
        Ok(Self { locks: builder.await?, pool, url })
    }

    pub(super) async fn pay(&self, route: Route, request: Request<'_>) -> Result<String, Problem> {
        Box::pin(original::pay(self, route, request)).await
    }

    /// Runs `body` in the transaction that a call on `route` is given, and commits if `body` succeeds.
    pub(super) async fn around<T>(
        &self,
        route: Route,
        body: impl AsyncFnOnce(&mut Connection) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        match route {
            Route::Joined | Route::UntilCommit => {
                let mut tx = self.pool.begin().await?;
                let value = Box::pin(body(&mut tx)).await?;
                tx.commit().await?;
                Ok(value)
            }
            Route::InnerWithoutLock => Box::pin(in_transaction(&self.locks, body)).await,
            _ => Box::pin(self.outer(body)).await,
        }
    }

    #[zk_lock(path = "/outer", locks = self.locks, transactional(isolation = "read committed"))]
    async fn outer<T>(
        &self,
        body: impl AsyncFnOnce(&mut Connection) -> Result<T, Problem>,
        #[tx] tx: &mut Connection,
    ) -> Result<T, Problem> {
        body(tx).await
    }

    pub(super) async fn run(&self, text: &str) -> sqlx::Result<()> {
        sqlx::raw_sql(AssertSqlSafe(text)).execute(&self.pool).await.map(drop)
    }

    pub(super) async fn count(&self, rows: &str) -> sqlx::Result<i64> {
        let text = format!("SELECT count(*) FROM {rows}");
        sqlx::raw_sql(AssertSqlSafe(text)).fetch_one(&self.pool).await?.try_get(0)
    }

    /// Closes the connections, because a test with many services would otherwise exhaust its server.
    pub(super) async fn stop(self) {
        self.locks.close().await;
        self.pool.close().await;
    }
}

/// Returns the message of a `Config` error.
#[track_caller]
pub(super) fn refusal(result: Result<String, Problem>, context: impl std::fmt::Debug) -> String {
    let Err(Problem::Lock(error @ Error::Config { .. })) = result else { panic!("{context:?}: {result:?}") };
    error.to_string()
}
