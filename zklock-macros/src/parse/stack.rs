//! Refuses two attributes of zklock that cannot share a function.
//!
//! The macro sees only the names of the other attributes, so it misses one that the user has renamed. The lock is still
//! outside the transaction then. The first attribute takes the `#[tx]` parameter, so only that attribute can have the
//! transaction, and each later one wraps its expansion.

use syn::{Attribute, Meta};

use super::{args::Macro, injected::Injected};
use crate::errors::Errors;

const TWO_LOCKS: &str = "this function already has a `#[zk_lock]`; to lock several paths, write one attribute with a \
    list, as in `path = [\"/accounts/{from}\", \"/accounts/{to}\"]`";

const LOCK_AND_TRANSACTION: &str = "`#[zk_lock]` and `#[transactional]` cannot share a function, because the lock \
    would not fence the transaction; write one attribute, as in `#[zk_lock(path = \"/orders/{id}\", transactional)]`";

/// Reports stacked attributes that cannot work, and returns whether it did. `below` are the attributes that follow
/// `attribute`. Those of zklock are then removed, so that they cause no further errors.
///
/// A stack of locks acts as nested calls, and stays valid if only the first one is `transactional`.
pub(crate) fn report(
    attribute: Macro,
    below: &mut Vec<Attribute>,
    injected: &Injected,
    errors: &mut Errors,
) -> bool {
    // Without a `#[tx]` parameter, an attribute of this name belongs to another crate.
    let is_transaction = |attr: &Attribute| injected.tx.is_some() && is_named(attr, "transactional");

    let problem = |attr: &Attribute| match attribute {
        Macro::Lock if is_lock(attr) && has_option(attr, "transactional") => Some(TWO_LOCKS),
        Macro::Lock if is_transaction(attr) => Some(LOCK_AND_TRANSACTION),
        Macro::Transactional if is_lock(attr) && has_option(attr, "path") => Some(LOCK_AND_TRANSACTION),
        Macro::Lock | Macro::Transactional => None,
    };
    let Some((stacked, message)) = below.iter().find_map(|attr| Some((attr, problem(attr)?))) else {
        return false;
    };

    errors.at(stacked, message);
    below.retain(|attr| !is_lock(attr) && !is_transaction(attr));
    true
}

fn is_lock(attr: &Attribute) -> bool {
    is_named(attr, "zk_lock") || is_named(attr, "lock")
}

fn is_named(attr: &Attribute, name: &str) -> bool {
    attr.path().segments.last().is_some_and(|last| last.ident == name)
}

fn has_option(attr: &Attribute, name: &str) -> bool {
    let Meta::List(list) = &attr.meta else { return false };
    let tokens: Vec<_> = list.tokens.clone().into_iter().map(|token| token.to_string()).collect();
    tokens.split(|token| token == ",").filter_map(<[_]>::first).any(|option| option == name)
}
