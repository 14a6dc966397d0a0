use std::{pin::Pin, sync::Arc};

use tracing::debug;
use zookeeper_client as zk;

use super::{
    answer::{Setback, refused},
    attempt::Attempt,
    call::{Call, FairStand},
    claim::Claimant,
    entry::{self, Contender},
    line::{Line, Place, Standing},
    node::Node,
    order::{Ahead, Before, Theirs, is_in_order},
    progress::Stage,
    queue::{self, Place as Position},
    session::Session,
    watched::{self, Own, Turn, Watched},
};
use crate::{
    background::clock::Tick,
    error::{Cause, Error},
};

/// What was done for a call before it had a task.
pub(super) enum First {
    Stand(FairStand),
    /// What came of the first try.
    Tried(entry::Tried),
}

/// Stands in the queue of a fair lock until it is our turn, which the outlet is told of. Dropping the future withdraws: the
/// node belongs to a value that takes it away when dropped, from before the server made it.
pub(super) async fn acquire(attempt: &Attempt<'_>, first: Option<First>) -> Result<(), Setback> {
    let (mut stand, mut tried) = match first {
        Some(First::Stand(stand)) => (Some(stand), None),
        Some(First::Tried(tried)) => (None, Some(tried)),
        None => (None, None),
    };
    loop {
        let stand = match stand.take() {
            Some(stand) => stand,
            None => enter(attempt.call, entry::enter(attempt, tried.take()).await?),
        };
        if queue_up(attempt, &stand).await? {
            return Ok(());
        }
        debug!(target: "zklock", path = %attempt.path(), "a waiting node was deleted by somebody else");
    }
}

/// Enters the line, which grants if it is our turn.
pub(super) fn enter(call: &Arc<Call>, contender: Contender) -> FairStand {
    let Contender { own, line, name, is_alone } = contender;
    let node = own.node().clone();
    let place = line.enter(name.sequence, is_alone, Claimant { claim: call.claim(name.uuid), own });
    FairStand { place, node, sequence: name.sequence, since: Tick::now() }
}

/// Waits for our turn. False: the node is gone, before that.
async fn queue_up(attempt: &Attempt<'_>, stand: &FairStand) -> Result<bool, Setback> {
    let FairStand { place, node, sequence, since } = stand;
    let (node, sequence) = (&**node, *sequence);
    let gone = watched::gone(attempt.session, node, *since);
    let over = attempt.session.ended();
    tokio::pin!(gone, over);
    let mut ahead = Watched::default();
    let mut next = Watched::default();
    let mut own = Own::default();
    // What one server does not list another one may, so that it is asked again before it is believed.
    let mut is_missed = false;
    loop {
        let before = match place.standing() {
            Standing::Granted => return Ok(true),
            Standing::Gone => return Ok(false),
            Standing::Behind(before) => before,
        };
        is_missed &= before == Before::Missing;
        match before {
            Before::Unknown if is_in_order(sequence) => survey(attempt, place.line(), false).await?,
            Before::Unknown => {
                if !look(attempt, place, node).await? {
                    return Ok(is_granted_before(attempt, place, node).await);
                }
            }
            // After a reconnect we may be on a server that has not heard of our node yet. Believing it would leave
            // the node behind, with the next one queued up after it.
            Before::Missing if !is_missed => {
                is_missed = true;
                survey(attempt, place.line(), true).await?;
            }
            Before::Missing => return Ok(is_granted_before(attempt, place, node).await),
            Before::Unconfirmed => {
                // By now the server may have ended the session: look again once it has not.
                attempt.is(Stage::Asking);
                attempt.session.stands().await?;
                place.is_behind(Before::Unknown);
            }
            Before::Ours(_) => {
                attempt.must_wait(None)?;
                attempt.is(Stage::Queueing);
                // Dropped, not only left unpolled: a watch that still waits for room would keep others from it.
                (ahead, next) = Default::default();
                tokio::select! {
                    () = place.changed() => {}
                    () = &mut over => return Err(Setback::SessionOver),
                    is_gone = is_gone(&mut own, gone.as_mut()) => if is_gone {
                        return Ok(is_granted_before(attempt, place, node).await);
                    },
                }
            }
            Before::Theirs(theirs) => {
                attempt.must_wait(None)?;
                // Asked for at once, so that they travel together.
                let (next_stands, ahead_stands, ()) = tokio::try_join!(
                    next.is_on(attempt, Some(&theirs.name), Turn::First),
                    ahead.is_on(attempt, theirs.ahead(), Turn::Later),
                    own.watch(attempt.session, node),
                )?;
                if own.is_watched() {
                    // It may have begun to ask, with others behind it.
                    gone.set(watched::gone(attempt.session, node, *since));
                }
                if !next_stands {
                    settle(attempt, stand, &theirs, &mut own).await?;
                    continue;
                }
                if !ahead_stands {
                    place.moves_up(theirs);
                    continue;
                }
                attempt.is(Stage::Queueing);
                tokio::select! {
                    // Who has gone first comes first, also when both are heard of at once: else we would have to list.
                    biased;
                    is_gone = is_gone(&mut own, gone.as_mut()) => if is_gone {
                        return Ok(is_granted_before(attempt, place, node).await);
                    },
                    event = ahead.changed() => match event {
                        zk::EventType::NodeDeleted => place.moves_up(theirs),
                        _ => place.is_behind(Before::Unknown),
                    },
                    event = next.changed() => match event {
                        zk::EventType::NodeDeleted => settle(attempt, stand, &theirs, &mut own).await?,
                        _ => place.is_behind(Before::Unknown),
                    },
                    () = place.changed() => {}
                    () = &mut over => return Err(Setback::SessionOver),
                }
            }
        }
    }
}

