//! Takes over a lock that was detached, or whose holder has stopped renewing it.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::{
    holder,
    record::{Periods, Record, Seen, State},
    ttl_lock::{Ending, Nodes, TtlLock},
};
use crate::{
    background::clock::Tick,
    error::{Error, LostReason},
    hold::Hold,
    kind::Kind,
    store::{
        Request,
        zookeeper::{
            call::{ONE_TRY, common::Common},
            errors::{AttemptError, after},
            session::{Session, heartbeats::without_slack},
            shared::{entries, pair::Pair},
        },
    },
};

/// The interval at which we check whether a live holder has detached.
const POLL: Duration = Duration::from_millis(250);

/// Takes over the existing TTL lock with id `uuid`.
///
/// By default, releasing the returned lock leaves it on the server, where it can be resumed again.
/// This makes the future cancel-safe, because a cancelled caller does not delete the lock.
pub(crate) async fn resume(common: Arc<Common>, request: Request, uuid: Uuid) -> Result<Arc<Hold>, Error> {
    let common = &common;
    let request = &request;
    let started = Tick::now();

    loop {
        let tried = common
            .on_any_session(|session| async move { attempt_resume(common, &session, request, uuid).await });
        let tried = timeout(request.wait_until.remaining().max(ONE_TRY), tried).await;

        let path = request.path.clone();
        match tried.map_err(|_| after(started, common.config.unanswered()))?? {
            Tried::Granted(hold) => {
                request.granted(&hold);
                return Ok(hold);
            }
            Tried::Gone => return Err(Error::lost(path, LostReason::Expired)),
            Tried::Owned(left) => sleep(left.min(POLL).min(request.wait_until.remaining())).await,
        }

        if request.wait_until <= Tick::now() {
            return Err(Error::busy(path, started.elapsed(), None));
        }
    }
}

enum Tried {
    Granted(Arc<Hold>),
    /// Another guard may hold the lock for this much longer.
    Owned(Duration),
    Gone,
}

async fn attempt_resume(
    common: &Arc<Common>,
    session: &Session,
    request: &Request,
    uuid: Uuid,
) -> Result<Tried, AttemptError> {
    let path = &request.path;
    let options = request.options;
    let (Kind::Ttl(millis), Some(pair)) = (options.kind, Pair::find(session, path, uuid).await?) else {
        return Ok(Tried::Gone);
    };

    // The lock cannot be resumed if one of its two nodes is gone. It also cannot be resumed if the
    // request names a different TTL than the lock's node does, because we would renew it at the
    // wrong intervals.
    if pair.lock == pair.marker || !pair.marker.contains(&entries::marker_prefix(uuid, options.kind)) {
        return Ok(Tried::Gone);
    }

    let periods = Periods::of(millis);
    let asked = Tick::now();
    let Some(Seen { record: Some(last), stat, age }) = Seen::of(session, path, &pair.marker).await? else {
        return Ok(Tried::Gone);
    };

    let left = without_slack(periods.ttl, periods.ttl).saturating_sub(age);
    if left.is_zero() || last.state == State::Waiting {
        return Ok(Tried::Gone);
    }
    if last.state == State::Held && age < periods.abandoned {
        return Ok(Tried::Owned(periods.abandoned.saturating_sub(age)));
    }

    // The count is part of the fencing token, so it must not wrap around.
    let Some(resumed) = last.resumed.checked_add(1) else { return Ok(Tried::Gone) };
    let nodes = Nodes {
        common: common.clone(),
        pair,
        periods,
        record: Record { state: State::Held, owner: crate::store::attempt::attempt().to_string(), resumed },
        options,
        // If two processes resume at once, only the first write with this version succeeds.
        version: stat.version,
        expires: asked + left,
        _open: common.recipe.persistent.subscribe(),
    };

    let ttl_lock = TtlLock { nodes, ending: Ending { detach: true, ..Ending::default() } };
    Ok(holder::grant(ttl_lock, &session.id_node).await?.map_or(Tried::Owned(Duration::ZERO), Tried::Granted))
}
