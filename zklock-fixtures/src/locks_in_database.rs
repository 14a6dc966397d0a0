//! Lets a test run a second time, with its locks stored in the database of its transactions.

use std::{cell::Cell, thread};

thread_local! {
    static IS_SELECTED: Cell<bool> = const { Cell::new(false) };
}

/// Defines the module `locks_in_database`, with a twin of each listed test. In the twin,
/// [`are_locks_in_database`] returns `true`. The body of the test is compiled only once.
#[macro_export]
macro_rules! also_with_locks_in_database {
    ($($test:ident)+) => {
        mod locks_in_database {
            $(#[test]
            fn $test() -> $crate::Outcome {
                let _selected = $crate::LocksInDatabase::select();
                super::$test()
            })+
        }
    };
}

/// Returns whether the current test should store its locks in the database of its transactions.
///
/// # Panics
///
/// Panics on a worker thread of a runtime, because only the test's own thread has the answer.
pub fn are_locks_in_database() -> bool {
    let is_worker = thread::current().name().is_some_and(|name| name.starts_with("tokio-"));
    assert!(!is_worker, "call `are_locks_in_database` before spawning the task");
    IS_SELECTED.get()
}

/// Makes [`are_locks_in_database`] return `true` on this thread until the value is dropped.
#[derive(Debug)]
pub struct LocksInDatabase(());

impl LocksInDatabase {
    /// Selects the database for the current thread.
    pub fn select() -> Self {
        IS_SELECTED.set(true);
        Self(())
    }
}

impl Drop for LocksInDatabase {
    fn drop(&mut self) {
        IS_SELECTED.set(false);
    }
}
