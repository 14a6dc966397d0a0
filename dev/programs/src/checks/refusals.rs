//! Checks that zklock refuses exactly the calls that break one of the two [rules](crate::rules) of inner locks.

use super::{Rule, Violation};
use crate::history::{Answer, History, Request};
use crate::rules::{Prediction, Refusal};

pub(super) fn check(history: &History, found: &mut Vec<Violation>) {
    found.extend(history.requests.iter().filter_map(check_request));
}

fn check_request(request: &Request) -> Option<Violation> {
    let Request { program, call, prediction, answer } = request;
    let rule = match (*prediction, *answer) {
        (
            Prediction::RefusedAtOnce(expected) | Prediction::RefusedLater(expected),
            Answer::Refused(refusal),
        ) => (refusal != expected).then_some(Rule::FalseRefusal),
        // A doubtful path can pass the second rule, and then still meet the check of `isolation`.
        (Prediction::Open, Answer::Refused(Refusal::Snapshot | Refusal::OtherLevel)) => None,
        (Prediction::Accepted | Prediction::Open, Answer::Refused(_)) => Some(Rule::FalseRefusal),
        (Prediction::RefusedAtOnce(_), _) | (Prediction::RefusedLater(_), Answer::Admitted) => {
            Some(Rule::MissingRefusal)
        }
        _ => None,
    };
    Some(rule?.because(format!("`{call}` of program {program} was {answer:?} instead of {prediction:?}")))
}
