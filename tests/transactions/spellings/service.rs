//! One instance of a service, which can serve a request in every spelling.
//!
//! Only this file is compiled once for each database driver. The rest uses the trait [`Service`].

use std::{any::Any, rc::Rc};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::LocalBoxFuture;
use zklock::{
    Error, Locks,
    sqlx::{self, AssertSqlSafe, Connection as _, Pool, pool::PoolOptions, sqlite::SqliteConnectOptions},
    zk_lock,
};

use crate::{
    kinds::Kind,
    request::{DECLINED, LONG, Request},
    servers::Addresses,
    table::{Database, Spelling},
};

pub(crate) trait Service {
    fn locks(&self) -> &Locks;

    /// Serves `request`, and returns how many entries its first order had before.
    fn serve<'a>(&'a self, spelling: Spelling, request: &'a Request) -> LocalBoxFuture<'a, Result<i64>>;

    /// Runs a query that returns one number.
    fn number(&self, sql: String) -> LocalBoxFuture<'_, Result<i64>>;

    /// Closes the `Locks` and the pool.
    fn close(&self) -> LocalBoxFuture<'_, ()>;
}

/// The settings of each instance's pool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pools {
    pub(crate) connections: u32,
    /// A statement that each new connection runs.
    pub(crate) setup: Option<&'static str>,
}

impl Pools {
    pub(crate) fn of(connections: u32) -> Self {
        Self { connections, setup: None }
    }
}

/// Starts an instance.
pub(crate) async fn connect(addresses: &Addresses, pools: Pools) -> Result<Rc<dyn Service>> {
    match addresses.database {
        Database::Postgres => Box::pin(postgres::connect(addresses, pools)).await,
        Database::MariaDb | Database::MariaDbSnapshotIsolation | Database::MySql => {
            Box::pin(mysql::connect(addresses, pools)).await
        }
        Database::Sqlite => Box::pin(sqlite::connect(addresses, pools)).await,
    }
}

pub(crate) fn path(order: i64) -> String {
    format!("/orders/{order}")
}

pub(crate) fn count_entries(order: i64) -> String {
    format!("SELECT count(*) FROM entries WHERE id = {order}")
}

