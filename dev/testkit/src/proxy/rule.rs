use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use super::request::{Request, Seen};
use crate::error::Error;

/// A handle to a fault that a [`Proxy`](super::Proxy) applies to one request. It is returned by
/// [`swallow_reply`](super::Proxy::swallow_reply) and similar methods.
///
/// The handle is cheap to clone. Dropping it does not remove the rule.
#[derive(Debug, Clone)]
pub struct Rule(Arc<State>);

#[derive(Debug)]
struct State {
    request: Request,
    nth: u64,
    action: Action,
    seen: AtomicU64,
    fired: watch::Sender<bool>,
    released: watch::Sender<bool>,
}

/// The effect of a rule on the matching request or its reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    /// Cuts the connection before the request reaches the server.
    DropRequest,
    /// Holds the request, and all later requests on the connection, in the proxy.
    HoldRequest,
    /// Lets the server act, then cuts the connection before the reply reaches the client.
    SwallowReply,
    /// Lets the server act, then holds the reply, and all later replies, in the proxy.
    HoldReply,
    /// Makes the server fail the statement with this index, and skip the rest of the request.
    Interrupt(usize),
    /// Makes a MariaDB or MySQL server skip the statements from this index on, without a reply.
    Truncate(usize),
    /// Makes a MariaDB or MySQL server run this statement instead of the request.
    Replace(Arc<str>),
    /// Only counts the request.
    Count,
}

impl Rule {
    /// Waits until the rule has fired, which means that the proxy forwards nothing more on the connection,
    /// or has held or changed the message. Returns at once if the rule has already fired.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Deadline`] after 30 s. The error describes the expected request.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn fired(&self) -> Result<(), Error> {
        const DEADLINE: Duration = Duration::from_secs(30);

        let mut fired = self.0.fired.subscribe();
        match tokio::time::timeout(DEADLINE, fired.wait_for(|fired| *fired)).await {
            Ok(_) => Ok(()),
            Err(_) => Err(Error::Deadline { waited_for: self.describe(), waited: DEADLINE }),
        }
    }

    /// Returns `true` if the rule has fired.
    pub fn has_fired(&self) -> bool {
        *self.0.fired.borrow()
    }

    /// Returns how many matching requests the proxy has seen since the rule was added, including
    /// the request that fired the rule.
    pub fn seen(&self) -> u64 {
        self.0.seen.load(Ordering::SeqCst)
    }

    /// Forwards the held message. If the message has not arrived yet, the proxy will not hold it.
    pub fn release(&self) {
        self.0.released.send_replace(true);
    }

    pub(crate) fn action(&self) -> Action {
        self.0.action.clone()
    }

    pub(crate) fn fire(&self) {
        self.0.fired.send_replace(true);
    }

    pub(crate) async fn released(&self) {
        // `wait_for` cannot fail, because `self` owns the sender.
        let _ = self.0.released.subscribe().wait_for(|released| *released).await;
    }

    fn describe(&self) -> String {
        let State { request, nth, action, .. } = &*self.0;
        format!("{action:?} to fire on match {nth} of {request:?} ({} matches so far)", self.seen())
    }
}

/// The rules of one proxy. Each rule counts requests across all connections of the proxy.
#[derive(Debug, Default)]
pub(crate) struct Rules(Mutex<Vec<Rule>>);

impl Rules {
    pub(crate) fn add(&self, request: Request, nth: u64, action: Action) -> Rule {
        let rule = Rule(Arc::new(State {
            request,
            nth,
            action,
            seen: AtomicU64::new(0),
            fired: watch::Sender::new(false),
            released: watch::Sender::new(false),
        }));
        self.lock().push(rule.clone());
        rule
    }

    /// Counts `request` in every rule that matches it, and returns the first rule that fires on it.
    pub(crate) fn match_request(&self, request: &Seen<'_>) -> Option<Rule> {
        let mut chosen = None;
        for rule in self.lock().iter().filter(|rule| rule.0.request.matches_request(request)) {
            let number = rule.0.seen.fetch_add(1, Ordering::SeqCst) + 1;
            if number == rule.0.nth && rule.0.action != Action::Count && chosen.is_none() {
                chosen = Some(rule.clone());
            }
        }
        chosen
    }

    /// Releases all held messages and removes all rules except those that only count.
    pub(crate) fn clear(&self) {
        self.lock().retain(|rule| {
            rule.release();
            rule.0.action == Action::Count
        });
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Rule>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::super::request::Op;
    use super::*;

    #[test]
    fn the_nth_request_of_its_kind_is_chosen_once() {
        let rules = Rules::default();
        let rule = rules.add(Op::Create.into(), 2, Action::SwallowReply);
        let all = rules.add(Request::Any, 1, Action::Count);
        let chosen: Vec<_> = [Op::Create, Op::Delete, Op::Create, Op::Create]
            .map(|op| rules.match_request(&Seen::Op(op)).is_some())
            .into();
        assert_eq!(chosen, [false, false, true, false]);
        assert_eq!((rule.seen(), all.seen()), (3, 4));
        rules.clear();
        assert!(rules.match_request(&Seen::Op(Op::Create)).is_none());
        assert_eq!((rule.seen(), all.seen()), (3, 5));
    }
}
