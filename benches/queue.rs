//! Measures how the ZooKeeper store picks the next holder of a fair lock from the server's replies.
#![allow(missing_docs)]
#![allow(dead_code, unused_imports, reason = "only a part of the modules is measured")]

use std::iter;

use divan::Bencher;
use uuid::Uuid;

use self::order::{Before, Order, Waits};

// These modules are private to the runtime, so the benchmark compiles its own copy. They do no I/O.
#[path = "../zklock-runtime/src/store/zookeeper/nodes/names.rs"]
pub(crate) mod names;
#[path = "../zklock-runtime/src/store/zookeeper/mutex/fair/order.rs"]
mod order;
#[path = "../zklock-runtime/src/store/zookeeper/mutex/fair/position.rs"]
mod position;

/// The path under which `order` and `position` import `names` in the runtime.
mod store {
    pub(crate) mod zookeeper {
        pub(crate) mod nodes {
            pub(crate) use crate::names;
        }
    }
}

fn main() {
    divan::main();
}

/// A waiter that is identified by the name of its ZooKeeper node.
struct Waiter(String);

impl Waits for Waiter {
    fn is_named(&self, name: &str) -> bool {
        self.0 == name
    }

    fn notify(&mut self) {}
}

fn name(sequence: i32) -> String {
    format!("{}{sequence:010}", names::prefix(Uuid::from_u128(42)))
}

/// Hands the lock to the first of `waiters` waiters in this process, while a new waiter joins.
#[divan::bench(args = [1, 100, 10_000], sample_size = 100, sample_count = 500)]
fn next_of_ours(bencher: Bencher<'_, '_>, waiters: i32) {
    let mut order = Order::default();
    order.enter(0, true, Waiter(name(0)));
    let mut holder = order.next().map(|(sequence, _)| sequence).expect("it is alone");
    for sequence in 1..waiters {
        order.enter(sequence, false, Waiter(name(sequence)));
    }
    let mut names = (waiters..).map(|sequence| (sequence, name(sequence)));
    bencher.with_inputs(|| names.next().expect("there is no end to them")).bench_local_values(
        |(sequence, name)| {
            order.enter(sequence, false, Waiter(name));
            order.leave(holder, true);
            holder = order.next().map(|(sequence, _)| sequence).expect("it is next");
        },
    );
}

/// Finds this process's position in a listing where `others` contenders of other processes come first.
#[divan::bench(args = [1, 100, 10_000])]
fn place_behind_others(bencher: Bencher<'_, '_>, others: i32) {
    let own = name(others);
    let children: Vec<String> = (0..others).map(name).chain(iter::once(own.clone())).collect();
    let mut order = Order::default();
    order.enter(others, false, Waiter(own));
    bencher.bench_local(|| {
        let number = order.start_listing();
        order.finish_listing(number, false, &children);
        assert!(matches!(order.before(others), Some(Before::Theirs(_))));
    });
}
