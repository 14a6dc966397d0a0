//! `zklock schema` and `zklock adopt`.

use serde_json::Value;
use zklock::{
    Error, Locks,
    sqlx::{
        self, AssertSqlSafe, MySql, MySqlConnection, PgConnection, Pool, Postgres, Sqlite, SqliteConnection,
    },
    zk_lock,
};
use zklock_testkit::{PgBouncer, ZooKeeper};

use crate::{
    support::{DEADLINE, Site, Store, finish},
    terminal::Terminal,
};

/// Defines the tests for one type of database.
macro_rules! database_tests {
    ($name:ident, $store:ident, $database:ty, $connection:ty) => {
        mod $name {
            use super::*;

            #[zk_lock(
                                                                        path = "/orders/{id}",
                                                                        once(name = "pay", key = "{id}"),
                                                                        timeout = "1m",
                                                                        locks = locks,
                                                                        transactional
                                                                    )]
            async fn pay(locks: &Locks, id: u32, #[tx] _tx: &mut $connection) -> Result<(), Error> {
                Ok(())
            }

            async fn load(url: &str, sql: String) -> Pool<$database> {
                let pool = Pool::<$database>::connect(url).await.unwrap();
                sqlx::raw_sql(AssertSqlSafe(sql)).execute(&pool).await.unwrap();
                pool
            }

            #[tokio::test]
            async fn a_service_runs_on_the_printed_schema_without_migrating() {
                let site = Site::new(Store::$store).await;
                let sql = finish(site.zklock("schema")).await.expect_code(0).stdout;
                let named = concat!("schema --json --url= ", stringify!($name));
                let json = finish(site.zklock(named)).await.expect_code(0).stdout;
                assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["sql"], sql.trim_end());

                if Store::$store == Store::Sqlite {
                    let locks = finish(site.zklock("schema --tables locks")).await.expect_code(0).stdout;
                    load(&site.url.replace("shop.db", "shop.db-locks"), locks).await.close().await;
                } else {
                    finish(site.run("--no-migrate", "true")).await.expect_code(125);
                }
                let pool = load(&site.url, sql).await;
                finish(site.run("--no-migrate", "true")).await.expect_code(0);
                let locks = Locks::database(pool).migrate(false).connect_timeout(DEADLINE).await.unwrap();
                pay(&locks, 1).await.unwrap();
                locks.close().await;
            }
        }
    };
}

database_tests!(postgres, Postgres, Postgres, PgConnection);
database_tests!(mariadb, MariaDb, MySql, MySqlConnection);
database_tests!(sqlite, Sqlite, Sqlite, SqliteConnection);

on_every_store!(doctor_finds_foreign_fence_rows_and_adopt_takes_them_over);

