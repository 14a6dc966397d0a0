//! Finds a contender's position from a listing.

use std::{cell::RefCell, collections::HashMap};

use uuid::Uuid;

use super::{
    locate::locate,
    server::{Name, Nodes},
    setup::Mutation,
};
use crate::store::zookeeper::{
    mutex::fair::position::{self, Position},
    nodes::names,
};

/// A [`Position`], expressed with the model's names.
#[derive(Clone, Copy, Debug)]
pub(super) enum Decision {
    First,
    Behind { before: Name, next: bool },
    Missing,
    Unclear,
}

thread_local! {
    /// Caches decisions, because the same few listings recur and formatting their names is slow.
    static DECIDED: RefCell<HashMap<(Nodes, Name, bool), Decision>> = RefCell::default();
}

/// Returns the position that a correct client, or the given mutation, derives from a listing.
pub(super) fn decide(mutation: Option<Mutation>, nodes: &Nodes, own: Name, by_transaction: bool) -> Decision {
    match mutation {
        Some(Mutation::SequencesAsText) => {
            return in_order_of(nodes, own, |name| format!("{:010}", name.sequence));
        }
        Some(Mutation::NamesAtTheEnd) => {
            return in_order_of(nodes, own, |name| name.sequence.wrapping_sub(i32::MAX - 1));
        }
        _ => {}
    }
    let key = (*nodes, own, by_transaction);
    if let Some(decision) = DECIDED.with_borrow(|decided| decided.get(&key).copied()) {
        return decision;
    }
    let names: Vec<Name> = nodes.iter().map(|node| node.name).collect();
    let texts: Vec<String> = names.iter().map(|&name| text(name)).collect();
    let stats: Vec<(String, i64)> =
        texts.iter().cloned().zip(nodes.iter().map(|node| i64::from(node.czxid))).collect();
    let place = |own: &str| {
        if by_transaction { Some(position::by_transaction(&stats, own)) } else { locate(&texts, own) }
    };
    let decision = match place(&text(own)) {
        Some(Position::First) => Decision::First,
        Some(Position::Missing) => Decision::Missing,
        None => Decision::Unclear,
        Some(Position::Behind(before)) => {
            let index =
                texts.iter().position(|text| text == before).expect("who is before us is in the list");
            Decision::Behind { before: names[index], next: place(before) == Some(Position::First) }
        }
    };
    DECIDED.with_borrow_mut(|decided| decided.insert(key, decision));
    decision
}

/// Returns the name that the node would have on a real server.
fn text(name: Name) -> String {
    let uuid = Uuid::from_u128(u128::from(name.who) << 8 | u128::from(name.attempt));
    format!("{}{:010}", names::prefix(uuid), name.sequence)
}

/// Returns the position that a faulty implementation finds by sorting with `key`.
fn in_order_of<K: Ord>(nodes: &Nodes, own: Name, key: impl Fn(Name) -> K) -> Decision {
    if !nodes.iter().any(|node| node.name == own) {
        return Decision::Missing;
    }
    let before =
        nodes.iter().map(|node| node.name).filter(|&name| key(name) < key(own)).max_by_key(|&name| key(name));
    before.map_or(Decision::First, |before| Decision::Behind { before, next: false })
}
