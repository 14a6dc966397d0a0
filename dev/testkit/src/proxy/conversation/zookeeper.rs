use super::Step;
use super::frames::{Frames, number};
use crate::proxy::request::{Op, Seen};
use crate::proxy::rule::{Action, Rule, Rules};

/// A parser for ZooKeeper's client protocol.
///
/// A request starts with its length, its id (xid) and its opcode, and the reply carries the same
/// xid. The first message in each direction has neither an xid nor an opcode.
#[derive(Debug, Default)]
pub(crate) struct ZooKeeper {
    requests: Frames,
    answers: Frames,
    client_connected: bool,
    server_connected: bool,
    /// The rules that are waiting for a reply, each with the xid of its request.
    awaited: Vec<(i32, Rule)>,
}

/// A placeholder xid for the connect request, which has none.
const CONNECT: i32 = i32::MIN;

impl ZooKeeper {
    pub(crate) fn on_client_bytes(&mut self, bytes: &[u8], rules: &Rules) -> Vec<Step> {
        self.requests.add(bytes);
        let mut steps = Vec::new();
        while let Some(frame) = self.requests.next(length) {
            let (xid, op) = if self.client_connected {
                (number(&frame[4..]).unwrap_or_default(), op(&frame))
            } else {
                self.client_connected = true;
                (CONNECT, Op::Connect)
            };
            if let Some(rule) = rules.match_request(&Seen::Op(op)) {
                match rule.action() {
                    Action::DropRequest => {
                        steps.push(Step::Cut(rule));
                        return steps;
                    }
                    Action::HoldRequest => steps.push(Step::Hold(rule)),
                    Action::SwallowReply | Action::HoldReply => self.awaited.push((xid, rule)),
                    Action::Count | Action::Interrupt(_) | Action::Replace(_) | Action::Truncate(_) => {}
                }
            }
            steps.push(Step::Forward(frame));
        }
        steps
    }

    pub(crate) fn on_server_bytes(&mut self, bytes: &[u8]) -> Vec<Step> {
        self.answers.add(bytes);
        let mut steps = Vec::new();
        while let Some(frame) = self.answers.next(length) {
            let xid = if self.server_connected {
                number(&frame[4..]).unwrap_or_default()
            } else {
                self.server_connected = true;
                CONNECT
            };
            if let Some(index) = self.awaited.iter().position(|(awaited, _)| *awaited == xid) {
                let (_, rule) = self.awaited.remove(index);
                if rule.action() == Action::SwallowReply {
                    steps.push(Step::Cut(rule));
                    return steps;
                }
                steps.push(Step::Hold(rule));
            }
            steps.push(Step::Forward(frame));
        }
        steps
    }
}

fn length(bytes: &[u8]) -> Option<usize> {
    number(bytes).map(|length| 4 + length.unsigned_abs() as usize)
}

fn op(frame: &[u8]) -> Op {
    let op = Op::from_code(frame.get(8..).and_then(number).unwrap_or_default());
    if op == Op::Multi && is_check(frame).unwrap_or(false) { Op::Check } else { op }
}

/// Returns whether a multi request consists of a single check. Clients can only send a check inside
/// a multi.
fn is_check(frame: &[u8]) -> Option<bool> {
    /// The size of the header that precedes each operation and ends the list: an opcode, a "done"
    /// flag and an error code.
    const HEADER: usize = 4 + 1 + 4;
    const VERSION: usize = 4;

    let operations = frame.get(12..)?;
    let check = operations.get(HEADER..)?;
    let next = check.get(length(check)? + VERSION..)?;
    Some(Op::from_code(number(operations)?) == Op::Check && next.len() == HEADER)
}

#[cfg(test)]
mod tests {
    use super::super::tests::forwarded;
    use super::*;

    fn message(parts: &[i32]) -> Vec<u8> {
        let mut message = (i32::try_from(parts.len()).unwrap() * 4).to_be_bytes().to_vec();
        message.extend(parts.iter().flat_map(|part| part.to_be_bytes()));
        message
    }

    #[test]
    fn swallows_the_answer_to_the_nth_of_a_kind() {
        let rules = Rules::default();
        let rule = rules.add(Op::Create.into(), 2, Action::SwallowReply);
        let mut zookeeper = ZooKeeper::default();
        let requests =
            [message(&[0, 9]), message(&[1, 15, 7]), message(&[2, 8]), message(&[3, 1]), message(&[4, 1])]
                .concat();
        // The parser must not depend on how the stream is split into reads.
        for part in requests.chunks(3) {
            for step in zookeeper.on_client_bytes(part, &rules) {
                assert!(matches!(step, Step::Forward(_)));
            }
        }
        let answers = [message(&[0]), message(&[1, 0]), message(&[-1, 5]), message(&[2, 0])].concat();
        assert_eq!(forwarded(&zookeeper.on_server_bytes(&answers)), answers);
        let steps = zookeeper.on_server_bytes(&[message(&[3, 0]), message(&[4, 0])].concat());
        assert!(matches!(&*steps, [Step::Cut(_)]), "{steps:?}");
        assert_eq!(rule.seen(), 3);
    }

    #[test]
    fn a_lone_check_is_none_of_several_operations() {
        let check = |more: &[u8]| {
            let start = [&[0; 8][..], &14_i32.to_be_bytes(), &13_i32.to_be_bytes(), &[0, 255, 255, 255, 255]];
            let end = [&2_i32.to_be_bytes()[..], b"/a", &[255; 4], more, &[255; 4], &[1], &[255; 4]];
            op(&[start.concat(), end.concat()].concat())
        };
        assert_eq!(check(&[]), Op::Check);
        assert_eq!(check(&[0; 30]), Op::Multi);
        assert_eq!(op(&message(&[1, 14])), Op::Multi);
    }

    #[test]
    fn drops_a_request_but_not_the_ones_before() {
        let rules = Rules::default();
        rules.add(Op::Delete.into(), 1, Action::DropRequest);
        let mut zookeeper = ZooKeeper::default();
        let before = [message(&[0]), message(&[1, 9])].concat();
        let steps = zookeeper.on_client_bytes(&[before.clone(), message(&[2, 2])].concat(), &rules);
        assert_eq!(forwarded(&steps), before);
        assert!(matches!(steps.last(), Some(Step::Cut(_))));
    }
}
