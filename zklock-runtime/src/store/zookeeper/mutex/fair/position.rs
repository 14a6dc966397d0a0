//! Finds a node's position in the queue of a fair lock, from a directory listing.

use crate::store::zookeeper::nodes::names;

/// A node's position in the queue of a fair lock, judging by the node names in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position<'a> {
    /// No node is ahead, so this one holds the lock.
    First,
    /// The name of the node directly ahead, which the waiter must watch.
    Behind(&'a str),
    /// The node is not in the listing.
    Missing,
    /// The names do not determine the order. Use [`by_transaction`] instead.
    Unclear,
}

/// Finds the queue position of the node named `own` among the children of the lock's directory.
///
/// Children that are not queue nodes are ignored. Sequence numbers are compared with wrapping
/// arithmetic, which is correct while the queue is shorter than 2^31.
///
/// The server's counter is unreliable from 2,147,483,647 on. It overflows, but
/// `DataTree.createNode` keeps the larger of the old and new values. Every new node then gets
/// 2147483647 again, or -2147483648 if the previous create was still in progress (seen on 3.8.0).
/// Two nodes could both appear to be first, so an overflowed or duplicate number gives
/// [`Position::Unclear`].
///
/// `store/zookeeper/tests/overflow.rs` reproduces this on a real server.
pub(crate) fn locate<'a>(children: &'a [String], own: &str) -> Position<'a> {
    let Some(own_sequence) = names::sequence(own) else { return Position::Missing };

    let mut listed = false;
    let mut clear = !is_past_the_end(own_sequence);
    let mut before: Option<(i32, &str)> = None;
    for child in children {
        if child == own {
            listed = true;
            continue;
        }

        let Some(sequence) = names::sequence(child) else { continue };
        let ahead = sequence.wrapping_sub(own_sequence);
        if ahead == 0 {
            clear = false;
        }
        if ahead < 0 && before.is_none_or(|(nearest, _)| ahead > nearest) {
            before = Some((ahead, child));
        }
    }

    match (listed, clear, before) {
        (false, ..) => Position::Missing,
        (true, false, _) => Position::Unclear,
        (true, true, Some((_, child))) => Position::Behind(child),
        (true, true, None) => Position::First,
    }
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
/// server's counter has overflowed. See [`locate`].
pub(crate) fn names_decide(in_order: &[&str]) -> bool {
    let sequences: Vec<_> = in_order.iter().filter_map(|name| names::sequence(name)).collect();
    !sequences.iter().any(|&sequence| is_past_the_end(sequence))
        && sequences.windows(2).all(|pair| pair[0] != pair[1])
}

fn is_past_the_end(sequence: i32) -> bool {
    sequence == i32::MAX || sequence < 0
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
    fn a_single_contender_is_first() {
        assert_eq!(locate(&names(&[7]), &name(7)), Position::First);
    }

    #[test]
    fn the_predecessor_does_not_depend_on_the_order_of_the_listing() {
        let (three, five, seven, nine) = (name(3), name(5), name(7), name(9));
        let all = [&three, &five, &seven, &nine];
        // Try every permutation of the four names.
        for a in 0..4 {
            for b in (0..4).filter(|&b| b != a) {
                for c in (0..4).filter(|&c| c != a && c != b) {
                    let d = 6 - a - b - c;
                    let list: Vec<String> = [a, b, c, d].map(|i| all[i].clone()).into();
                    assert_eq!(locate(&list, &three), Position::First);
                    assert_eq!(locate(&list, &five), Position::Behind(&three));
                    assert_eq!(locate(&list, &seven), Position::Behind(&five));
                    assert_eq!(locate(&list, &nine), Position::Behind(&seven));
                }
            }
        }
    }

    #[test]
    fn a_lower_uuid_does_not_go_first() {
        let list = [named('f', 1), named('a', 2)];
        assert_eq!(locate(&list, &list[0]), Position::First);
        assert_eq!(locate(&list, &list[1]), Position::Behind(&list[0]));
    }

    #[test]
    fn sequence_numbers_are_compared_as_numbers() {
        // Text order differs from numeric order: "-000000001" sorts before "-000000002".
        let list = names(&[-2, 2, -1]);
        assert_eq!(locate(&list, &name(2)), Position::Behind(&list[2]));
        assert_eq!(in_order(&list), [&list[0], &list[2], &list[1]]);
    }

    #[test]
    fn numbers_below_the_maximum_determine_the_position() {
        let list = names(&[i32::MAX - 1, i32::MAX, i32::MIN, i32::MIN + 1]);
        assert_eq!(locate(&list, &list[0]), Position::First);
        let list = names(&[i32::MAX - 2, i32::MIN, i32::MAX - 1]);
        assert_eq!(locate(&list, &list[2]), Position::Behind(&list[0]));
    }

    #[test]
    fn numbers_from_the_maximum_on_leave_the_position_unclear() {
        let list = names(&[i32::MAX - 1, i32::MAX, i32::MIN, i32::MIN + 1, -1]);
        for own in &list[1..] {
            assert_eq!(locate(&list, own), Position::Unclear);
        }
    }

    #[test]
    fn a_duplicate_sequence_number_leaves_the_position_unclear() {
        let list = [named('a', 5), named('b', 5), named('c', 6)];
        assert_eq!(locate(&list, &list[0]), Position::Unclear);
        assert_eq!(locate(&list, &list[1]), Position::Unclear);
        assert!(matches!(locate(&list, &list[2]), Position::Behind(_)));
    }

    #[test]
    fn numbers_determine_the_position_again_after_a_full_wrap() {
        let list = names(&[0, -3, 1]);
        assert_eq!(locate(&list, &name(0)), Position::Behind(&list[1]));
        assert_eq!(locate(&list, &name(1)), Position::Behind(&list[0]));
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

    #[test]
    fn foreign_names_are_ignored() {
        let own = name(5);
        let list: Vec<String> = [
            "config",
            "foo-bar",
            "42",
            "0000000001",
            "lock-0000000001",
            "_c_-lock-0000000001",
            "_c_nouuid-lock-0000000001",
            "_c_00000000-0000-0000-0000-000000000000-latch-0000000001",
            "_c_00000000-0000-0000-0000-000000000000-lock-",
            "_c_00000000-0000-0000-0000-000000000000-lock-x",
            "_c_00000000-0000-0000-0000-000000000000-__READ__0000000001",
            "0f0e0d0c0b0a09080706050403020100__lock__0000000001",
            &own,
        ]
        .map(String::from)
        .into();
        assert_eq!(locate(&list, &own), Position::First);
        assert!(has_foreign(&list));
        assert_eq!(in_order(&list), [own.as_str()]);
        assert!(!has_foreign(&names(&[1, 2])));
    }

    #[test]
    fn a_contender_missing_from_the_listing_is_not_first() {
        assert_eq!(locate(&[], &name(1)), Position::Missing);
        assert_eq!(locate(&names(&[0, 2]), &name(1)), Position::Missing);
        // A node with the same sequence number but another UUID is a different contender.
        assert_eq!(locate(&[named('b', 1)], &named('a', 1)), Position::Missing);
        assert_eq!(locate(&names(&[1]), "config"), Position::Missing);
    }
}
