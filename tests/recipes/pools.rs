//! The manual shows the pools that the tests of nested locks and of abandoned replies use.

#[test]
fn the_manual_shows_the_tested_pool() {
    let recipe = include_str!("../faults/interrupted/cases/checked_pool.rs").replace("pub(super) ", "");
    assert!(include_str!("../../docs/stores/mysql.md").contains(&recipe));
}

#[test]
fn the_guide_shows_this_pool() {
    let function = include_str!("../nested/inner_locks/read_committed.rs")
        .split("\n\n")
        .find_map(|item| item.strip_prefix("pub(super) "));
    assert!(include_str!("../../docs/guides/nested-locks.md").contains(function.unwrap()));
}
