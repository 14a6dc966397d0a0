//! Derives the queue of a lock from the names of its directory's children.

use std::collections::HashMap;

use uuid::{Uuid, fmt::Hyphenated};

use crate::{kind::Kind, store::zookeeper::nodes::names::Name};

const READ: &str = "__READ__";
const WRITE: &str = "__WRIT__";

/// One holder or waiter in a directory listing. It has up to two nodes: a lock node, named like a
/// mutex's node, and a marker node, whose name shows the kind of lock. A mutex has only the lock
/// node, and Curator's readers and writers have only the marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) uuid: Uuid,
    pub(crate) kind: Kind,
    /// The sequence number in `name`.
    pub(crate) sequence: i32,
    /// The node that determines the position: the lock node if there is one, and otherwise the
    /// marker.
    pub(crate) name: String,
    pub(crate) marker: Option<String>,
}

impl Entry {
    /// Returns the name of the node that shows which kind of lock was requested. This is the marker
    /// node if there is one.
    pub(crate) fn telling_name(&self) -> &str {
        self.marker.as_ref().unwrap_or(&self.name)
    }
}

/// Returns the holders and waiters that the node names in `children` represent, sorted by sequence
/// number. Overflowed numbers come last.
pub(crate) fn read(children: &[String]) -> Vec<Entry> {
    let mut markers: HashMap<_, _> =
        children.iter().filter_map(|name| read_marker(name)).map(|entry| (entry.uuid, entry)).collect();
    let mut line = Vec::new();
    for name in children {
        let Some(Name { uuid, sequence }) = Name::read(name) else { continue };
        let (kind, marker) =
            markers.remove(&uuid).map_or((Kind::Fair, None), |entry| (entry.kind, entry.marker));
        line.push(Entry { uuid, kind, sequence, name: name.clone(), marker });
    }
    line.extend(markers.into_values());
    line.sort_by_key(|entry| entry.sequence.cast_unsigned());
    line
}

/// Returns the name, without the sequence number, of the marker node that shows a caller's kind of
/// lock. The names are chosen so that Curator's read-write lock treats every kind except a reader
/// as a writer.
pub(crate) fn marker_prefix(uuid: Uuid, kind: Kind) -> String {
    match kind {
        Kind::Read => format!("_c_{uuid}-{READ}"),
        Kind::Permit(permits) => format!("_c_{uuid}-permits{permits}{WRITE}"),
        Kind::Ttl(millis) => format!("_c_{uuid}-ttl{millis}{WRITE}"),
        Kind::Write | Kind::Fair | Kind::Unfair => format!("_c_{uuid}-{WRITE}"),
    }
}

/// Turns the path of a writer's marker node into that of a reader's marker node with the same
/// sequence number. A plain text replacement is safe, because lock paths may not contain `__WRIT__`
/// or `__READ__`.
pub(crate) fn downgraded(marker: &str) -> String {
    marker.replace(WRITE, READ)
}

fn read_marker(name: &str) -> Option<Entry> {
    let (uuid, rest) = name.strip_prefix("_c_")?.split_at_checked(Hyphenated::LENGTH)?;
    let rest = rest.strip_prefix('-')?;
    let (kind, sequence) = if let Some(sequence) = rest.strip_prefix(READ) {
        (Kind::Read, sequence)
    } else {
        let (label, sequence) = rest.split_once(WRITE)?;
        let number = |word| label.strip_prefix(word)?.parse().ok();
        let kind = number("permits").map(Kind::Permit).or_else(|| number("ttl").map(Kind::Ttl));
        // A later release may add kinds of lock that we do not know. Treat those as writers, which
        // share the lock with no other caller.
        (kind.unwrap_or(Kind::Write), sequence)
    };

    let uuid = Uuid::try_parse(uuid).ok()?;
    let sequence = sequence.parse().ok()?;
    Some(Entry { uuid, kind, sequence, name: name.into(), marker: Some(name.into()) })
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn kinds() -> impl Strategy<Value = Kind> {
        prop_oneof![
            Just(Kind::Fair),
            Just(Kind::Read),
            Just(Kind::Write),
            any::<u32>().prop_map(Kind::Permit),
            any::<u32>().prop_map(Kind::Ttl),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn a_queue_round_trips_through_its_node_names(
            contenders in vec((kinds(), any::<bool>()), 0..12),
            mut children in vec("(_c_)?\\PC{0,45}(-__READ__|__WRIT__|-lock-)?[0-9]{0,11}", 0..4),
        ) {
            for (number, &(kind, has_lock_node)) in (0_u8..).zip(&contenders) {
                let (uuid, sequence) = (Uuid::from_u128(number.into()), 2 * i32::from(number));
                if has_lock_node || kind == Kind::Fair {
                    children.push(Name { uuid, sequence }.to_string());
                }
                if kind != Kind::Fair {
                    children.push(format!("{}{:010}", marker_prefix(uuid, kind), sequence + 1));
                }
            }
            children.reverse();
            prop_assert!(read(&children).iter().map(|entry| entry.kind).eq(contenders.iter().map(|made| made.0)));
        }
    }

    #[test]
    fn an_unknown_label_is_a_writer() {
        assert_eq!(read(&[format!("_c_{}-new7__WRIT__0000000001", Uuid::nil())])[0].kind, Kind::Write);
    }
}
