use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::options::LockOptions;

/// What stands in a node, for operators, for the next in line, and to know our own again. Never the arguments of
/// the call: they may be secret. Nor what the server tells without it, as when the node was made: with a hundred
/// bytes more, a busy server saw to a tenth fewer locks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Tag {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) identity: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) function: Option<String>,
    /// For how long it may be held, in milliseconds, from the grant on.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
    /// This attempt and no other: a uuid. A fair contender has it in its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<String>,
}

impl Tag {
    /// How much of a text is kept: the node is read by every waiter behind it.
    const LONGEST: usize = 200;

    pub(super) fn new(identity: &str, options: &LockOptions, attempt: Uuid) -> Self {
        Self {
            identity: Some(shortened(identity)),
            function: Some(shortened(options.function)),
            limit: options.timeout.and_then(|limit| u64::try_from(limit.as_millis()).ok()),
            attempt: (!options.kind.is_fair()).then(|| attempt.to_string()),
        }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        // Texts and numbers only, so that this does not fail; a node without its tag would still work.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Of whatever stands in a node, which may be another program's.
    pub(super) fn read(data: &[u8]) -> Self {
        let mut tag: Self = serde_json::from_slice(data).unwrap_or_default();
        // They go into messages and logs.
        for text in [&mut tag.identity, &mut tag.function].into_iter().flatten() {
            text.retain(|c| !c.is_control());
            *text = shortened(text);
        }
        tag
    }

    pub(super) fn is_of(&self, attempt: Uuid) -> bool {
        self.attempt.as_ref().is_some_and(|written| *written == attempt.to_string())
    }
}

fn shortened(text: &str) -> String {
    let end = (0..=Tag::LONGEST.min(text.len())).rev().find(|&end| text.is_char_boundary(end));
    text[..end.unwrap_or_default()].into()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_tag_is_read_leniently() {
        let options = LockOptions {
            kind: crate::kind::Kind::Unfair,
            timeout: Some(Duration::from_secs(5)),
            wait: None,
            function: "shop::pay",
        };
        let uuid = Uuid::new_v4();
        let tag = Tag::new("shop-1", &options, uuid);
        assert_eq!(Tag::read(&tag.to_bytes()), tag);
        assert!(tag.is_of(uuid) && !tag.is_of(Uuid::new_v4()));
        for other in ["", "10.0.0.1", "{", "[]", "null", "{\"identity\":1}"] {
            assert_eq!(Tag::read(other.as_bytes()), Tag::default(), "{other}");
        }
        assert_eq!(Tag::read(b"{\"identity\":\"a\",\"new\":1}").identity.as_deref(), Some("a"));
    }

    #[test]
    fn what_others_wrote_is_harmless() {
        let tag = Tag::read(br#"{"identity":"a\nERROR b\u001b[2J"}"#);
        assert_eq!(tag.identity.as_deref(), Some("aERROR b[2J"));
        let long = format!(r#"{{"function":"{}"}}"#, "x".repeat(10_000));
        assert_eq!(Tag::read(long.as_bytes()).function.map(|text| text.len()), Some(Tag::LONGEST));
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        let options = LockOptions { kind: crate::kind::Kind::Fair, timeout: None, wait: None, function: "f" };
        let tag = Tag::new(&"\u{20ac}".repeat(1000), &options, Uuid::new_v4());
        assert!(tag.to_bytes().len() < 400);
        assert_eq!(tag.identity.unwrap().len(), 198);
    }
}
