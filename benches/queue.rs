//! Whose turn it is in the queue of a fair lock, decided from what the server has said.
#![allow(missing_docs)]
#![allow(dead_code, unused_imports, reason = "only a part of the modules is measured")]

use std::iter;

use divan::Bencher;
use uuid::Uuid;

use self::order::{Before, Order, Waits};

// No part of what the crate offers, and none of it speaks with a server.
#[path = "../zklock-runtime/src/store/zookeeper/nodes/names.rs"]
mod names;
#[path = "../zklock-runtime/src/store/zookeeper/mutex/fair/order.rs"]
mod order;
#[path = "../zklock-runtime/src/store/zookeeper/mutex/fair/position.rs"]
mod position;

fn main() {
    divan::main();
}

/// By the name of its node.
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

/// The holder gives it to the first of so many waiters of this process, and another one comes.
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

/// A listing of so many contenders of other processes, and ours behind them.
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
