//! Waits until a contender may hold.

use std::{borrow::Cow, sync::Arc, time::Duration};

use super::{line::Entry, listing, pair::Pair, refusal::refusal, ttl::record::expire};
use crate::{
    kind::{self, Kind},
    store::zookeeper::{
        answer::Setback,
        attempt::Attempt,
        order::is_in_order,
        progress::Stage,
        session::Session,
        watched::{Turn, Watched},
    },
};

/// True when it is the turn of `own`, false if one of its nodes is gone. Cancel-safe.
///
/// Only a listing grants. Nobody can join ahead of a listed contender, so a stale listing only delays the grant.
pub(super) async fn wait(attempt: &Attempt<'_>, own: &Pair) -> Result<bool, Setback> {
    tokio::select! {
        turn = decide(attempt, own) => turn,
        () = attempt.session.ended() => Err(Setback::SessionOver),
    }
}

async fn decide(attempt: &Attempt<'_>, own: &Pair) -> Result<bool, Setback> {
    let declared = attempt.call.request.options.kind;
    let lister = attempt.call.home.recipe.listings.of(attempt.session.id(), attempt.path());
    let mut is_new = true;
    loop {
        let listing = listing::list(attempt.session, &lister).await?;
        let Some(ahead) = ahead_of(attempt.session, own, &listing.line).await? else { return Ok(false) };
        if std::mem::take(&mut is_new)
            && listing.permits.is_none()
            && let Some(theirs) = other_permits(declared, &ahead)
        {
            return Err(kind::other_permits(attempt.path(), theirs).into());
        }
        let kind = declared.with_permits(listing.permits);
        // A permit with its number of contenders ahead waits, whatever the rest are.
        let relevant = if let Kind::Permit(permits) = kind { permits as usize } else { ahead.len() };
        let blocker = ahead.iter().take(relevant).rfind(|entry| !kind.shares_with(entry.kind));
        if kind.may_hold(ahead.len(), blocker.is_none()) {
            return Ok(true);
        }
        if let Some(blocker) = blocker.cloned() {
            // Each waiter of a long line would keep a listing of its own.
            drop(ahead);
            drop(listing);
            wait_for(attempt, &blocker).await?;
        } else {
            // Any holder may leave first, or the number may be raised.
            attempt.must_wait(None)?;
            attempt.is(Stage::Queueing);
            listing.outdated().await;
        }
    }
}

/// The contenders before `own`; `None` unless both of its nodes are listed.
async fn ahead_of<'a>(
    session: &Session,
    own: &Pair,
    line: &'a [Entry],
) -> Result<Option<Cow<'a, [Entry]>>, Setback> {
    let Some(sequence) = own.sequence() else { return Ok(None) };
    let lower = line.partition_point(|entry| entry.sequence.cast_unsigned() < sequence.cast_unsigned());
    if !line[lower..].iter().any(|entry| own.lock.ends_with(&entry.name) && entry.marker.is_some()) {
        return Ok(None);
    }
    if is_in_order(sequence) {
        return Ok(Some(line[..lower].into()));
    }
    // The server's counter has ended and repeats itself. The transactions that made the nodes still tell their order.
    let mut ahead = Vec::new();
    for entry in line {
        let node = &format!("{}/{}", own.path, entry.name);
        let stat = session.ask(|client| async move { client.check_stat(node).await }).await?;
        let stat = stat.map_err(|error| refusal(session, &own.path, "READ", error))?;
        ahead.extend(stat.filter(|stat| stat.czxid < own.czxid).map(|stat| (stat.czxid, entry)));
    }
    ahead.sort_by_key(|(czxid, _)| *czxid);
    Ok(Some(ahead.into_iter().map(|(_, entry)| entry.clone()).collect()))
}

fn other_permits(declared: Kind, ahead: &[Entry]) -> Option<u32> {
    let Kind::Permit(ours) = declared else { return None };
    ahead.iter().find_map(|entry| match entry.kind {
        Kind::Permit(theirs) if theirs != ours => Some(theirs),
        _ => None,
    })
}

/// Resolves when `blocker` may be gone, downgraded or expired.
async fn wait_for(attempt: &Attempt<'_>, blocker: &Entry) -> Result<(), Setback> {
    let left = match blocker.kind {
        Kind::Ttl(millis) => expire(attempt.session, attempt.path(), blocker, millis).await?,
        _ => Some(Duration::MAX),
    };
    let Some(left) = left else { return Ok(()) };
    attempt.must_wait(None)?;
    attempt.is(Stage::Queueing);
    let mut watched = Watched::default();
    // `Later` watches the node's children, so a delete fires it and a renewal does not.
    if watched.is_on(attempt, Some(&Arc::from(blocker.telling_name())), Turn::Later).await? {
        let _ = tokio::time::timeout(left, watched.changed()).await;
    }
    Ok(())
}
