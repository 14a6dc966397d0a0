//! Finds a node's position in the queue of a fair lock, from a directory listing.

use crate::store::zookeeper::nodes::names;

/// A node's position in the queue of a fair lock, judging by a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position<'a> {
    /// No node is ahead, so this one holds the lock.
    First,
    /// The name of the node directly ahead, which the waiter must watch.
    Behind(&'a str),
    /// The node is not in the listing.
    Missing,
}

/// Finds the queue position of the node named `own` by comparing creation zxids instead of sequence
/// numbers. `contenders` has the name and creation zxid of each queue node that still exists.
///
/// Nodes with the same zxid are ordered by sequence number.
pub(crate) fn by_transaction<'a>(contenders: &'a [(String, i64)], own: &str) -> Position<'a> {
    let Some((own, own_czxid)) = contenders.iter().find(|(name, _)| name == own) else {
        return Position::Missing;
    };
    let own_sequence = names::sequence(own).unwrap_or_default();

    // Returns a sort key that is greatest for the node directly ahead of ours. Returns `None` for
    // nodes that are behind ours.
    let distance = |name: &str, czxid: i64| {
        let ahead = names::sequence(name).unwrap_or_default().wrapping_sub(own_sequence);
        let order = (czxid.wrapping_sub(*own_czxid), ahead);
        (order < (0, 0)).then_some(order)
    };

    contenders
        .iter()
        .filter(|(name, _)| name != own)
        .filter_map(|(name, czxid)| distance(name, *czxid).map(|distance| (distance, name)))
        .max_by_key(|(distance, _)| *distance)
        .map_or(Position::First, |(_, name)| Position::Behind(name))
}

/// Returns whether any child is not a queue node, which means that the directory is also used for
/// something else.
pub(crate) fn has_foreign(children: &[String]) -> bool {
    children.iter().any(|child| names::sequence(child).is_none())
}

/// Returns the names of the queue nodes among `children`, sorted by sequence number.
pub(crate) fn in_order(children: &[String]) -> Vec<&str> {
    let mut contenders: Vec<_> =
        children.iter().filter_map(|child| Some((names::sequence(child)?, child.as_str()))).collect();
    // Sequence numbers wrap around, so they cannot be compared directly. Sort them by their
    // wrapping distance from an arbitrary one of them.
    let base = contenders.first().map_or(0, |(sequence, _)| *sequence);
    contenders.sort_by_key(|(sequence, _)| sequence.wrapping_sub(base));
    contenders.into_iter().map(|(_, child)| child).collect()
}

/// Returns whether the sequence numbers determine the queue order, which they do unless the
/// server's counter has overflowed. See [`is_in_order`].
pub(crate) fn names_decide(in_order: &[&str]) -> bool {
    let sequences: Vec<_> = in_order.iter().filter_map(|name| names::sequence(name)).collect();
    sequences.iter().all(|&sequence| is_in_order(sequence))
        && sequences.windows(2).all(|pair| pair[0] != pair[1])
}

/// Returns whether `sequence` can be used for ordering, which is not so once the server's counter
/// has overflowed.
///
/// The server's counter is unreliable from 2,147,483,647 on. It overflows, but
/// `DataTree.createNode` keeps the larger of the old and new values. Every new node then gets
/// 2147483647 again, or -2147483648 if the previous create was still in progress (seen on 3.8.0).
/// Two nodes could both appear to be first, so such nodes are ordered with [`by_transaction`].
///
/// `store/zookeeper/tests/overflow.rs` reproduces this on a real server.
pub(crate) fn is_in_order(sequence: i32) -> bool {
    (0..i32::MAX).contains(&sequence)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "0f0e0d0c-0b0a-0908-0706-050403020100";

    fn name(sequence: i32) -> String {
        named('a', sequence)
    }

    /// Formats the sequence number as the server does, with Java's `%010d`.
    fn named(first: char, sequence: i32) -> String {
        format!("_c_{first}{}-lock-{sequence:010}", &UUID[1..])
    }

    fn names(sequences: &[i32]) -> Vec<String> {
        sequences.iter().map(|&sequence| name(sequence)).collect()
    }

    #[test]
    fn names_determine_the_order_until_the_counter_overflows() {
        for (sequences, decide) in [
            (&[][..], true),
            (&[7, 9], true),
            (&[7, 7], false),
            (&[i32::MAX - 1], true),
            (&[i32::MAX - 1, i32::MAX], false),
            (&[i32::MIN, i32::MAX], false),
        ] {
            let names = names(sequences);
            assert_eq!(names_decide(&in_order(&names)), decide, "{sequences:?}");
        }
    }

    #[test]
    fn transaction_ids_order_the_nodes_of_a_stuck_counter() {
        // These are the numbers from a real server whose counter has overflowed. The third node was
        // created while the second was still being written.
        let list = [
            (named('d', i32::MAX), 10),
            (named('c', i32::MAX), 11),
            (named('b', i32::MIN), 12),
            (named('a', i32::MAX), 13),
        ];
        assert_eq!(by_transaction(&list, &list[0].0), Position::First);
        for i in 1..4 {
            assert_eq!(by_transaction(&list, &list[i].0), Position::Behind(&list[i - 1].0));
        }
    }

    #[test]
    fn contenders_of_one_transaction_come_in_sequence() {
        let list = [(named('b', i32::MAX), 10), (named('a', i32::MIN), 10), (named('c', i32::MIN + 1), 10)];
        assert_eq!(by_transaction(&list, &list[0].0), Position::First);
        assert_eq!(by_transaction(&list, &list[1].0), Position::Behind(&list[0].0));
        assert_eq!(by_transaction(&list, &list[2].0), Position::Behind(&list[1].0));
        assert_eq!(by_transaction(&list, &name(3)), Position::Missing);
    }
}
