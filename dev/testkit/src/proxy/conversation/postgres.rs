use std::collections::HashMap;

use super::frames::{Frames, number, text};
use super::{Step, statements};
use crate::proxy::request::Seen;
use crate::proxy::rule::{Action, Rule, Rules};

/// A parser for version 3 of the PostgreSQL protocol.
///
/// The server answers all messages up to a `Query` or `Sync` as one group, and ends its reply with
/// `ReadyForQuery`. The parser pairs requests with replies by counting these groups.
#[derive(Debug, Default)]
pub(crate) struct Postgres {
    requests: Frames,
    answers: Frames,
    started: bool,
    /// The number of unanswered encryption requests. The server answers each with a single byte.
    encryption_asked: u32,
    encrypted: bool,
    /// The number of groups that the client has sent and the server has answered. The startup
    /// exchange counts as the first group.
    asked: u64,
    answered: u64,
    /// The group whose reply a rule is waiting for. `withheld` buffers that reply until it is
    /// complete.
    awaited: Option<(u64, Rule)>,
    withheld: Vec<u8>,
    /// The SQL text of each prepared statement and of each portal, by name.
    statements: HashMap<Vec<u8>, Vec<u8>>,
    portals: HashMap<Vec<u8>, Vec<u8>>,
}

const SSL_REQUEST: i32 = 80_877_103;
const GSS_REQUEST: i32 = 80_877_104;
const VERSION_3: i32 = 3 << 16;

/// Returns `true` if the code in a client's first message belongs to the PostgreSQL protocol.
pub(super) fn begins_with(code: i32) -> bool {
    code & !0xffff == VERSION_3 || matches!(code, SSL_REQUEST | GSS_REQUEST)
}

impl Postgres {
    pub(crate) fn on_client_bytes(&mut self, bytes: &[u8], rules: &Rules) -> Vec<Step> {
        if self.encrypted {
            return vec![Step::Forward(bytes.to_vec())];
        }
        self.requests.add(bytes);
        let mut steps = Vec::new();
        while let Some(mut frame) = self.next_request() {
            let rule = self.execution(&frame).and_then(|sql| rules.match_request(&Seen::Sql(&sql)));
            match rule.as_ref().map(Rule::action) {
                Some(Action::DropRequest) => {
                    steps.extend(rule.map(Step::Cut));
                    return steps;
                }
                Some(Action::HoldRequest) => steps.extend(rule.map(Step::Hold)),
                // This message belongs to a group that `self.asked` does not count yet.
                Some(Action::SwallowReply | Action::HoldReply) => {
                    self.awaited = rule.map(|rule| (self.asked + 1, rule));
                }
                Some(Action::Interrupt(index)) => {
                    frame = interrupt(&frame, index);
                    rule.inspect(Rule::fire);
                }
                Some(Action::Count | Action::Replace(_) | Action::Truncate(_)) | None => {}
            }
            self.note_request(&frame);
            steps.push(Step::Forward(frame));
        }
        steps
    }

    pub(crate) fn on_server_bytes(&mut self, bytes: &[u8]) -> Vec<Step> {
        if self.encrypted {
            return vec![Step::Forward(bytes.to_vec())];
        }
        self.answers.add(bytes);
        let mut steps = Vec::new();
        while let Some(frame) = self.next_answer() {
            let complete = frame.first() == Some(&b'Z') && frame.len() > 1;
            let group = self.answered + 1;
            self.answered += u64::from(complete);
            let Some((_, rule)) = self.awaited.take_if(|(awaited, _)| *awaited == group) else {
                steps.push(Step::Forward(frame));
                continue;
            };
            self.withheld.extend(frame);
            if !complete {
                self.awaited = Some((group, rule));
            } else if rule.action() == Action::SwallowReply {
                steps.push(Step::Cut(rule));
                return steps;
            } else {
                steps.push(Step::Hold(rule));
                steps.push(Step::Forward(std::mem::take(&mut self.withheld)));
            }
        }
        if self.encrypted {
            steps.push(Step::Forward(self.answers.rest()));
        }
        steps
    }

    /// Returns the next complete client message. Messages up to and including the startup message
    /// have no type byte.
    fn next_request(&mut self) -> Option<Vec<u8>> {
        let letter = usize::from(self.started);
        self.requests.next(|bytes| Some(letter + number(bytes.get(letter..)?)?.unsigned_abs() as usize))
    }

    fn next_answer(&mut self) -> Option<Vec<u8>> {
        if self.encryption_asked == 0 {
            return self.answers.next(|bytes| Some(1 + number(bytes.get(1..)?)?.unsigned_abs() as usize));
        }
        let answer = self.answers.next(|bytes| (!bytes.is_empty()).then_some(1))?;
        self.encryption_asked -= 1;
        self.encrypted = answer != b"N";
        Some(answer)
    }

    /// Returns the text of the statement that `frame` executes, if any.
    fn execution(&self, frame: &[u8]) -> Option<Vec<u8>> {
        let (letter, body) = self.letter_and_body(frame)?;
        let (first, _) = text(body)?;
        match letter {
            b'Q' => Some(first.to_vec()),
            b'E' => self.portals.get(first).cloned(),
            _ => None,
        }
    }