/// Moves the locks from a file of SQLite to `store`. If the store is an SQL database, the fence table is in
/// that database. Otherwise, the table is in PostgreSQL.
async fn doctor_finds_foreign_fence_rows_and_adopt_takes_them_over(store: Store) {
    let mut site = Site::new(store).await;
    if store == Store::ZooKeeper {
        // A chroot is part of the key of a fence row, so `--path` would not find the old store's row.
        site.url = ZooKeeper::shared().await.unwrap().url();
    }
    let (database, option) = match store {
        Store::Redis | Store::ZooKeeper => {
            let url = Site::new(Store::Postgres).await.url;
            (url.clone(), format!("--database {url}"))
        }
        _ => (site.url.clone(), String::new()),
    };
    let connect = async |url: &str| {
        let builder = Locks::builder(url).connect_timeout(DEADLINE).default_timeout(DEADLINE);
        match store {
            Store::MariaDb => builder.pool(Pool::<MySql>::connect(&database).await.unwrap()),
            Store::Sqlite => builder.pool(Pool::<Sqlite>::connect(&database).await.unwrap()),
            _ => builder.pool(Pool::<Postgres>::connect(&database).await.unwrap()),
        }
        .await
        .unwrap()
    };
    let write = async |locks: &Locks, id| match store {
        Store::MariaDb => write_to_mysql(locks, id).await,
        Store::Sqlite => write_to_sqlite(locks, id).await,
        _ => write_to_postgres(locks, id).await,
    };
    let elsewhere = Site::new(Store::Sqlite).await;
    let (old, new) = (connect(&elsewhere.url).await, connect(&site.url).await);
    for id in 1..=3 {
        write(&old, id).await.unwrap();
    }

    // On SQLite, `doctor` reads the data file only on request.
    let doctor = if store == Store::Sqlite {
        format!("doctor --database {database}")
    } else {
        format!("doctor {option}")
    };
    let report = finish(site.zklock(&doctor)).await.expect_code(1).stdout;
    assert!(report.contains("foreign-fence: fence rows that belong to another lock store: 3"), "{report}");

    let mut terminal = Terminal::start(&site, &format!(r#""$ZKLOCK" adopt {option}; echo "code $?""#));
    terminal.expect("[y/N]").await;
    terminal.press("\n");
    terminal.expect("code 1").await;
    assert!(matches!(write(&new, 1).await, Err(Error::ForeignFence { .. })));

    let mut terminal = Terminal::start(&site, &format!(r#""$ZKLOCK" adopt --path /orders/1 {option}"#));
    terminal.press("y\n");
    terminal.expect("1 row adopted").await;
    assert!(matches!(write(&new, 2).await, Err(Error::ForeignFence { .. })));

    let adopted = finish(site.zklock(&format!("adopt --yes --json {option}"))).await.expect_code(0);
    assert_eq!(adopted.stdout, "{\"adopted\":2}\n");
    write(&new, 2).await.unwrap();
    write(&old, 3).await.unwrap_err();
    let report = finish(site.zklock(&doctor)).await.stdout;
    assert!(report.contains("ok       foreign-fence"), "{report}");
    tokio::join!(old.close(), new.close());
}

/// Follows the advice of `doctor` for a table of 0.2.0 that two chroots share. The commands go through `PgBouncer`.
#[tokio::test]
async fn doctor_shows_the_owners_and_adopt_closes_or_extends_their_list() {
    let (shop, mail) = (Site::new(Store::ZooKeeper).await, Site::new(Store::ZooKeeper).await);
    let database = Site::new(Store::Postgres).await;
    let server = zklock_testkit::Postgres::shared().await.unwrap();
    let pooler = PgBouncer::start(server, 2).await.unwrap();
    let bouncer =
        database.url.replace(&format!(":{}/", server.port().unwrap()), &format!(":{}/", pooler.port()));
    let pool = Pool::<Postgres>::connect(&database.url).await.unwrap();
    let write = async |site: &Site| {
        let builder = Locks::builder(&site.url).connect_timeout(DEADLINE).default_timeout(DEADLINE);
        write_to_postgres(&builder.pool(pool.clone()).await.unwrap(), 1).await
    };
    let run = async |site: &Site, command: &str| {
        finish(site.zklock(&format!("{command} --database {bouncer}"))).await
    };
    let chroot = |site: &Site| format!("/{} in store", site.url.rsplit('/').next().unwrap());

    write(&shop).await.unwrap();
    let report = run(&shop, "doctor").await.stdout;
    assert!(report.contains("ok       foreign-fence") && !report.contains("fence-owners"), "{report}");

    let as_of_0_2 = "DELETE FROM zklock_fence WHERE path LIKE 'floor:list:%' OR path LIKE 'floor:owner:%'";
    run(&mail, "adopt --add --yes").await.expect_code(0);
    write(&mail).await.unwrap();
    zklock::sqlx::raw_sql(as_of_0_2).execute(&pool).await.unwrap();
    write(&shop).await.unwrap();
    write(&mail).await.unwrap();
    let report = run(&shop, "doctor").await.expect_code(1).stdout;
    for text in ["an open list of chroots", &chroot(&shop), &chroot(&mail), "`zklock adopt`"] {
        assert!(report.contains(text), "{text}: {report}");
    }

    run(&shop, "adopt --yes").await.expect_code(0);
    assert!(!run(&shop, "doctor").await.stdout.contains("fence-owners"));
    assert!(matches!(write(&mail).await, Err(Error::ForeignFence { .. })));
    let report = run(&mail, "doctor").await.expect_code(1).stdout;
    assert!(report.contains(&format!("another chroot; it lists {}", chroot(&shop))), "{report}");

    let other_store = Site::new(Store::Sqlite).await;
    for site in [&mail, &other_store] {
        let added = run(site, "adopt --add --yes").await.expect_code(0);
        assert!(added.stdout.contains("do not exclude each other"), "{added:?}");
    }
    for site in [&shop, &mail, &other_store] {
        write(site).await.unwrap();
    }
    for site in [&shop, &mail, &other_store] {
        let report = run(site, "doctor").await.stdout;
        assert!(report.contains("ok       foreign-fence") && report.contains(&chroot(&mail)), "{report}");
    }
}

#[zk_lock(path = "/orders/{id}", locks = locks, transactional)]
async fn write_to_postgres(locks: &Locks, id: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/orders/{id}", locks = locks, transactional)]
async fn write_to_mysql(locks: &Locks, id: u32, #[tx] _tx: &mut MySqlConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/orders/{id}", locks = locks, transactional)]
async fn write_to_sqlite(locks: &Locks, id: u32, #[tx] _tx: &mut SqliteConnection) -> Result<(), Error> {
    Ok(())
}
