//! Proves that a call has sent no statement on the MySQL connection that zklock has guessed it to use.
//! Such a call cannot have read from an outdated snapshot, so its lock needs no check before COMMIT.

use crate::{
    boxed::BoxFuture,
    call::chain::{self, Frame, borrowers::SnapshotCheck},
    hold::{Certainty, Hold},
    transaction::{Running, pool::second_connection},
};

/// Returns a future that reads the request counters of the MySQL connections which the running call
/// is guessed to use, or `None` if there are none. Such a counter changes with every statement on its
/// connection. Await one such future before the body, and a second one after it.
pub(crate) fn watch_requests(moment: Moment) -> Option<BoxFuture<'static, ()>> {
    let frame = chain::current()?;
    let watched: Vec<_> = frame
        .outer_connections()
        .into_iter()
        .filter_map(|id| Some((id, frame.transaction_on::<sqlx::MySql>(id)?)))
        .filter(|(id, _)| is_worth_watching(&frame, *id, moment))
        .collect();
    if watched.is_empty() {
        return None;
    }

    let hold = frame.own_lock()?.0.clone();
    Some(Box::pin(async move {
        for (id, outer) in watched {
            let counter = request_counter(&outer, &hold).await;
            frame.with_borrower(id, |own| {
                own.snapshot = match counter.map(SnapshotCheck::DueUnlessIdle) {
                    Some(first) if moment == Moment::BeforeBody => first,
                    Some(second) if second == own.snapshot => SnapshotCheck::Settled,
                    _ => SnapshotCheck::DueAfterWatching,
                };
            });
        }
    }))
}

/// When a request counter is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    BeforeBody,
    AfterBody,
}

fn is_worth_watching(frame: &Frame, connection: usize, moment: Moment) -> bool {
    let own = frame.with_borrower(connection, |own| (own.kept.clone(), own.certainty, own.snapshot));
    let Some((hold, Certainty::Guessed, check)) = own else { return false };
    if moment == Moment::AfterBody {
        return matches!(check, SnapshotCheck::DueUnlessIdle(_));
    }
    // A function that does use the connection pays for the queries only once in each transaction.
    let has_failed = frame.with_transaction_on(connection, |_, open| {
        let mut earlier = open.borrowers.iter().filter(|other| other.kept.function() == hold.function());
        earlier.any(|other| other.snapshot == SnapshotCheck::DueAfterWatching)
    });
    has_failed == Some(false)
}

/// Returns a number that changes with every statement on the connection of `outer`, or `None` if the
/// server does not reveal it well before the lock `hold` times out.
async fn request_counter(outer: &Running<sqlx::MySql>, hold: &Hold) -> Option<u64> {
    let rows =
        second_connection::fetch(outer.pool(), outer.identity.request_counter_query()?, hold.remaining())
            .await?;
    sqlx::Row::try_get_unchecked(rows.first()?, 0).ok()
}
