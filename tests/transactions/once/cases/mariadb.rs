use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{self, mysql::MySqlPoolOptions},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Problem, pause,
    payments::mariadb::{create, pool},
    with_long_limits,
};

use self::outer::rolled_back;
use self::payments::{open, pay};

mod first_calls;
mod joined;
mod keys;
mod logs;
mod nested_keys;
mod outer;
mod overruns;
mod own_commit;
#[path = "../../../common/payments.rs"]
mod payments;
mod records;
mod repeats;
mod replays;
mod routes;

type Database = sqlx::MySql;
type Connection = sqlx::MySqlConnection;
type Shop = zklock_fixtures::Shop<Database>;
/// Whether a rollback undoes DDL, as it does any other statement.
const UNDOES_DDL: bool = false;
/// SQL that expires every record that has an expiry time.
const AGE: &str =
    "UPDATE zklock_once SET expires_at = UTC_TIMESTAMP() - INTERVAL 1 HOUR WHERE expires_at IS NOT NULL";

/// zklock stores the result after its last check before COMMIT. A failure at that late point must
/// still roll everything back.
#[tokio::test]
async fn g14_a_call_whose_result_cannot_be_stored_leaves_nothing() -> Outcome {
    let shop = open().await?;
    pay(&shop, 1, "first", 1).await?;
    shop.run("CREATE TRIGGER refuse BEFORE UPDATE ON zklock_once FOR EACH ROW SIGNAL SQLSTATE '45000'")
        .await?;
    let failed = pay(&shop, 1, "second", 1).await;
    assert!(failed.is_err(), "{failed:?}");
    assert_eq!((shop.count("payments").await?, shop.count("zklock_once").await?), (1, 1));
    shop.run("DROP TRIGGER refuse").await?;
    let second = pay(&shop, 1, "second", 1).await?;
    assert_eq!(pay(&shop, 1, "second", 1).await?, second);
    assert_eq!(shop.count("payments").await?, 2);
    Ok(())
}

#[tokio::test]
async fn g02_the_fence_refuses_a_claim_also_where_the_server_is_not_strict() -> Outcome {
    let url = create().await?;
    let lenient = MySqlPoolOptions::new().after_connect(|connection, _| {
        Box::pin(
            async move { sqlx::raw_sql("SET SESSION sql_mode = ''").execute(connection).await.map(drop) },
        )
    });
    let pool = lenient.connect(&url).await?;
    let shop = Shop::at(&url, Locks::builder("memory:").pool(pool.clone()).connect().await?, pool)?;
    shop.run("CREATE TABLE payments (name TEXT, amount BIGINT)").await?;
    pay(&shop, 1, "first", 1).await?;
    shop.run("UPDATE zklock_fence SET token = REPEAT(X'fe', 14)").await?;
    let refused = pay(&shop, 1, "second", 1).await;
    assert!(matches!(refused, Err(Problem::Lock(Error::Fenced { .. }))), "{refused:?}");
    assert_eq!((shop.count("payments").await?, shop.count("zklock_once").await?), (1, 1));
    Ok(())
}

#[tokio::test]
async fn g14_an_uncommitted_record_is_not_replayed_under_read_uncommitted() -> Outcome {
    let shop = open().await?;
    let dirty = MySqlPoolOptions::new().after_connect(|connection, _| {
        let set = sqlx::raw_sql("SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED");
        Box::pin(async move { set.execute(connection).await.map(drop) })
    });
    let dirty = dirty.connect(&shop.url).await?;
    let lock = || shop.locks.mutex("/dirty").function("dirty");
    let call = |key: &str| lock().once("dirty", key);
    let body = async |_: &mut Connection| Ok::<_, Problem>(7);
    call("creates the tables").run(&shop.pool, body).await?;

    let (after_call, mut paused) = pause();
    let first = rolled_back(&shop.locks, async |tx| {
        call("key").run(tx, body).await?;
        after_call.here().await;
        Ok(())
    });
    let repeat = async {
        paused.reached().await?;
        let repeat = lock().wait(Duration::ZERO).once("dirty", "key").run(&dirty, body).await;
        paused.go_on();
        Outcome::Ok(repeat)
    };

    let (first, repeat) = tokio::join!(first, repeat);
    assert!(matches!(repeat, Ok(Err(Problem::Lock(Error::Busy { .. })))), "{repeat:?}");
    Ok(first?)
}