/// True: our own node is gone. False: its watch was lost. `gone` is asked while there is none.
async fn is_gone(own: &mut Own, gone: Pin<&mut impl Future<Output = ()>>) -> bool {
    if own.is_watched() {
        return own.gone().await;
    }
    gone.await;
    true
}

/// The node is seen to be gone. Whether it was granted before that.
async fn is_granted_before(attempt: &Attempt<'_>, place: &Place<Claimant>, node: &Node) -> bool {
    attempt.session.is_gone(node);
    !place.is_gone().await
}

/// The one before us is gone. If nobody was before it, nobody is before us: what came later stands behind us, as long as
/// we stand there.
async fn settle(
    attempt: &Attempt<'_>,
    stand: &FairStand,
    theirs: &Theirs,
    own: &mut Own,
) -> Result<(), Setback> {
    if theirs.is_first() && own.stood(attempt.session, &stand.node).await? {
        stand.place.is_first();
    } else {
        stand.place.is_behind(Before::Unknown);
    }
    Ok(())
}

/// Lists the directory for all of ours that stand in it: whoever comes while another one lists waits for the next
/// listing, which is one for all of them.
async fn survey(attempt: &Attempt<'_>, line: &Arc<Line<Claimant>>, synced: bool) -> Result<(), Setback> {
    attempt.is(Stage::Asking);
    let wanted = line.next_survey();
    let turn = line.turn();
    let _turn = turn.lock().await;
    if line.is_surveyed(wanted, synced) {
        return Ok(());
    }
    let number = line.start_survey();
    let children = list(attempt, synced).await?;
    line.finish_survey(number, synced, &children);
    Ok(())
}

async fn list(attempt: &Attempt<'_>, synced: bool) -> Result<Vec<String>, Setback> {
    let directory = attempt.node();
    let session = attempt.session;
    let turn = session.looks.turn(directory).await;
    let answer = session
        .ask(|client| async move {
            if synced {
                client.sync(directory).await?;
            }
            client.list_children(directory).await
        })
        .await?;
    drop(turn);
    match answer {
        Ok(children) => Ok(children),
        Err(zk::Error::NoNode) => Ok(Vec::new()),
        Err(error) => Err(refused(Some(attempt.path()), "READ", &attempt.full(directory), error).into()),
    }
}

/// Finds the place of a contender whose sequence does not tell it. False: it is gone.
async fn look(attempt: &Attempt<'_>, place: &Place<Claimant>, node: &Node) -> Result<bool, Setback> {
    attempt.is(Stage::Asking);
    let Some(name) = node.name() else { return Ok(false) };
    let name = name.to_string();
    for synced in [false, true] {
        let children = list(attempt, synced).await?;
        let contenders;
        let position = match queue::place(&children, &name) {
            Position::Unclear => {
                contenders = transactions(attempt.session, attempt.node(), &children).await?;
                queue::by_transaction(&contenders, &name)
            }
            position => position,
        };
        match position {
            Position::First => {
                place.is_first();
                return Ok(true);
            }
            Position::Behind(before) => {
                place.is_behind(Before::Theirs(Theirs { name: before.into(), ahead: Ahead::Unknown }));
                return Ok(true);
            }
            Position::Missing | Position::Unclear => {}
        }
    }
    Ok(false)
}

/// The contenders with the transactions that made them, those that are gone by now left out.
async fn transactions(
    session: &Session,
    directory: &str,
    children: &[String],
) -> Result<Vec<(String, i64)>, Setback> {
    let mut contenders = Vec::new();
    // In portions, so that a long queue does not flood the connection.
    for names in queue::in_order(children).chunks(200) {
        let stats = session
            .ask(|client| async move {
                // A request is sent when it is made: all of them travel together.
                let asked: Vec<_> =
                    names.iter().map(|name| client.check_stat(&format!("{directory}/{name}"))).collect();
                let mut stats = Vec::with_capacity(asked.len());
                for answer in asked {
                    stats.push(answer.await?);
                }
                Ok(stats)
            })
            .await?
            .map_err(|error| Error::Backend { path: None, source: Cause::new(error) })?;
        let found =
            names.iter().zip(stats).filter_map(|(name, stat)| Some(((*name).to_owned(), stat?.czxid)));
        contenders.extend(found);
    }
    Ok(contenders)
}
