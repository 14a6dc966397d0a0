use std::collections::HashMap;

use super::frames::Frames;
use super::{Step, statements};
use crate::proxy::request::Seen;
use crate::proxy::rule::{Action, Rule, Rules};

/// A parser for the protocol of MySQL and MariaDB.
///
/// A packet consists of a 3-byte length, a sequence number and the payload. Each command has
/// sequence number 0, and the first packet of its reply has number 1.
#[derive(Debug, Default)]
pub(crate) struct MySql {
    requests: Frames,
    answers: Frames,
    /// Whether the server has sent its first packet.
    greeted: bool,
    encrypted: bool,
    asked: u64,
    answered: u64,
    last_number: u8,
    awaited: Option<(u64, Rule)>,
    /// The statement that is being prepared, with the index of the reply that will contain its id.
    preparing: Option<(u64, Vec<u8>)>,
    statements: HashMap<u32, Vec<u8>>,
}

const HEAD: usize = 4;

mod command {
    pub(super) const QUIT: u8 = 0x01;
    pub(super) const QUERY: u8 = 0x03;
    pub(super) const PREPARE: u8 = 0x16;
    pub(super) const EXECUTE: u8 = 0x17;
    pub(super) const SEND_LONG_DATA: u8 = 0x18;
    pub(super) const CLOSE: u8 = 0x19;
}

impl MySql {
    pub(crate) fn on_client_bytes(&mut self, bytes: &[u8], rules: &Rules) -> Vec<Step> {
        if self.encrypted {
            return vec![Step::Forward(bytes.to_vec())];
        }
        self.requests.add(bytes);
        let mut steps = Vec::new();
        while let Some(mut packet) = self.requests.next(length) {
            self.encrypted |= asks_for_encryption(&packet);
            let rule = self.execution(&packet).and_then(|sql| rules.match_request(&Seen::Sql(sql)));
            self.note_request(&packet);
            match rule.as_ref().map(Rule::action) {
                Some(Action::DropRequest) => {
                    steps.extend(rule.map(Step::Cut));
                    return steps;
                }
                Some(Action::HoldRequest) => steps.extend(rule.map(Step::Hold)),
                Some(Action::SwallowReply | Action::HoldReply) => {
                    self.awaited = rule.map(|rule| (self.asked, rule));
                }
                Some(Action::Interrupt(index)) => {
                    packet = interrupt(&packet, index);
                    rule.inspect(Rule::fire);
                }
                Some(Action::Truncate(index)) => {
                    if let Some(truncated) = truncate(&packet, index) {
                        packet = truncated;
                        rule.inspect(Rule::fire);
                    }
                }
                Some(Action::Replace(statement)) => {
                    packet = query(statement.as_bytes());
                    rule.inspect(Rule::fire);
                }
                Some(Action::Count) | None => {}
            }
            steps.push(Step::Forward(packet));
        }
        if self.encrypted {
            steps.push(Step::Forward(self.requests.rest()));
        }
        steps
    }

    pub(crate) fn on_server_bytes(&mut self, bytes: &[u8]) -> Vec<Step> {
        if self.encrypted {
            return vec![Step::Forward(bytes.to_vec())];
        }
        self.answers.add(bytes);
        let mut steps = Vec::new();
        while let Some(mut packet) = self.answers.next(length) {
            if !std::mem::replace(&mut self.greeted, true) {
                hide_tls(&mut packet);
            }
            // In a long reply, the sequence number wraps from 255 to 0. A 1 that follows a 0
            // therefore does not start a new reply.
            let begins = packet[3] == 1 && self.last_number != 0;
            self.last_number = packet[3];
            if begins {
                self.answered += 1;
                self.note_prepared(&packet);
                let answered = self.answered;
                if let Some((_, rule)) = self.awaited.take_if(|(awaited, _)| *awaited == answered) {
                    if rule.action() == Action::SwallowReply {
                        steps.push(Step::Cut(rule));
                        return steps;
                    }
                    steps.push(Step::Hold(rule));
                }
            }
            if !packet.ends_with(TRUNCATED.as_bytes()) {
                steps.push(Step::Forward(packet));
            }
        }
        steps
    }

