//! Finds the argument that has the transaction of `until_commit = tx`.

use proc_macro2::Ident;
use syn::{Expr, FnArg, Pat, ReceiverKind, Signature, Type};

use super::unmarked;
use crate::{
    errors::Errors,
    parse::{
        args::Args,
        until_commit::{EXPECTED, UntilCommitArg},
    },
    syntax::{is_mutable, ungrouped},
};

/// What `until_commit` or `ignore_transactions` says about the end of the lock.
pub(crate) enum UntilCommit {
    /// `until_commit = tx` names a connection on which zklock can send no statement, such as an `impl Executor`, or
    /// the function has a transaction of its own. Only an enclosing `transactional` call can then keep the lock.
    Enclosing,
    /// `ignore_transactions` releases the lock on return.
    Never,
    /// `until_commit = tx` gives the lock to the transaction `tx`.
    Given(Box<Given>),
}

pub(crate) struct Given {
    /// An argument or a field of one.
    pub(crate) tx: Expr,
    /// The name of that argument.
    pub(crate) argument: Ident,
    pub(crate) passing: Passing,
}

/// How the function receives the argument that leads to the transaction.
pub(crate) enum Passing {
    /// The argument is a shared reference.
    Shared,
    /// The argument is a `&mut` reference that can be declared again under this name.
    Exclusive(Ident),
    /// The argument is `&mut self`.
    ExclusiveSelf,
    /// The argument is a value.
    Owned,
}

pub(super) fn plan(args: &Args, sig: &Signature, errors: &mut Errors) -> Option<UntilCommit> {
    let Some(UntilCommitArg::Given { tx, argument }) = &args.until_commit else {
        return args.ignore_transactions.map(|_| UntilCommit::Never);
    };
    let tx = Expr::clone(tx);
    let argument = argument.clone();
    let passing = sig.inputs.iter().find_map(|input| passing(&argument, input));

    if args.transactional.is_some() {
        if passing.is_some() {
            return Some(UntilCommit::Enclosing);
        }
        errors.at(
            tx,
            "`until_commit = ..` uses the caller's transaction, so the function needs none of its own; remove \
             `transactional` and `#[tx]`",
        );
        return None;
    }

    let Some(passing) = passing else {
        errors.at(tx, format!("this function has no argument `{argument}`; name {EXPECTED}"));
        return None;
    };

    // `once` and `blocking` need the connection itself, so the compiler must report such a type.
    let needs_connection = args.once.is_some() || args.blocking.is_some();
    if !needs_connection && matches!(tx, Expr::Path(_)) && unmarked::is_opaque(&argument, sig) {
        return Some(UntilCommit::Enclosing);
    }
    Some(UntilCommit::Given(Box::new(Given { tx, argument, passing })))
}

/// Returns how `input` is passed, if it is the argument with the transaction.
fn passing(argument: &Ident, input: &FnArg) -> Option<Passing> {
    match input {
        FnArg::Receiver(receiver) => (argument == "self").then_some(match receiver.kind {
            ReceiverKind::Reference(_, _, None) => Passing::Shared,
            ReceiverKind::Reference(..) => Passing::ExclusiveSelf,
            _ => Passing::Owned,
        }),
        FnArg::Typed(param) => {
            let Pat::Ident(pat) = &*param.pat else { return None };
            (pat.ident == *argument).then(|| match ungrouped(&param.ty) {
                Type::Reference(reference) if is_mutable(reference) => Passing::Exclusive(pat.ident.clone()),
                Type::Reference(_) => Passing::Shared,
                _ => Passing::Owned,
            })
        }
    }
}
