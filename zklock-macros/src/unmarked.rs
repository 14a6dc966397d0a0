//! Connections and transactions among the parameters that carry no `#[tx]`.

use syn::{
    FnArg, GenericArgument, Pat, PatType, PathArguments, Signature, Type, TypeParamBound, WherePredicate,
    parse_quote, spanned::Spanned,
};

use crate::{
    args::Args,
    errors::{Errors, Warning},
    injected::{is_mutable, ungrouped},
};

/// What sqlx calls them.
const CONNECTIONS: [&str; 7] = [
    "PgConnection",
    "MySqlConnection",
    "SqliteConnection",
    "Transaction",
    "PgTransaction",
    "MySqlTransaction",
    "SqliteTransaction",
];

/// The traits of sqlx that stand for a connection or a pool.
const EXECUTORS: [&str; 5] = ["Acquire", "Executor", "PgExecutor", "MySqlExecutor", "SqliteExecutor"];

/// Reports a forgotten `#[tx]`, and puts it there, so that no more is said about the function and its callers.
pub(crate) fn mark_forgotten(sig: &mut Signature, args: &Args, errors: &mut Errors) {
    let is_marked = |input: &FnArg| match input {
        FnArg::Typed(param) => param.attrs.iter().any(|attr| attr.path().is_ident("tx")),
        FnArg::Receiver(_) => false,
    };
    let Some(transactional) = &args.transactional else { return };
    if sig.inputs.iter().any(is_marked) {
        return;
    }
    let forgotten = sig.inputs.iter_mut().find_map(|input| match input {
        FnArg::Typed(param) => {
            let name = name(param)?;
            let is_joined = transactional.joins(&name);
            let is_one = is_connection(&param.ty) || (name == "tx" && lent(&param.ty).is_some());
            (!is_joined && is_one).then_some((name, param))
        }
        FnArg::Receiver(_) => None,
    });
    if let Some((name, param)) = forgotten {
        let message = format!(
            "mark the parameter that the transaction goes to: `#[tx] {name}: ..`; callers do not pass it"
        );
        errors.at(&param, message);
        param.attrs.push(parse_quote!(#[tx]));
    }
}

/// What to say of a function that is handed a connection, and does not join its transaction. For one that we began the
/// lock is kept; nothing is known of others, which are committed later.
pub(crate) fn warnings(sig: &Signature, is_joined: impl Fn(&str) -> bool) -> impl Iterator<Item = Warning> {
    sig.inputs.iter().filter_map(move |input| {
        let FnArg::Typed(param) = input else { return None };
        let name = name(param).filter(|name| !is_joined(name))?;
        let (span, advice) = if let Some(connection) = lent(&param.ty).filter(|ty| is_connection(ty)) {
            (connection.span(), "that `#[zk_lock]` did not begin may be committed after the lock is free: write")
        } else if hides_connection(&param.ty, sig) {
            (param.ty.span(), "may be committed after the lock is free: make its type a `&mut` of the connection, write")
        } else {
            return None;
        };
        let message = format!(
            "a transaction on `{name}` {advice} `transactional(pool = {name})`, and give the body one more parameter of that \
             type, `#[tx] tx`, to work with; if there is no such transaction, write `#[allow(deprecated)]` above the function"
        );
        Some(Warning { name: "lock_may_be_free_before_the_commit", span, message })
    })
}

/// `Option<&mut PgConnection>`, `impl Acquire`, and a type parameter with such a bound. No lock is kept for these.
fn hides_connection(ty: &Type, sig: &Signature) -> bool {
    let path = match ungrouped(ty) {
        Type::ImplTrait(opaque) => return opaque.bounds.iter().any(is_executor),
        Type::Path(path) => &path.path,
        _ => return false,
    };
    if let Some(last) = path.segments.last().filter(|last| last.ident == "Option")
        && let PathArguments::AngleBracketed(of) = &last.arguments
        && let Some(GenericArgument::Type(inner)) = of.args.first()
    {
        return lent(inner).is_some_and(is_connection) || hides_connection(inner, sig);
    }
    let declared = sig.generics.type_params().filter(|param| path.is_ident(&param.ident));
    let clauses = sig.generics.where_clause.iter().flat_map(|clause| &clause.predicates);
    let added = clauses.filter_map(|predicate| match predicate {
        WherePredicate::Type(of) if ungrouped(&of.bounded_ty) == ungrouped(ty) => Some(&of.bounds),
        _ => None,
    });
    declared.map(|param| &param.bounds).chain(added).flatten().any(is_executor)
}

fn is_executor(bound: &TypeParamBound) -> bool {
    let TypeParamBound::Trait(bound) = bound else { return false };
    bound.path.segments.last().is_some_and(|last| EXECUTORS.iter().any(|name| last.ident == name))
}

fn name(param: &PatType) -> Option<String> {
    match &*param.pat {
        Pat::Ident(pat) => Some(pat.ident.to_string()),
        _ => None,
    }
}

/// What a `&mut` refers to.
fn lent(ty: &Type) -> Option<&Type> {
    match ungrouped(ty) {
        Type::Reference(reference) if is_mutable(reference) => Some(&reference.elem),
        _ => None,
    }
}

fn is_connection(ty: &Type) -> bool {
    match ungrouped(ty) {
        Type::Reference(reference) => is_connection(&reference.elem),
        ty => last_segment(ty).is_some_and(|name| CONNECTIONS.contains(&&*name)),
    }
}

fn last_segment(ty: &Type) -> Option<String> {
    match ungrouped(ty) {
        Type::Path(path) => path.path.segments.last().map(|last| last.ident.to_string()),
        _ => None,
    }
}
