//! Counts the answers of the listed servers.

use redis::ConnectionAddr;

use super::{cluster::missing_host, primary::Primary};
use crate::{
    background::clock::Tick,
    error::{Cause, Error, Topic},
    store::redis::{
        address::Address,
        errors::{has_answered, is_absent, is_permanent},
    },
};

/// The latest answer of each listed server.
pub(super) struct Votes {
    list: Vec<Vote>,
    is_cluster: bool,
}

struct Vote {
    server: ConnectionAddr,
    /// The primary that the server last named, and the time of the question.
    named: Option<(Primary, Tick)>,
    /// The reason why the last question has failed, if it has.
    error: Option<Error>,
    /// Whether the current question has been open for a sixth of the session timeout.
    is_late: bool,
}

impl Votes {
    pub(super) fn new(address: &Address) -> Self {
        let vote = |server| Vote { server, named: None, error: None, is_late: false };
        Self { list: address.listed().iter().cloned().map(vote).collect(), is_cluster: address.is_cluster() }
    }

    pub(super) fn on_late(&mut self, index: usize) {
        self.list[index].is_late = true;
    }

    pub(super) fn on_answer(&mut self, index: usize, answer: Result<(Primary, Tick), Error>) {
        let vote = &mut self.list[index];
        vote.is_late = false;
        match answer {
            Ok(named) => {
                vote.named = Some(named);
                vote.error = None;
            }
            Err(error) => vote.error = Some(error),
        }
    }

    /// Returns the votes of which more than half are needed.
    ///
    /// Every sentinel counts. A cluster's list often has nodes that were retired or that lack the user,
    /// and those nodes abstain. A silent node counts, because it may be on the other side of a
    /// partition. In a list of one or two nodes, any failure is an abstention, because no majority
    /// would be left otherwise.
    fn voters(&self) -> impl Iterator<Item = &Vote> {
        self.list.iter().filter(|vote| match (self.is_cluster, self.list.len()) {
            (false, _) => true,
            (true, ..3) => !vote.is_late && vote.error.is_none(),
            (true, _) => !vote.error.as_ref().is_some_and(|error| is_absent(error) || is_permanent(error)),
        })
    }

    /// Returns the latest time since which a majority has named `primary`. If all nodes of a cluster
    /// abstain, a primary that is already in use stays confirmed.
    pub(super) fn confirmed_at(&self, primary: &Primary) -> Option<Tick> {
        let voters = self.voters().count();
        if voters == 0 {
            return Some(Tick::NEVER);
        }
        let named = self.voters().filter_map(|vote| vote.named.as_ref());
        let mut times: Vec<_> =
            named.filter(|(named, _)| named.is_same_as(primary)).map(|(_, at)| *at).collect();
        times.sort_unstable();
        times.into_iter().rev().nth(voters / 2)
    }

    /// Returns the answers that a majority agrees with.
    pub(super) fn elected(&self) -> impl Iterator<Item = &Primary> {
        let named = self.voters().filter_map(|vote| Some(&vote.named.as_ref()?.0));
        named.filter(|primary| self.confirmed_at(primary).is_some())
    }

    /// Returns whether a server has not answered yet, and is not late either.
    pub(super) fn expects_more(&self) -> bool {
        self.list.iter().any(|vote| vote.is_pending() && !vote.is_late)
    }

    /// Returns the reason why no primary is elected, or `None` if further answers may elect one.
    pub(super) fn failure(&self, address: &Address) -> Option<Error> {
        let errors = || self.list.iter().filter_map(|vote| vote.error.as_ref());
        let mistakes = || errors().filter(|error| is_permanent(error));
        let failed = self.voters().filter(|vote| vote.error.is_some()).count();
        let may_succeed = self.list.iter().any(Vote::is_pending) && 2 * failed < self.voters().count().max(1);
        let is_named = self.list.iter().any(|vote| vote.named.is_some());

        if !self.is_cluster && 2 * mistakes().count() >= self.list.len() {
            return mistakes().next().cloned();
        }
        if self.is_cluster && !is_named && (!may_succeed || mistakes().count() > 0 && !self.expects_more()) {
            // Prefer the error of a node that accepted the login. Each node has its own users, and
            // one node without our user must not make an outage look permanent.
            let rank = |error: &&Error| (has_answered(error) && !is_permanent(error), is_permanent(error));
            return errors().max_by_key(rank).cloned();
        }

        if may_succeed {
            return None;
        }

        if let Some(error) =
            self.list.iter().find_map(|vote| missing_host(address, &vote.named.as_ref()?.0.server))
        {
            return Some(error);
        }

        let answers = self.describe(|_| true).join("; ");
        let reason = format!("no majority of the {} names the same primary ({answers})", self.noun());
        let has_reply = is_named || errors().any(has_answered);
        let outage =
            address.unavailable(if has_reply { Cause::answered(reason) } else { Cause::new(reason) });
        Some(if errors().any(Error::blames_login) { outage.about(Topic::Login) } else { outage })
    }