    /// Returns the text of the statement that `packet` executes, if any.
    fn execution<'a>(&'a self, packet: &'a [u8]) -> Option<&'a [u8]> {
        match command(packet)? {
            (command::QUERY, sql) => Some(sql),
            (command::EXECUTE, rest) => self.statements.get(&statement(rest)?).map(Vec::as_slice),
            _ => None,
        }
    }

    fn note_request(&mut self, packet: &[u8]) {
        match command(packet) {
            None | Some((command::QUIT | command::SEND_LONG_DATA, _)) => {}
            Some((command::CLOSE, rest)) => {
                statement(rest).map(|number| self.statements.remove(&number));
            }
            Some((command, rest)) => {
                self.asked += 1;
                if command == command::PREPARE {
                    self.preparing = Some((self.asked, rest.to_vec()));
                }
            }
        }
    }

    fn note_prepared(&mut self, packet: &[u8]) {
        let answered = self.answered;
        let Some((_, sql)) = self.preparing.take_if(|(asked, _)| *asked == answered) else { return };
        if let Some((0, rest)) =
            packet.get(HEAD..).and_then(|body| body.split_first().map(|(ok, rest)| (*ok, rest)))
            && let Some(number) = statement(rest)
        {
            self.statements.insert(number, sql);
        }
    }
}

/// Returns a replacement for `packet` that fails at the statement with the given index.
fn interrupt(packet: &[u8], index: usize) -> Vec<u8> {
    const FAIL: &[u8] =
        b"SIGNAL SQLSTATE '70100' SET MYSQL_ERRNO = 1317, MESSAGE_TEXT = 'Query execution was interrupted'";

    let kept = match command(packet) {
        Some((command::QUERY, sql)) => statements::before(sql, index),
        _ => &[],
    };
    query(&[kept, FAIL].concat())
}

/// The message of the error that ends a truncated request. The proxy withholds that error.
const TRUNCATED: &str = "the proxy has truncated this request";

/// Returns a replacement for `packet` that ends before the statement with the given index, but not before its first
/// statement. Returns `None` if the packet has only one statement.
fn truncate(packet: &[u8], index: usize) -> Option<Vec<u8>> {
    let (command::QUERY, sql) = command(packet)? else { return None };
    let kept =
        [index, 1].map(|index| statements::before(sql, index)).into_iter().find(|kept| !kept.is_empty())?;

    let end = format!("SIGNAL SQLSTATE '70100' SET MESSAGE_TEXT = '{TRUNCATED}'");
    Some(query(&[kept, end.as_bytes()].concat()))
}

/// Returns the packet that sends `sql` as text.
fn query(sql: &[u8]) -> Vec<u8> {
    let body = [&[command::QUERY], sql].concat();
    [&body.len().to_le_bytes()[..3], &[0], &body].concat()
}

fn length(bytes: &[u8]) -> Option<usize> {
    let [a, b, c, _] = bytes.first_chunk::<HEAD>()?;
    Some(HEAD + u32::from_le_bytes([*a, *b, *c, 0]) as usize)
}

/// Returns the command byte and its arguments if `packet` is a command. Handshake packets are not
/// commands, and have a non-zero sequence number.
fn command(packet: &[u8]) -> Option<(u8, &[u8])> {
    let (kind, rest) = packet.get(HEAD..)?.split_first()?;
    (packet[3] == 0).then_some((*kind, rest))
}

/// Clears the `CLIENT_SSL` flag in the server's greeting. sqlx uses TLS whenever a server offers it,
/// and no rule could match the encrypted requests.
fn hide_tls(greeting: &mut [u8]) {
    // The greeting has the protocol number 10, a version that ends with NUL, a connection id (4
    // bytes), a nonce (8) and a filler (1). The flag is in the second byte after those.
    if let Some([10, rest @ ..]) = greeting.get_mut(HEAD..)
        && let Some(end) = rest.iter().position(|byte| *byte == 0)
        && let Some(flags) = rest.get_mut(end + 15)
    {
        *flags &= !0x08;
    }
}

