use crate::support::all_again_with_locks_in_database;

/// More threads than cores, because most tests sit idle while they wait for a time limit.
const THREADS: usize = 6;

#[test]
fn the_same_holds_with_locks_in_the_database() {
    let except = [
        "again::",
        // This test is about ZooKeeper's ACLs and authentication schemes.
        "refusals::g13_a_missing_right_or_a_wrong_password_is_named",
    ];
    all_again_with_locks_in_database(THREADS, &except);
}
