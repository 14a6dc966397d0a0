//! A role without privileges is refused with SQL that grants everything that it needs.

use zklock::Error;
use zklock_fixtures::{Outcome, soon};

use super::store::{Store, at, on};

on!(the_sql_in_a_refusal_is_enough: postgres, mariadb);
async fn the_sql_in_a_refusal_is_enough(store: Store) -> Outcome {
    at(&store.url).await?.close().await;
    // The name needs quotes.
    let name = format!("App-{:08x}", uuid::Uuid::new_v4().as_fields().0);
    let login = if store.url.starts_with("mysql") {
        store.sql(&format!("CREATE USER `{name}`; GRANT SELECT ON zklock_server TO `{name}`")).await?;
        store.url.replace("root@", &format!("{name}@"))
    } else {
        store.sql(&format!("CREATE ROLE \"{name}\" LOGIN")).await?;
        store.url.replace("postgres@", &format!("{name}@"))
    };
    let refused = at(&login).await.map(drop);
    let Err(Error::Refused { reason, .. }) = &refused else { panic!("{refused:?}") };
    store.sql(reason.split_once(":\n").ok_or(reason.clone())?.1).await?;

    let locks = at(&login).await?;
    locks.set_permits("/pool", 2).await?;
    locks.semaphore("/pool", 2).acquire().await?.release().await?;
    store.add_dead(1, 1).await?;
    soon("the lock of a dead process", locks.mutex("/dead/1").acquire()).await?.release().await?;
    assert_eq!(store.sql("SELECT count(*) FROM zklock_session WHERE identity = 'dead'").await?, "0");
    Ok(())
}
