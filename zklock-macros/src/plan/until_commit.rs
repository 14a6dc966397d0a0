//! Finds the argument that has the transaction of `until_commit = tx`.

use proc_macro2::Ident;
use syn::{Expr, FnArg, Pat, ReceiverKind, Signature, Type};

use crate::{
    errors::Errors,
    parse::until_commit::{EXPECTED, UntilCommitArg},
    syntax::{is_mutable, ungrouped},
};

/// The value of `until_commit`. Without the option, zklock guesses from the types of the arguments.
pub(crate) enum UntilCommit {
    /// The bare option keeps the lock until the enclosing `transactional` calls end.
    Enclosing,
    /// `until_commit = false` releases the lock on return.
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

pub(super) fn plan(option: &UntilCommitArg, sig: &Signature, errors: &mut Errors) -> Option<UntilCommit> {
    let (tx, argument) = match option {
        UntilCommitArg::Enclosing => return Some(UntilCommit::Enclosing),
        UntilCommitArg::Never(_) => return Some(UntilCommit::Never),
        UntilCommitArg::Given { tx, argument } => (Expr::clone(tx), argument.clone()),
    };
    let Some(passing) = sig.inputs.iter().find_map(|input| passing(&argument, input)) else {
        errors.at(tx, format!("this function has no argument `{argument}`; name {EXPECTED}"));
        return None;
    };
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
