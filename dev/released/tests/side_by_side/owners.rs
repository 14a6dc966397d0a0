//! Each version follows the list of owners that the other has stored in a fence table.

use zklock_testkit::Folder;

use crate::{
    counting::counter,
    support::{Outcome, chroot, mariadb, postgres, soon, sqlite},
    versions::{CountUnder::FairLockAndFence, Service, new, old},
};

#[tokio::test]
async fn g02_the_owners_that_the_other_version_has_listed_are_admitted() -> Outcome {
    check::<old::OnPostgres, new::OnPostgres>(&postgres().await?).await?;
    check::<new::OnPostgres, old::OnPostgres>(&postgres().await?).await?;
    check::<old::OnMariaDb, new::OnMariaDb>(&mariadb().await?).await?;
    check::<new::OnMariaDb, old::OnMariaDb>(&mariadb().await?).await?;

    let folders = [Folder::create("released")?, Folder::create("released")?];
    check::<old::OnSqlite, new::OnSqlite>(&sqlite(&folders[0])).await?;
    check::<new::OnSqlite, old::OnSqlite>(&sqlite(&folders[1])).await
}

async fn check<Writer: Service, Reader: Service>(database: &str) -> Outcome {
    let shop = chroot().await?.url();
    let mail = chroot().await?.url();

    // The first writer closes the list for its own chroot.
    let owner = counter::<Writer>(&shop, database).await?;
    count(&owner, "one").await?;
    assert_refused::<Reader>(&mail, database).await?;

    let added = Writer::open(&mail, database, 1).await?;
    added.add_fence_owner().await?;
    tokio::join!(owner.close(), added.close());

    // The other version's cleanup leaves the list alone.
    let owner = Reader::open(&shop, database, 1).await?;
    assert_eq!(owner.clean_fence().await?, 1);
    let added = Reader::open(&mail, database, 1).await?;
    count(&owner, "one").await?;
    count(&added, "separate").await?;
    assert_eq!(owner.number("SELECT value FROM counter").await?, 3);

    // An adoption removes the added owner.
    owner.adopt_fence().await?;
    assert_refused::<Writer>(&mail, database).await?;
    tokio::join!(owner.close(), added.close());
    Ok(())
}

pub(crate) async fn count(service: &impl Service, name: &str) -> Outcome {
    soon("a count", service.count(FairLockAndFence, name)).await
}

/// Starts a process on the store `locks`, and checks that the fence table refuses it.
pub(crate) async fn assert_refused<Version: Service>(locks: &str, database: &str) -> Outcome {
    let service = Version::open(locks, database, 1).await?;
    assert_eq!(service.count(FairLockAndFence, "refused").await.unwrap_err().kind, "foreign fence");
    service.close().await;
    Ok(())
}
