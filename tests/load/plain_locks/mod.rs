//! Plain locks with many waiters or paths.

mod lists;
mod polling;
mod scale;
mod thousands;
