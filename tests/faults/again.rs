use crate::support::all_again_with_locks_in_database;

/// Most tests wait for a limit to pass, and need no processor meanwhile.
const THREADS: usize = 6;

#[test]
fn the_same_holds_with_locks_in_the_database() {
    let except = [
        "again::",
        // About the ACLs and the schemes of ZooKeeper.
        "refusals::g13_a_missing_right_or_a_wrong_password_is_named",
    ];
    all_again_with_locks_in_database(THREADS, &except);
}
