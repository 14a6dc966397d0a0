//! A deeply re-entered lock skips its outer levels, and still ends with each of them.

use super::*;

const DEPTH: usize = 20;

/// Returns a granted lock, followed by the holds that re-enter it. The innermost one has been checked once.
fn levels() -> Vec<Arc<Hold>> {
    let reenter = |outer: &Arc<Hold>| Some(Hold::nested(outer, options()));
    let levels: Vec<_> = std::iter::successors(Some(hold("/tree").0), reenter).take(DEPTH + 1).collect();
    assert_eq!(levels[DEPTH].status(), Ok(()));
    levels
}

#[test]
fn the_check_of_a_deep_level_reads_only_the_two_outermost_levels() {
    let levels = levels();

    // Only a check that still reads the skipped levels can see these unannounced ends.
    for skipped in &levels[2..DEPTH] {
        assert!(skipped.life.update(|life| life.end(LostReason::Overrun)));
    }

    assert_eq!(levels[DEPTH].status(), Ok(()));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(levels[DEPTH].poll_ended(&mut None, &mut context).is_pending());
}

#[test]
fn g01_a_deep_level_ends_with_any_outer_level() {
    type End = fn(&Arc<Hold>);

    let ends: [(End, LostReason); 3] = [
        (|hold| hold.release(), LostReason::Released),
        (|hold| assert!(hold.end(LostReason::NodeGone)), LostReason::NodeGone),
        (|hold| hold.extend(Duration::ZERO).unwrap(), LostReason::Overrun),
    ];

    for (end, reason) in ends {
        for outer in 0..=DEPTH {
            let levels = levels();
            end(&levels[outer]);

            for (level, hold) in levels.iter().enumerate().rev() {
                let expected = if level < outer { Ok(()) } else { Err(reason) };
                assert_eq!(hold.status(), expected, "level {level} after the end of level {outer}");
            }
        }
    }
}

#[test]
fn g01_a_deep_reader_ends_with_an_outer_writer_after_a_downgrade() {
    let of_kind = |kind| LockOptions { kind, ..options() };
    let granted = hold_of(Lease::unlimited(), "/tree", of_kind(Kind::Write)).0;
    let kinds = [Kind::Read, Kind::Read, Kind::Write, Kind::Read, Kind::Read];
    let reader = kinds.into_iter().fold(granted.clone(), |outer, kind| Hold::nested(&outer, of_kind(kind)));
    assert_eq!(reader.status(), Ok(()));

    granted.kind.store(Kind::Read.pack(), Ordering::SeqCst);
    assert_eq!(reader.status(), Err(LostReason::Released));
}