/// Earlier releases wrote the values as hexadecimal literals, which no setting of a connection can change.
#[tokio::test]
async fn g14_the_settings_of_a_connection_do_not_change_a_record() -> Outcome {
    const TEXT: &str = "naïve 🦀 ";
    for (options, setup) in [
        ("statement-cache-capacity=0", "DO 0"),
        // The error for a duplicate quotes the key, and sqlx can read only messages in UTF-8.
        ("charset=latin1", "SET character_set_results = utf8mb4"),
        ("charset=utf8", "SET character_set_connection = latin1"),
        ("charset=sjis", "SET character_set_connection = utf8mb4, character_set_results = utf8mb4"),
        ("charset=utf8mb4", "SET sql_safe_updates = 1 /*M! , sql_mode = 'EMPTY_STRING_IS_NULL' */"),
    ] {
        let shop = open().await?;
        pay(&shop, 1, "creates the tables", 1).await?;
        let pool = MySqlPoolOptions::new().after_connect(move |connection, _| {
            Box::pin(async move { sqlx::raw_sql(setup).execute(connection).await.map(drop) })
        });
        let separator = if shop.url.contains('?') { '&' } else { '?' };
        let pool = pool.connect(&format!("{}{separator}{options}", shop.url)).await?;
        for (name, same) in [("text", TEXT), ("empty", "")] {
            for (pool, result) in [(&pool, TEXT), (&pool, "a second run"), (&shop.pool, "a second run")] {
                let body = async |_: &mut Connection| Ok::<_, Problem>(result.to_owned());
                let call = shop.locks.mutex("/texts").once(name, TEXT).same(same);
                assert_eq!(call.run(pool, body).await?, TEXT, "{options}");
            }
        }
        let hashes =
            format!("SHA2(CONCAT(once_key, X'00', '{TEXT}'), 256), SHA2(CONCAT(once_key, X'00'), 256)");
        let records = format!(
            "zklock_once WHERE once_key = '{TEXT}' AND SUBSTRING_INDEX(parameters, ':', -1) IN ({hashes})"
        );
        assert_eq!(shop.count(&records).await?, 2, "{options}");
    }
    Ok(())
}

/// The server runs a prepared statement in the database in which it was prepared. Both the claim of a later call and the
/// write of a large result are such statements.
#[tokio::test]
async fn g14_a_record_follows_its_connection_to_another_database() -> Outcome {
    let shops = [open().await?, open().await?];
    let shared = pool(&shops[0].url, 1).await?;

    for (shop, letter) in shops.iter().zip(["a", "b"]) {
        let database: String = sqlx::query_scalar("SELECT DATABASE()").fetch_one(&shop.pool).await?;
        sqlx::raw_sql(sqlx::AssertSqlSafe(format!("USE `{database}`"))).execute(&shared).await?;
        let locks = with_long_limits("memory:").await?;

        let result = letter.repeat(300_000);
        for key in ["shared".to_owned(), letter.to_owned(), letter.repeat(2), letter.repeat(3)] {
            let body = async |_: &mut Connection| Ok::<_, Problem>(result.clone());
            let returned = locks.mutex("/exports").once("export", key).run(&shared, body).await?;
            assert!(returned == result, "the result of {} bytes has changed", result.len());
        }
    }

    for (shop, letter) in shops.iter().zip(["a", "b"]) {
        assert_eq!(shop.count(&format!("zklock_once WHERE answer LIKE '_{letter}%'")).await?, 4);
    }
    Ok(())
}

/// Sends COMMIT from its body, as DDL does, but only if the call has got a transaction lock.
#[zk_lock(
    path = ["/accounts/{account}" for account in accounts],
    once(name = "commit_early", key = "{key}", skip(accounts)),
    locks = locks,
    transactional
)]
async fn commit_early(
    locks: &Locks,
    accounts: &[u32],
    key: u32,
    #[tx] tx: &mut Connection,
) -> Result<(), Error> {
    let queue = locks.inspect(format!("/accounts/{}", accounts[0])).await?;
    if queue.first().is_some_and(|entry| entry.name == "transaction") {
        sqlx::raw_sql("COMMIT").execute(tx).await.expect("the body can commit");
    }
    Ok(())
}

/// A transaction lock deletes one row for each path before it checks that its transaction is still open. A failure
/// of that check must not pass for a failure to store the result, which would follow a successful check.
#[tokio::test]
async fn g12_an_early_commit_is_reported_for_any_number_of_paths() -> Outcome {
    let url = create().await?;
    let locks = with_long_limits(&url).pool(pool(&url, 4).await?).await?;

    let mut keys = 0..300;
    for accounts in [&[1][..], &[2, 3], &[4, 5, 6]] {
        // The first call, and any call on a slow machine, may get a queue entry instead of a transaction lock.
        let error = loop {
            let key = keys.next().ok_or("no call has reported its early commit")?;
            if let Err(error) = commit_early(&locks, accounts, key).await {
                break error;
            }
        };
        assert!(matches!(error, Error::TransactionEnded { .. }), "{accounts:?}: {error}");
        assert!(error.may_have_committed() && !error.is_retryable(), "{accounts:?}: {error}");
    }
    Ok(())
}
