//! The previous release does not know the notes from which today's code detects deadlocks.

use tokio::try_join;
use zklock::{Error, Locks, zk_lock};
use zklock_testkit::{Chroot, ZooKeeper};

use super::Site;
use crate::support::{Outcome, until, until_answered};

const HELD: &str = "/held";
const NOTE: &str = "/held {waits}";
const WANTED: &str = "/wanted";

/// A new process holds one lock and waits for another, which an old process has. While the note about that wait is in
/// the store, the old process can still list, show and take locks.
pub(super) async fn do_not_disturb_the_release(site: &Site) -> Outcome {
    let old = old_zklock::Locks::builder(&site.locks).default_timeout(None).default_wait(None).await?;
    let new = Locks::builder(&site.locks).identity("new").default_timeout(None).default_wait(None).await?;
    let wanted = old.mutex(WANTED).acquire().await?;

    let beside_the_note = async {
        until("the note", async || has_note(site, &old).await.expect("the store can be read")).await?;

        let mut listed = list_page_by_page(&old).await?;
        listed.retain(|path| path != NOTE);
        assert_eq!(listed, [HELD, WANTED]);
        let holders = old.admin().show(HELD).await?.holders;
        assert_eq!(Vec::from_iter(holders.iter().map(|holder| holder.identity.as_deref())), [Some("new")]);
        assert!(old_zklock::__private::list_jobs(&old.admin(), "/", drop).await?.records.is_empty());

        assert!(until_answered(|| old.mutex(HELD).try_acquire()).await?.is_none());
        old.mutex("/free").acquire().await?.release().await?;

        assert!(has_note(site, &old).await?, "the note has ended before its wait");
        Outcome::Ok(wanted.release().await?)
    };
    try_join!(async { Outcome::Ok(hold_and_wait(&new).await?) }, beside_the_note)?;

    old.mutex(HELD).acquire().await?.release().await?;
    tokio::join!(old.close(), new.close());
    Ok(())
}

#[zk_lock(path = "/held", locks = locks)]
async fn hold_and_wait(locks: &Locks) -> Result<(), Error> {
    locks.mutex(WANTED).acquire().await?.release().await
}

async fn has_note(site: &Site, old: &old_zklock::Locks) -> Outcome<bool> {
    // The release lists notes only on the other stores.
    let Some(chroot) = site.resource.downcast_ref::<Chroot>() else {
        return Ok(list_page_by_page(old).await?.iter().any(|path| path == NOTE));
    };
    let node = ZooKeeper::shared().await?.node(&format!("{}{NOTE}", chroot.path())).await?;
    Ok(node.is_some())
}

/// Lists one lock at a time, so that a page also begins and ends at the note.
async fn list_page_by_page(old: &old_zklock::Locks) -> Outcome<Vec<String>> {
    let mut paths = Vec::new();
    let mut from = None;
    loop {
        let page = old.admin().list("/", from.as_deref(), 1).await?;
        paths.extend(page.locks.into_iter().map(|lock| lock.path));
        from = page.next;
        if from.is_none() {
            return Ok(paths);
        }
    }
}