    fn note_request(&mut self, frame: &[u8]) {
        let Some((letter, body)) = self.letter_and_body(frame) else {
            if let Some(SSL_REQUEST | GSS_REQUEST) = frame.get(4..).and_then(number) {
                self.encryption_asked += 1;
            } else {
                self.started = true;
                self.asked += 1;
            }
            return;
        };
        match letter {
            b'Q' | b'S' | b'F' => self.asked += 1,
            b'P' => {
                if let Some((name, rest)) = text(body)
                    && let Some((sql, _)) = text(rest)
                {
                    self.statements.insert(name.to_vec(), sql.to_vec());
                }
            }
            b'B' => {
                if let Some((portal, rest)) = text(body)
                    && let Some((statement, _)) = text(rest)
                    && let Some(sql) = self.statements.get(statement)
                {
                    self.portals.insert(portal.to_vec(), sql.clone());
                }
            }
            _ => {}
        }
    }

    fn letter_and_body<'a>(&self, frame: &'a [u8]) -> Option<(u8, &'a [u8])> {
        if self.started { Some((*frame.first()?, frame.get(5..)?)) } else { None }
    }
}

/// Returns a replacement for a `Query` or `Execute` message that fails at the statement with the given index.
fn interrupt(frame: &[u8], index: usize) -> Vec<u8> {
    const FAIL: &[u8] = b"DO $$ BEGIN RAISE query_canceled USING MESSAGE = 'canceling statement due to user request'; END $$\0";

    if let [b'Q', _, _, _, _, sql @ .., 0] = frame {
        return message(b'Q', &[statements::before(sql, index), FAIL].concat());
    }

    // Parse, bind and execute an unnamed statement without parameters.
    let parse = message(b'P', &[&[0], FAIL, &[0; 2]].concat());
    [parse, message(b'B', &[0; 8]), message(b'E', &[0; 5])].concat()
}

fn message(letter: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 4).unwrap_or(u32::MAX);
    [&[letter][..], &length.to_be_bytes(), body].concat()
}

#[cfg(test)]
mod tests {
    use super::super::tests::forwarded;
    use super::*;

    fn hello(code: i32) -> Vec<u8> {
        [8_i32.to_be_bytes(), code.to_be_bytes()].concat()
    }

    /// Returns a parser after the startup exchange, in which the server declined encryption.
    fn connected(rules: &Rules) -> Postgres {
        let mut postgres = Postgres::default();
        postgres.on_client_bytes(&hello(SSL_REQUEST), rules);
        assert_eq!(forwarded(&postgres.on_server_bytes(b"N")), b"N");
        postgres.on_client_bytes(&hello(VERSION_3), rules);
        let welcome = [message(b'R', &[0; 4]), message(b'Z', b"I")].concat();
        assert_eq!(forwarded(&postgres.on_server_bytes(&welcome)), welcome);
        postgres
    }

    #[test]
    fn swallows_the_whole_answer_and_nothing_before() {
        let rules = Rules::default();
        let mut postgres = connected(&rules);
        rules.add("commit".into(), 1, Action::SwallowReply);
        let both = [message(b'Q', b"SELECT 1\0"), message(b'Q', b"COMMIT\0")].concat();
        assert_eq!(forwarded(&postgres.on_client_bytes(&both, &rules)), both);
        let first = [message(b'D', b"1"), message(b'C', b"SELECT 1\0"), message(b'Z', b"T")].concat();
        let second = [message(b'C', b"COMMIT\0"), message(b'Z', b"I")].concat();
        let (begin, end) = second.split_at(9);
        let steps = postgres.on_server_bytes(&[&first, begin].concat());
        assert_eq!(forwarded(&steps), first);
        assert!(matches!(&*postgres.on_server_bytes(end), [Step::Cut(_)]));
    }

    #[test]
    fn knows_a_prepared_statement_when_it_is_executed() {
        let rules = Rules::default();
        let mut postgres = connected(&rules);
        let rule = rules.add("UPDATE orders".into(), 1, Action::DropRequest);
        let parse = [message(b'P', b"s1\0UPDATE orders SET paid = $1\0\0\0"), message(b'S', b"")].concat();
        assert_eq!(forwarded(&postgres.on_client_bytes(&parse, &rules)), parse);
        assert_eq!(rule.seen(), 0);
        let bind = message(b'B', b"\0s1\0\0\0\0\0\0\0");
        let execute = [message(b'E', b"\0\0\0\0\0"), message(b'S', b"")].concat();
        let steps = postgres.on_client_bytes(&[bind.clone(), execute].concat(), &rules);
        assert_eq!(forwarded(&steps), bind);
        assert!(matches!(steps.last(), Some(Step::Cut(_))));
    }

    #[test]
    fn keeps_out_of_what_is_encrypted() {
        let rules = Rules::default();
        let mut postgres = Postgres::default();
        postgres.on_client_bytes(&hello(SSL_REQUEST), &rules);
        assert_eq!(forwarded(&postgres.on_server_bytes(b"S")), b"S");
        assert_eq!(forwarded(&postgres.on_client_bytes(b"\x16\x03", &rules)), b"\x16\x03");
        assert_eq!(forwarded(&postgres.on_server_bytes(b"\x16\x03")), b"\x16\x03");
    }
}
