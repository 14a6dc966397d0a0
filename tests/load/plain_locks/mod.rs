//! Plain locks with many waiters or paths.

mod herd;
mod lists;
mod polling;
mod scale;
mod thousands;