    /// Says that `primary` is not confirmed.
    pub(super) fn objection(&self, primary: &Primary) -> String {
        format!("no majority of the {} confirms {} as the primary", self.noun(), primary.server)
    }

    /// Describes the servers that have failed or not answered, and those whose answer is `wanted`.
    pub(super) fn describe(&self, wanted: impl Fn(&Primary) -> bool) -> Vec<String> {
        let describe = |vote: &Vote| match (&vote.error, &vote.named) {
            (Some(Error::Unavailable { source: Some(cause), .. }), _) => Some(cause.to_string()),
            (Some(error), _) => Some(error.to_string()),
            (None, Some((named, _))) => wanted(named).then(|| format!("{} names {named}", vote.server)),
            (None, None) => Some(format!("{} has not answered", vote.server)),
        };
        self.list.iter().filter_map(describe).collect()
    }

    fn noun(&self) -> &'static str {
        if self.is_cluster { "listed nodes" } else { "sentinels" }
    }
}

impl Vote {
    fn is_pending(&self) -> bool {
        self.named.is_none() && self.error.is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::store::redis::address::parse;

    /// Builds votes from one letter for each server. A lower-case letter names that primary. `R` has
    /// refused the connection, `T` has timed out, `P` rejects the password, `L` is late, and `?` has
    /// just been asked. The first server was asked at 0 ns, the second at 1 ns, and so on.
    fn votes(form: &str, answers: &str) -> (Address, Votes) {
        let hosts: Vec<_> = (0..answers.len()).map(|index| format!("host{index}")).collect();
        let master = if form == "sentinel" { "/locks" } else { "" };
        let address = parse(&format!("redis+{form}://{}{master}", hosts.join(","))).unwrap();
        let mut votes = Votes::new(&address);
        for (index, answer) in answers.char_indices() {
            let failed =
                |kind| Err(address.not_connected(&address.listed()[index], io::Error::from(kind).into()));
            match answer {
                '?' => {}
                'L' => votes.on_late(index),
                'R' => votes.on_answer(index, failed(io::ErrorKind::ConnectionRefused)),
                'T' => votes.on_answer(index, failed(io::ErrorKind::TimedOut)),
                'P' => votes.on_answer(index, Err(Error::refused(None, String::new()))),
                _ => votes
                    .on_answer(index, Ok((Primary::at(&answer.to_string()), Tick::from_nanos(index as u64)))),
            }
        }
        (address, votes)
    }

    #[test]
    fn a_primary_is_confirmed_as_of_the_oldest_answer_of_the_newest_majority() {
        for (answers, expected) in
            [("aaa", Some(1)), ("aab", Some(0)), ("baa", Some(1)), ("a?b", None), ("a?", None)]
        {
            let confirmed = votes("sentinel", answers).1.confirmed_at(&Primary::at("a"));
            assert_eq!(confirmed.map(Tick::as_nanos), expected, "{answers}");
        }
    }

    #[test]
    fn the_answers_elect_a_primary_or_fail_or_need_more_time() {
        for (form, outcome, cases) in [
            ("sentinel", "elected", "a aa? aaR baa"),
            ("sentinel", "open", "L aL ab? aRL P??"),
            ("sentinel", "unavailable", "aR ab aRR abT RR?"),
            ("sentinel", "refused", "P PP? PPa"),
            ("cluster", "elected", "a aL aT aR aa? aaT baa aRR aPP aRP"),
            ("cluster", "open", "L a? RL a?? aLL abL aRL PP?"),
            ("cluster", "unavailable", "R ab aTT abR aRT RRR aabb"),
            ("cluster", "refused", "P PR PL PPL PRR"),
        ] {
            for answers in cases.split(' ') {
                let (address, votes) = votes(form, answers);
                let found = match votes.elected().next() {
                    Some(primary) if primary.is_same_as(&Primary::at("a")) => "elected",
                    Some(_) => "elected wrongly",
                    None => votes.failure(&address).map_or("open", |error| error.kind()),
                };
                assert_eq!(found, outcome, "{form} {answers}");
            }
        }
    }
}
