//! Pins the digests and hashed names that zklock gives to a database. A process that computed other
//! values would not see the locks and the `once` keys of the released versions.
//!
//! The literals come from `sha256sum`. If an input is random, the database computes the expected
//! hash. The runtime's unit tests pin the hashes in paths and in the names of prepared statements.

use std::collections::BTreeMap;

use anyhow::Result;
use zklock::{
    Locks,
    sqlx::{MySqlConnection, MySqlPool, PgConnection, PgPool, query_as, query_scalar},
    zk_lock,
};
use zklock_fixtures::{Outcome, empty, patient, soon};
use zklock_testkit::Proxy;

#[zk_lock(path = "/a", locks = locks, once(name = "pay", key = "{key}", same = "{order}", scope = "/a"), transactional)]
async fn pay(
    locks: &Locks,
    key: &str,
    order: BTreeMap<&str, u32>,
    #[tx] _tx: &mut PgConnection,
) -> Result<()> {
    Ok(())
}

#[tokio::test]
async fn once_stores_the_digests_of_a_long_key_and_of_json() -> Outcome {
    let (url, _database) = empty::postgres().await?;
    let pool = PgPool::connect(&url).await?;
    let locks = patient("memory:").pool(pool.clone()).await?;
    pay(&locks, &"k".repeat(513), [("cents", 250)].into()).await?;

    let (key, parameters): (String, String) =
        query_as("SELECT once_key, parameters FROM zklock_once").fetch_one(&pool).await?;
    assert_eq!(key, "sha256:45a7c7ef95c3417e800362f5672aba16da807261fe7121f3a81b0a0fb6b9a05c");
    assert_eq!(parameters, "sha256:keyed:d66fb24937541d02cc8e7ab0f0c529b095487e12669051af4a97cbf58e58773d");

    // Earlier releases have stored the digest of the JSON itself.
    let older = "json:1515ec34e88af2ef6939d014e6b7382ea5b266110de6ec432ff0db596b4a42af";
    zklock::sqlx::query("UPDATE zklock_once SET parameters = $1").bind(older).execute(&pool).await?;
    pay(&locks, &"k".repeat(513), [("cents", 250)].into()).await?;
    Ok(())
}

#[tokio::test]
async fn the_fence_row_of_a_long_chroot_and_path_has_their_digest() -> Outcome {
    let (url, _database) = empty::postgres().await?;
    let (pool, chroot) = (PgPool::connect(&url).await?, empty::chroot().await?);
    let (inner, path) = (format!("/{}", "c".repeat(200)), "/path".repeat(80));
    let locks = patient(&format!("{}{inner}", chroot.url())).pool(pool.clone()).await?;
    locks.mutex(path.as_str()).transaction(async |_: &mut PgConnection| anyhow::Ok(())).await?;

    let read =
        "SELECT path, 'sha256:' || encode(sha256($1), 'hex') FROM zklock_fence WHERE path NOT LIKE 'floor:%'";
    let key = format!("{}{inner}{path}", chroot.path());
    let (stored, expected): (String, String) = query_as(read).bind(key.as_bytes()).fetch_one(&pool).await?;
    assert_eq!(stored, expected);
    Ok(())
}

#[tokio::test]
async fn postgres_gets_the_advisory_keys_of_a_path() -> Outcome {
    let (url, _database) = empty::postgres().await?;
    let proxy = Proxy::start(&url).await?;
    let locks = patient(&proxy.url(&url)).await?;
    // These are the first 16 bytes of the hash of `zklock/a`.
    let keys = [0x85de_2cdf_bc87_157a_u64, 0xa306_6562_ea19_dec6];
    let [queue, holder] = keys.map(|key| proxy.count(key.cast_signed().to_string().as_str()));
    locks.mutex("/a").acquire().await?.release().await?;
    assert!(queue.seen() > 0 && holder.seen() > 0);
    Ok(())
}

#[tokio::test]
async fn a_postgres_transaction_lists_a_held_path_with_its_store() -> Outcome {
    let (url, _database) = empty::postgres().await?;
    let pool = PgPool::connect(&url).await?;
    let locks = Locks::database(pool.clone()).default_timeout(None).default_wait(None).await?;
    let mut tx = pool.begin().await?;
    locks.mutex("/a").until_commit(&mut tx).await?;

    let read = "SELECT current_setting('zklock.held'), encode(ensemble || '/a'::bytea, 'hex') \
                FROM zklock_fence WHERE path = '/a'";
    let (held, expected): (String, String) = query_as(read).fetch_one(&mut *tx).await?;
    assert_eq!(held.split_whitespace().next(), Some(&*expected));
    Ok(())
}

#[tokio::test]
async fn mariadb_gets_the_label_the_gate_and_the_bucket_of_a_path() -> Outcome {
    let (url, _database) = empty::mariadb().await?;
    let pool = MySqlPool::connect(&url).await?;
    let locks = Locks::database(pool.clone()).default_timeout(None).default_wait(None).await?;
    let read = "SELECT CAST(label.path AS CHAR), \
                IS_USED_LOCK(CONCAT('zklock:', LEFT(SHA2(CONCAT(fence.ensemble, '/a'), 256), 48))) IS NOT NULL \
                FROM zklock_path label, zklock_fence fence WHERE label.path LIKE '!%' AND fence.path = '/a'";
    let body = async |tx: &mut MySqlConnection| anyhow::Ok(query_as(read).fetch_optional(tx).await?);
    // A call that goes through the queue, as it may on a busy machine, has no label and no gate.
    let transaction_lock = async {
        loop {
            if let Some(row) = locks.mutex("/a").transaction(body).await? {
                return anyhow::Ok(row);
            }
        }
    };
    let (label, has_gate): (String, bool) = soon("a transaction lock", transaction_lock).await?;
    assert!(label.starts_with("!6a50dc8584134c7de537c0052ff6d236\t"), "{label}");
    assert!(has_gate);

    let _guard = locks.mutex("/a").acquire().await?;
    let buckets: Vec<u64> =
        query_scalar("SELECT CAST(bucket AS UNSIGNED) FROM zklock_ticket").fetch_all(&pool).await?;
    assert_eq!(buckets, [0x6a50]);
    Ok(())
}
