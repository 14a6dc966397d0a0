//! Finds one contender's position from the names in a listing.
//!
//! The real code finds the positions of all of a session's waiters at once, in `Order`, which
//! [`queue`](super::queue) explores.

use crate::store::zookeeper::{
    mutex::fair::position::{Position, is_in_order},
    nodes::names,
};

/// Finds the queue position of the node named `own` among the children of the lock's directory.
/// Returns `None` if its number has overflowed or is a duplicate.
///
/// Children that are not queue nodes are ignored. Sequence numbers are compared with wrapping
/// arithmetic, which is correct while the queue is shorter than 2^31.
pub(super) fn locate<'a>(children: &'a [String], own: &str) -> Option<Position<'a>> {
    let Some(own_sequence) = names::sequence(own) else { return Some(Position::Missing) };

    let mut listed = false;
    let mut clear = is_in_order(own_sequence);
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
        (false, ..) => Some(Position::Missing),
        (true, false, _) => None,
        (true, true, Some((_, child))) => Some(Position::Behind(child)),
        (true, true, None) => Some(Position::First),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::zookeeper::mutex::fair::position::{has_foreign, in_order};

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
    fn a_single_contender_is_first() {
        assert_eq!(locate(&names(&[7]), &name(7)), Some(Position::First));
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
                    assert_eq!(locate(&list, &three), Some(Position::First));
                    assert_eq!(locate(&list, &five), Some(Position::Behind(&three)));
                    assert_eq!(locate(&list, &seven), Some(Position::Behind(&five)));
                    assert_eq!(locate(&list, &nine), Some(Position::Behind(&seven)));
                }
            }
        }
    }

    #[test]
    fn a_lower_uuid_does_not_go_first() {
        let list = [named('f', 1), named('a', 2)];
        assert_eq!(locate(&list, &list[0]), Some(Position::First));
        assert_eq!(locate(&list, &list[1]), Some(Position::Behind(&list[0])));
    }

    #[test]
    fn sequence_numbers_are_compared_as_numbers() {
        // Text order differs from numeric order: "-000000001" sorts before "-000000002".
        let list = names(&[-2, 2, -1]);
        assert_eq!(locate(&list, &name(2)), Some(Position::Behind(&list[2])));
        assert_eq!(in_order(&list), [&list[0], &list[2], &list[1]]);
    }

    #[test]
    fn numbers_below_the_maximum_determine_the_position() {
        let list = names(&[i32::MAX - 1, i32::MAX, i32::MIN, i32::MIN + 1]);
        assert_eq!(locate(&list, &list[0]), Some(Position::First));
        let list = names(&[i32::MAX - 2, i32::MIN, i32::MAX - 1]);
        assert_eq!(locate(&list, &list[2]), Some(Position::Behind(&list[0])));
    }

    #[test]
    fn numbers_from_the_maximum_on_leave_the_position_unclear() {
        let list = names(&[i32::MAX - 1, i32::MAX, i32::MIN, i32::MIN + 1, -1]);
        for own in &list[1..] {
            assert_eq!(locate(&list, own), None);
        }
    }

    #[test]
    fn a_duplicate_sequence_number_leaves_the_position_unclear() {
        let list = [named('a', 5), named('b', 5), named('c', 6)];
        assert_eq!(locate(&list, &list[0]), None);
        assert_eq!(locate(&list, &list[1]), None);
        assert!(matches!(locate(&list, &list[2]), Some(Position::Behind(_))));
    }

    #[test]
    fn numbers_determine_the_position_again_after_a_full_wrap() {
        let list = names(&[0, -3, 1]);
        assert_eq!(locate(&list, &name(0)), Some(Position::Behind(&list[1])));
        assert_eq!(locate(&list, &name(1)), Some(Position::Behind(&list[0])));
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
        assert_eq!(locate(&list, &own), Some(Position::First));
        assert!(has_foreign(&list));
        assert_eq!(in_order(&list), [own.as_str()]);
        assert!(!has_foreign(&names(&[1, 2])));
    }

    #[test]
    fn a_contender_missing_from_the_listing_is_not_first() {
        assert_eq!(locate(&[], &name(1)), Some(Position::Missing));
        assert_eq!(locate(&names(&[0, 2]), &name(1)), Some(Position::Missing));
        // A node with the same sequence number but another UUID is a different contender.
        assert_eq!(locate(&[named('b', 1)], &named('a', 1)), Some(Position::Missing));
        assert_eq!(locate(&names(&[1]), "config"), Some(Position::Missing));
    }
}
