//! Finds the fence rows that belong to another lock store, or are ahead of a restored one.

use std::error::Error;

use zklock::{
    Cause,
    sqlx::{self, ConnectOptions, Connection, PgConnection, sqlite::SqliteConnectOptions},
};

use super::{
    mysql,
    report::{Level, Report},
    sql::{Query, is_missing_table},
};
use crate::store::{Database, Dialect, Store};

const ADOPT_THEM: &str = "Transactions on those paths fail with `ForeignFence`. If the locks have moved to this \
                          store for good, stop every process that uses the old store, and run `zklock adopt` with \
                          the same options as this command. If they have not moved, read \"Restoring and moving\" \
                          in the manual.";

/// An adoption through one chroot would shut out the chroots that have another id.
const ADOPT_ON_ZOOKEEPER: &str = "Transactions on those paths fail with `ForeignFence`. If the locks have moved to \
    this ensemble for good, stop every process that uses the old store, and run `zklock adopt` with the same \
    options as this command. If several chroots use this database, first stop their services and delete the copy \
    of `_c_zklock_ensemble` in each chroot. \"Restoring and moving\" in the manual has the commands.";

/// The id that all Redis servers share as lock stores.
const REDIS_ID: &[u8; 16] = b"zklock: redis v1";

/// Checks the fence table in `database`, or in the lock store's own database if that is `None`.
pub(super) async fn check(report: &mut Report, store: &Store, database: Option<&Database>) {
    let own = store.url().ok().and_then(Database::at).filter(|own| own.dialect != Dialect::Sqlite);
    let Some(searched) = database.or(own.as_ref()) else { return };
    super::privileges::check(report, searched).await;

    let counts = match count_rows_by_store(searched).await {
        Ok(counts) => counts,
        // A service without transactions has no fence table.
        Err(error) if is_missing_table(&error) && database.is_none() => return,
        Err(error) if database.is_none() => return report.skipped("foreign-fence", Cause::new(error)),
        Err(error) => {
            let message = format!("cannot read `zklock_fence` in --database: {}", searched.explain(error));
            let advice = "Check that the address names the service's database, schema and role.";
            return report.add(Level::Warning, "foreign-fence", message, advice);
        }
    };

    let ids = match store_ids(report, store).await {
        Ok(ids) => ids,
        Err(error) => return report.skipped("foreign-fence", error),
    };
    if ids.len() > 1 {
        let advice = "That is harmless unless other chroots use this database. If their calls fail with \
                      `ForeignFence`, adopting is not enough. Follow \"Restoring ZooKeeper\" in the manual, which \
                      deletes the copy of `_c_zklock_ensemble` in each chroot.";
        report.add(Level::Note, "ensemble-id", "the chroot's id differs from the root's", advice);
    }

    let (ours, foreign): (Vec<_>, Vec<_>) =
        counts.iter().partition(|row| ids.iter().any(|id| row[0].eq_ignore_ascii_case(id)));
    if let Some(url) = store.url().ok().filter(|url| super::is_zookeeper(url))
        && let Some(token) = ours.iter().map(|row| &row[2]).max()
    {
        super::zookeeper::check_restore(report, url, token).await;
    }

    match foreign.iter().filter_map(|row| row[1].parse::<u64>().ok()).sum::<u64>() {
        0 => report.add(Level::Ok, "foreign-fence", "no fence row belongs to another lock store", ""),
        rows => {
            let message = format!("fence rows that belong to another lock store: {rows}");
            let is_zookeeper = store.url().is_ok_and(super::is_zookeeper);
            let advice = if is_zookeeper { ADOPT_ON_ZOOKEEPER } else { ADOPT_THEM };
            report.add(Level::Warning, "foreign-fence", message, advice);
        }
    }
}

/// Returns the id of each lock store in the fence table, with its number of rows and its highest
/// token. The id and the token are in hexadecimal.
async fn count_rows_by_store(database: &Database) -> sqlx::Result<Vec<Vec<String>>> {
    async fn count(
        mut connection: impl Connection + Query,
        [id, token]: [&str; 2],
    ) -> sqlx::Result<Vec<Vec<String>>> {
        // A token of only ones marks a store whose rows were adopted, and comes from no holder. An
        // unused row fails no call, because the next holder deletes it.
        let query = format!(
            "SELECT {id}, COUNT(CASE WHEN path NOT LIKE 'floor:%' AND writer <> 'unused' THEN 1 END), \
             MAX(CASE WHEN LOWER({token}) LIKE 'ffff%' THEN '' ELSE {token} END) \
             FROM zklock_fence GROUP BY 1 LIMIT 1000"
        );
        let rows = connection.rows(&query).await;
        let _ = connection.close().await;
        rows
    }

    let url = &database.url;
    match database.dialect {
        Dialect::Postgres => {
            count(PgConnection::connect(url).await?, ["encode(ensemble, 'hex')", "encode(token, 'hex')"])
                .await
        }
        Dialect::Mysql => count(mysql::connect(url).await?, ["HEX(ensemble)", "HEX(token)"]).await,
        Dialect::Sqlite => {
            let options = url.parse::<SqliteConnectOptions>()?.read_only(true).create_if_missing(false);
            count(options.connect().await?, ["hex(ensemble)", "hex(token)"]).await
        }
    }
}

/// Returns the id of the lock store in hexadecimal. ZooKeeper can have two.
async fn store_ids(report: &Report, store: &Store) -> Result<Vec<String>, Box<dyn Error>> {
    let url = store.url()?;
    let ids = match Dialect::of_url(url) {
        Some(_) => Vec::from_iter(report.store_id.clone()),
        None if super::is_zookeeper(url) => zklock::__private::zookeeper_ids(&store.builder()?)
            .await?
            .iter()
            .map(ToString::to_string)
            .collect(),
        None => vec![format!("{:032x}", u128::from_be_bytes(*REDIS_ID))],
    };
    if ids.iter().all(String::is_empty) {
        return Err("the id of the lock store cannot be read".into());
    }
    Ok(ids.iter().map(|id| id.replace('-', "")).collect())
}
