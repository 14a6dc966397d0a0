//! Takes over a lock that was detached, or whose holder has stopped renewing it.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::{
    super::{line, pair::Pair},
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
            answer::{Setback, after},
            heard::without_slack,
            home::Home,
            session::Session,
        },
    },
};

/// The time that a try gets for its answers when the wait is over.
const ONE_TRY: Duration = Duration::from_secs(1);

/// How often to look whether a live holder has detached.
const POLL: Duration = Duration::from_millis(250);

/// Cancel-safe: a lock that was taken over already is detached again. So is the hold, until the caller says otherwise.
pub(in crate::store::zookeeper) async fn resume(
    home: Arc<Home>,
    request: Request,
    uuid: Uuid,
) -> Result<Arc<Hold>, Error> {
    let (home, request, started) = (&home, &request, Tick::now());
    loop {
        let tried =
            home.on_any_session(|session| async move { try_once(home, &session, request, uuid).await });
        let tried = timeout(request.wait_until.remaining().max(ONE_TRY), tried).await;
        let path = request.path.clone();
        match tried.map_err(|_| after(started, home.config.unavailable(None)))?? {
            Tried::Granted(hold) => {
                request.granted(&hold);
                return Ok(hold);
            }
            Tried::Gone => return Err(Error::Lost { path, reason: LostReason::Expired, rolled_back: false }),
            Tried::Owned(left) => sleep(left.min(POLL).min(request.wait_until.remaining())).await,
        }
        if request.wait_until <= Tick::now() {
            return Err(Error::Busy { path, waited: started.elapsed(), holder: None });
        }
    }
}

enum Tried {
    Granted(Arc<Hold>),
    /// Another guard may hold it for this much longer.
    Owned(Duration),
    Gone,
}

async fn try_once(
    home: &Arc<Home>,
    session: &Session,
    request: &Request,
    uuid: Uuid,
) -> Result<Tried, Setback> {
    let (path, options) = (&request.path, request.options);
    let (Kind::Ttl(millis), Some(pair)) = (options.kind, Pair::find(session, path, uuid).await?) else {
        return Ok(Tried::Gone);
    };
    // A token with another TTL than the lock's would lead to the wrong periods.
    if pair.lock == pair.marker || !pair.marker.contains(&line::marker_prefix(uuid, options.kind)) {
        return Ok(Tried::Gone);
    }
    let (periods, asked) = (Periods::of(millis), Tick::now());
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
    let Some(resumed) = last.resumed.checked_add(1) else { return Ok(Tried::Gone) };
    let nodes = Nodes {
        home: home.clone(),
        pair,
        periods,
        record: Record { state: State::Held, owner: crate::store::attempt::attempt().to_string(), resumed },
        options,
        // Of two who resume at once, only the first writes at this version.
        version: stat.version,
        expires: asked + left,
        _open: home.recipe.persistent.subscribe(),
    };
    let ttl_lock = TtlLock { nodes, ending: Ending { detach: true, done: None } };
    Ok(holder::grant(ttl_lock, session.home.ensemble)
        .await?
        .map_or(Tried::Owned(Duration::ZERO), Tried::Granted))
}