/// Returns `true` if `packet` is the client's request to switch to TLS: a 32-byte handshake
/// response with the `CLIENT_SSL` flag.
fn asks_for_encryption(packet: &[u8]) -> bool {
    const CLIENT_SSL: u32 = 0x800;

    let flags =
        packet.get(HEAD..).and_then(<[u8]>::first_chunk).map_or(0, |flags| u32::from_le_bytes(*flags));
    packet[3] == 1 && packet.len() == HEAD + 32 && flags & CLIENT_SSL != 0
}

fn statement(bytes: &[u8]) -> Option<u32> {
    bytes.first_chunk().map(|number| u32::from_le_bytes(*number))
}

#[cfg(test)]
mod tests {
    use super::super::tests::forwarded;
    use super::*;

    fn packet(number: u8, body: &[u8]) -> Vec<u8> {
        let mut packet = body.len().to_le_bytes()[..3].to_vec();
        packet.push(number);
        packet.extend(body);
        packet
    }

    fn connected(rules: &Rules) -> MySql {
        let mut mysql = MySql::default();
        mysql.on_server_bytes(&packet(0, b"\x0a10.11"));
        mysql.on_client_bytes(&packet(1, &[0; 40]), rules);
        mysql.on_server_bytes(&packet(2, b"\0\0\0"));
        mysql
    }

    #[test]
    fn swallows_the_answer_and_nothing_before() {
        let rules = Rules::default();
        let mut mysql = connected(&rules);
        rules.add("COMMIT".into(), 1, Action::SwallowReply);
        let both = [packet(0, b"\x03SELECT 1"), packet(0, b"\x03COMMIT")].concat();
        assert_eq!(forwarded(&mysql.on_client_bytes(&both, &rules)), both);
        // This reply is long enough for its sequence numbers to wrap around.
        let numbers = (1..=255).chain(0..=255).chain(0..=100);
        let long: Vec<u8> = numbers.flat_map(|number| packet(number, b"row")).collect();
        let steps = mysql.on_server_bytes(&[long.clone(), packet(1, b"\0ok")].concat());
        assert_eq!(forwarded(&steps), long);
        assert!(matches!(steps.last(), Some(Step::Cut(_))));
    }

    #[test]
    fn knows_a_prepared_statement_when_it_is_executed() {
        let rules = Rules::default();
        let mut mysql = connected(&rules);
        let rule = rules.add("update orders".into(), 1, Action::DropRequest);
        mysql.on_client_bytes(&packet(0, b"\x16UPDATE orders SET paid = ?"), &rules);
        mysql.on_server_bytes(&packet(1, b"\0\x07\0\0\0rest"));
        assert_eq!(rule.seen(), 0);
        let steps = mysql.on_client_bytes(&packet(0, b"\x17\x07\0\0\0rest"), &rules);
        assert!(matches!(&*steps, [Step::Cut(_)]), "{steps:?}");
    }

    #[test]
    fn hides_the_offer_of_tls() {
        let greeting =
            |flags| packet(0, &[b"\x0a9.6.0\0idid12345678\0\xff".as_slice(), &[flags, 0xff]].concat());
        assert_eq!(forwarded(&MySql::default().on_server_bytes(&greeting(0xff))), greeting(0xf7));
    }

    #[test]
    fn keeps_out_of_what_is_encrypted() {
        let rules = Rules::default();
        let mut mysql = MySql::default();
        mysql.on_server_bytes(&packet(0, b"\x0a10.11"));
        let mut hello = packet(1, &[0; 32]);
        hello[5] = 0x08;
        let said = [hello, b"\x16\x03".to_vec()].concat();
        assert_eq!(forwarded(&mysql.on_client_bytes(&said, &rules)), said);
        assert_eq!(forwarded(&mysql.on_server_bytes(b"\x16\x03")), b"\x16\x03");
    }
}