macro_rules! service {
    ($module:ident, $driver:ty, $configure:expr) => {
        mod $module {
            use super::*;

            type Connection = <$driver as sqlx::Database>::Connection;

            struct Instance {
                pool: Pool<$driver>,
                locks: Locks,
            }

            pub(super) async fn connect(addresses: &Addresses, pools: Pools) -> Result<Rc<dyn Service>> {
                let options = PoolOptions::<$driver>::new().max_connections(pools.connections).acquire_timeout(LONG);
                let options = options.after_connect(move |connection, _| {
                    Box::pin(async move {
                        let Some(setup) = pools.setup else { return Ok(()) };
                        sqlx::raw_sql(setup).execute(connection).await.map(drop)
                    })
                });
                let pool = options.connect_with($configure(addresses.data.parse()?)).await?;
                let builder = match &addresses.locks {
                    Some(url) => Locks::builder(url).pool(pool.clone()),
                    None => Locks::database(pool.clone()),
                };
                let locks = builder.connect_timeout(LONG).default_wait(LONG).default_timeout(LONG).await?;
                Ok(Rc::new(Instance { pool, locks }))
            }

            impl Service for Instance {
                fn locks(&self) -> &Locks {
                    &self.locks
                }

                fn serve<'a>(&'a self, spelling: Spelling, request: &'a Request) -> LocalBoxFuture<'a, Result<i64>> {
                    if spelling.is_in_application() {
                        return Box::pin(self.in_application(spelling, request));
                    }
                    _ = request.progress.asked.set(());
                    let order = request.orders[0];
                    match spelling {
                        Spelling::Transactional => Box::pin(self.transactional(request, order)),
                        Spelling::Once => Box::pin(self.once(request, order)),
                        Spelling::List => Box::pin(self.list(request)),
                        Spelling::Closure => Box::pin(self.lock(request, order).transaction(
                            async move |tx: &mut Connection| self.body(spelling, request, tx).await,
                        )),
                        Spelling::WithoutLock => Box::pin(self.without_lock(request)),
                        _ => self.outer(spelling, request),
                    }
                }

                fn number(&self, sql: String) -> LocalBoxFuture<'_, Result<i64>> {
                    Box::pin(async { Ok(sqlx::query_scalar(AssertSqlSafe(sql)).fetch_one(&self.pool).await?) })
                }

                fn close(&self) -> LocalBoxFuture<'_, ()> {
                    Box::pin(async {
                        self.locks.close().await;
                        self.pool.close().await;
                    })
                }
            }

            /// The ways to begin a transaction.
            impl Instance {
                #[zk_lock(
                    path = "/orders/{order}",
                    locks = self.locks, wait = request.wait, timeout = request.timeout, transactional
                )]
                async fn transactional(&self, request: &Request, order: i64, #[tx] tx: &mut Connection) -> Result<i64> {
                    self.body(Spelling::Transactional, request, tx).await
                }

                #[zk_lock(
                    path = "/orders/{order}", once(name = "once", key = "{order} {request.key}", skip(request)),
                    locks = self.locks, wait = request.wait, timeout = request.timeout, transactional
                )]
                async fn once(&self, request: &Request, order: i64, #[tx] tx: &mut Connection) -> Result<i64> {
                    self.body(Spelling::Once, request, tx).await
                }

                #[zk_lock(
                    path = ["/orders/{id}" for id in &request.orders, "/stock/{id}" for id in &request.orders],
                    locks = self.locks, wait = request.wait, timeout = request.timeout, transactional
                )]
                async fn list(&self, request: &Request, #[tx] tx: &mut Connection) -> Result<i64> {
                    self.body(Spelling::List, request, tx).await
                }

                #[zk_lock(path = "/carts/{request.key}", locks = self.locks, transactional(isolation = "read committed"))]
                async fn enclosing(
                    &self,
                    spelling: Spelling,
                    request: &Request,
                    #[tx] tx: &mut Connection,
                ) -> Result<i64> {
                    self.body(spelling, request, tx).await
                }

                #[zklock::transactional(locks = self.locks, isolation = "read committed")]
                async fn without_lock(&self, request: &Request, #[tx] tx: &mut Connection) -> Result<i64> {
                    self.body(Spelling::WithoutLock, request, tx).await
                }

                async fn in_application(&self, spelling: Spelling, request: &Request) -> Result<i64> {
                    let mut tx = self.pool.begin().await?;
                    _ = request.progress.asked.set(());
                    let result = self.body(spelling, request, &mut tx).await;
                    match result.as_ref().map_err(anyhow::Error::downcast_ref) {
                        Ok(_) => tx.commit().await?,
                        Err(Some(Error::Busy { .. })) => {
                            let read = sqlx::raw_sql("SELECT 1").execute(&mut *tx).await;
                            read.context("`Busy` has left the transaction unusable")?;
                        }
                        Err(_) => {}
                    }
                    result
                }

                fn lock(&self, request: &Request, order: i64) -> zklock::Lock {
                    self.locks.mutex(path(order)).wait(request.wait).timeout(request.timeout)
                }
            }

            /// The steps inside a transaction.
            impl Instance {
                fn body<'a>(
                    &'a self,
                    spelling: Spelling,
                    request: &'a Request,
                    tx: &'a mut Connection,
                ) -> LocalBoxFuture<'a, Result<i64>> {
                    Box::pin(async move {
                        if request.reads_first {
                            sqlx::raw_sql(AssertSqlSafe(count_entries(0))).execute(&mut *tx).await?;
                            request.progress.pause().await;
                        }
                        if request.rolls_back_first {
                            let mut savepoint = tx.begin().await?;
                            self.step(spelling, request, 0, &mut savepoint).await?;
                            savepoint.rollback().await?;
                            request.progress.pause().await;
                        }
                        let earlier_entries = self.step(spelling, request, 0, tx).await?;
                        request.progress.pause().await;
                        for step in 1..request.orders.len() {
                            self.step(spelling, request, step, tx).await?;
                        }
                        tokio::time::sleep(request.work).await;
                        ensure!(!request.is_declined, DECLINED);
                        Ok(earlier_entries)
                    })
                }

                /// Adds an entry to one order, which it locks unless the call that began the transaction has.
                fn step<'a>(
                    &'a self,
                    spelling: Spelling,
                    request: &'a Request,
                    step: usize,
                    tx: &'a mut Connection,
                ) -> LocalBoxFuture<'a, Result<i64>> {
                    use Spelling::{Closure, Joined, Once, Transactional};
                    let order = request.orders[step];
                    match spelling {
                        Spelling::List => add(request, order, tx),
                        Transactional | Once | Closure if step == 0 => add(request, order, tx),
                        Transactional | Once | Closure | Joined | Spelling::WithoutLock => {
                            Box::pin(self.joined(request, order, tx))
                        }
                        Spelling::Nested | Spelling::Kept => self.inner(spelling, request, order, tx),
                        Spelling::JoinedOnce => Box::pin(self.joined_once(request, order, step, tx)),
                        Spelling::UntilCommit => Box::pin(self.kept(request, order, tx)),
                        Spelling::UntilCommitOnce => {
                            let tx = (tx as &mut dyn Any).downcast_mut().expect("only PostgreSQL has this spelling");
                            Box::pin(until_commit_once(&self.locks, request, order, step, tx))
                        }
                        Spelling::Method => Box::pin(async move {
                            self.lock(request, order).until_commit(tx).await?;
                            add(request, order, tx).await
                        }),
                    }
                }

                #[zk_lock(
                    path = "/orders/{order}", transactional,
                    locks = self.locks, wait = request.wait, timeout = request.timeout
                )]
                async fn joined(
                    &self,
                    request: &Request,
                    order: i64,
                    #[tx(join)] tx: &mut Connection,
                ) -> Result<i64> {
                    add(request, order, tx).await
                }

                #[zk_lock(
                    path = "/orders/{order}", transactional,
                    once(name = "joined", key = "{order} {request.key} {step}", skip(request)),
                    locks = self.locks, wait = request.wait, timeout = request.timeout
                )]
                async fn joined_once(
                    &self,
                    request: &Request,
                    order: i64,
                    step: usize,
                    #[tx(join)] tx: &mut Connection,
                ) -> Result<i64> {
                    add(request, order, tx).await
                }

                #[zk_lock(
                    path = "/orders/{order}", until_commit = tx,
                    locks = self.locks, wait = request.wait, timeout = request.timeout
                )]
                async fn kept(&self, request: &Request, order: i64, tx: &mut Connection) -> Result<i64> {
                    add(request, order, tx).await
                }

            }

            kinds!();

            /// Numbers the new entry by counting the earlier ones. A second holder or a stale read would
            /// therefore violate the primary key.
            pub(super) fn add<'a>(
                request: &'a Request,
                order: i64,
                tx: &'a mut Connection,
            ) -> LocalBoxFuture<'a, Result<i64>> {
                Box::pin(async move {
                    let count = if request.only_inserts {
                        request.key
                    } else {
                        sqlx::query_scalar(AssertSqlSafe(count_entries(order))).fetch_one(&mut *tx).await?
                    };
                    let number = if request.numbers_by_key { request.key } else { count };
                    let insert = format!("INSERT INTO entries VALUES ({order}, {number})");
                    sqlx::raw_sql(AssertSqlSafe(insert)).execute(tx).await?;
                    Ok(count)
                })
            }
        }
    };
}

service!(postgres, sqlx::Postgres, std::convert::identity);
service!(mysql, sqlx::MySql, std::convert::identity);
service!(sqlite, sqlx::Sqlite, wait_long_for_writer);

#[zk_lock(
    path = "/orders/{order}", until_commit = tx,
    once(name = "until commit", key = "{order} {request.key} {step}", skip(request)),
    locks = locks, wait = request.wait, timeout = request.timeout
)]
async fn until_commit_once(
    locks: &Locks,
    request: &Request,
    order: i64,
    step: usize,
    tx: &mut sqlx::PgConnection,
) -> Result<i64> {
    postgres::add(request, order, tx).await
}

/// On a slow machine, other writers can keep a statement waiting for longer than sqlx's default of 5 seconds.
fn wait_long_for_writer(options: SqliteConnectOptions) -> SqliteConnectOptions {
    options.busy_timeout(LONG)
}
