//! Diagnoses parameters that look like connections or transactions but have no `#[tx]`.

pub(crate) mod blocking;

use proc_macro2::Span;
use quote::ToTokens;
use syn::{
    FnArg, GenericArgument, Pat, PatType, PathArguments, Signature, Type, TypeParamBound, WherePredicate,
    parse_quote, spanned::Spanned,
};

use crate::{
    errors::{Errors, Warning},
    parse::{
        args::Args,
        sea_orm::{ORM_TRAITS, ORM_TX},
    },
    syntax::{is_mutable, is_named, last_segment, mentions, ungrouped},
};

/// The names of sqlx's connection and transaction types.
const CONNECTIONS: [&str; 7] = [
    "PgConnection",
    "MySqlConnection",
    "SqliteConnection",
    "Transaction",
    "PgTransaction",
    "MySqlTransaction",
    "SqliteTransaction",
];

/// The sqlx traits that accept either a connection or a pool.
const EXECUTORS: [&str; 5] = ["Acquire", "Executor", "PgExecutor", "MySqlExecutor", "SqliteExecutor"];

/// Whether SeaORM's types are diagnosed. A program without the feature `sea-orm` cannot follow the
/// advice, and a new warning would break its build under `-D warnings`.
const CHECKS_ORM: bool = cfg!(any(test, feature = "sea-orm"));

/// The name under which the compiler shows the warnings of this module.
const EARLY_RELEASE: &str = "lock_may_be_free_before_the_commit";

/// Reports a `transactional` function whose connection parameter lacks `#[tx]`.
///
/// The missing attribute is then added to `sig`, which prevents follow-up errors in the function
/// and its callers.
pub(crate) fn report_missing_tx(sig: &mut Signature, args: &Args, errors: &mut Errors) {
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
            let is_candidate = is_connection(&param.ty)
                || mutable_referent(&param.ty)
                    .is_some_and(|ty| name == "tx" || (CHECKS_ORM && is_named(ty, ORM_TX)));
            (!is_joined && is_candidate).then_some((name, param))
        }
        FnArg::Receiver(_) => None,
    });

    if let Some((name, param)) = forgotten {
        let message = format!(
            "no parameter is marked to receive the transaction; write `#[tx] {name}: ..` \
             (callers do not pass it)"
        );
        errors.at(&param, message);
        param.attrs.push(parse_quote!(#[tx]));
    }
}

/// Returns a warning for each connection parameter whose transaction the function does not join.
///
/// If `#[zk_lock]` began that transaction, the runtime keeps the lock until the transaction ends.
/// The runtime cannot track any other transaction, so the caller may commit it after the lock is
/// released.
pub(crate) fn warnings(sig: &Signature, is_joined: impl Fn(&str) -> bool) -> impl Iterator<Item = Warning> {
    sig.inputs.iter().filter_map(move |input| {
        let FnArg::Typed(param) = input else { return None };
        let name = name(param).filter(|name| !is_joined(name))?;
        let option = format!("write `until_commit = {name}`");
        let advice = advice(&param.ty, &option, sig);
        let is_deniable = advice.is_some();
        let (span, advice) = advice.or_else(|| advice_for_other_library(&param.ty, &option, sig))?;
        let message = format!(
            "a transaction on `{name}` that `#[zk_lock]` did not begin may commit after the lock is released; \
             {advice}. If callers never pass such a transaction, add `#[allow(deprecated)]` to the function"
        );
        Some(Warning { name: EARLY_RELEASE, span, message, is_deniable })
    })
}

/// Returns how to keep the lock until the commit, if `ty` can have a transaction of sqlx or SeaORM.
fn advice(ty: &Type, option: &str, sig: &Signature) -> Option<(Span, String)> {
    if let Some(connection) = mutable_referent(ty).filter(|ty| is_connection(ty)) {
        return Some((
            connection.span(),
            format!("{option}, which needs a feature of zklock unless you use sqlx 0.9"),
        ));
    }

    let advice = if CHECKS_ORM && hides_orm_connection(ty, sig) {
        format!(
            "on PostgreSQL, take a `&DatabaseTransaction` and {option}. Otherwise take a `&SeaOrmTx`, which keeps \
             the lock until the calling `transactional` function commits"
        )
    } else if hides_connection(ty, sig) {
        format!("change the parameter to a `&mut` connection, and {option}")
    } else {
        return None;
    };

    Some((ty.span(), advice))
}

/// Does the same as [`advice`] for diesel-async and tokio-postgres.
fn advice_for_other_library(ty: &Type, option: &str, sig: &Signature) -> Option<(Span, String)> {
    let referent = if let Type::Reference(reference) = ungrouped(ty) { &reference.elem } else { ty };
    // The lifetime tells the transaction of a database library from an application's own `Transaction`.
    let is_transaction = is_named(referent, "Transaction") && mentions(referent.to_token_stream(), "'");

    let advice = if is_named(referent, "AsyncPgConnection") || has_bound(referent, sig, &["AsyncConnection"])
    {
        format!(
            "take a `&mut AsyncPgConnection`, enable zklock's feature `diesel-async-0_9` or `diesel-async-0_10`, and {option}"
        )
    } else if is_named(referent, "AsyncMysqlConnection") {
        "`until_commit` supports diesel-async only on PostgreSQL, so lock the function that commits"
            .to_owned()
    } else if (is_transaction && referent != ty) || has_bound(referent, sig, &["GenericClient"]) {
        format!(
            "take a `&Transaction`, enable zklock's feature `tokio-postgres-0_7` or `deadpool-postgres-0_15`, and \
             {option}"
        )
    } else {
        return None;
    };

    Some((ty.span(), advice))
}

/// Returns `true` if `ty` can carry a connection indirectly: `Option<&mut PgConnection>`, `impl
/// Acquire`, or a type parameter with such a bound.
fn hides_connection(ty: &Type, sig: &Signature) -> bool {
    if let Some(inner) = optional(ty) {
        return mutable_referent(inner).is_some_and(is_connection) || hides_connection(inner, sig);
    }
    has_bound(ty, sig, &EXECUTORS)
}

/// Returns `true` if `ty` can carry a transaction that SeaORM began: `&DatabaseTransaction`, a
/// `DatabaseExecutor`, an `impl IntoDatabaseExecutor`, or a reference to a type with a bound such as
/// `ConnectionTrait`. The runtime cannot see when such a transaction ends.
fn hides_orm_connection(ty: &Type, sig: &Signature) -> bool {
    if let Some(inner) = optional(ty) {
        return hides_orm_connection(inner, sig);
    }
    let Type::Reference(reference) = ungrouped(ty) else {
        return is_named(ty, "DatabaseExecutor") || has_bound(ty, sig, &["IntoDatabaseExecutor"]);
    };
    is_named(&reference.elem, "DatabaseTransaction")
        || is_named(&reference.elem, "DatabaseExecutor")
        || has_bound(&reference.elem, sig, &ORM_TRAITS)
}

/// Returns `T` if `ty` is `Option<T>`.
fn optional(ty: &Type) -> Option<&Type> {
    if let Type::Path(path) = ungrouped(ty)
        && let Some(last) = path.path.segments.last().filter(|last| last.ident == "Option")
        && let PathArguments::AngleBracketed(of) = &last.arguments
        && let Some(GenericArgument::Type(inner)) = of.args.first()
    {
        return Some(inner);
    }
    None
}

/// Returns `true` if `ty` is an `impl Trait` or a type parameter with one of `traits` as a bound.
fn has_bound(ty: &Type, sig: &Signature, traits: &[&str]) -> bool {
    let is_listed = |bound: &TypeParamBound| {
        let TypeParamBound::Trait(bound) = bound else { return false };
        bound.path.segments.last().is_some_and(|last| traits.iter().any(|name| last.ident == name))
    };

    let path = match ungrouped(ty) {
        Type::ImplTrait(opaque) => return opaque.bounds.iter().any(is_listed),
        Type::Paren(inner) => return has_bound(&inner.elem, sig, traits),
        Type::Path(path) => &path.path,
        _ => return false,
    };

    let declared = sig.generics.type_params().filter(|param| path.is_ident(&param.ident));
    let clauses = sig.generics.where_clause.iter().flat_map(|clause| &clause.predicates);
    let added = clauses.filter_map(|predicate| match predicate {
        WherePredicate::Type(of) if ungrouped(&of.bounded_ty) == ungrouped(ty) => Some(&of.bounds),
        _ => None,
    });

    declared.map(|param| &param.bounds).chain(added).flatten().any(is_listed)
}

fn name(param: &PatType) -> Option<String> {
    match &*param.pat {
        Pat::Ident(pat) => Some(pat.ident.to_string()),
        _ => None,
    }
}

/// Returns `T` if `ty` is `&mut T`.
fn mutable_referent(ty: &Type) -> Option<&Type> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_names_the_feature_of_another_library() {
        let message = |sig: Signature| warnings(&sig, |_| false).map(|each| each.message).collect::<String>();
        assert!(message(parse_quote!(fn f(conn: &mut AsyncPgConnection))).contains("diesel-async-0_10"));
        assert!(message(parse_quote!(fn f<C: AsyncConnection>(conn: &mut C))).contains("diesel-async-0_10"));
        assert!(message(parse_quote!(fn f(conn: &mut AsyncMysqlConnection))).contains("only on PostgreSQL"));
        assert!(message(parse_quote!(fn f(tx: &Transaction<'_>))).contains("tokio-postgres-0_7"));
        assert!(message(parse_quote!(fn f(tx: &impl GenericClient))).contains("until_commit = tx"));
        assert_eq!(message(parse_quote!(fn f(payment: &Transaction, pool: &Pool<AsyncPgConnection>))), "");
    }

    #[test]
    fn a_new_warning_does_not_break_a_program_that_denies_warnings() {
        let is_deniable = |sig: Signature| warnings(&sig, |_| false).any(|each| each.is_deniable);
        assert!(!is_deniable(parse_quote!(fn f(conn: &mut AsyncPgConnection, tx: &Transaction<'_>))));
        assert!(is_deniable(parse_quote!(fn f(conn: &mut PgConnection))));
    }

    #[test]
    fn a_sea_orm_connection_is_reported_if_it_can_be_a_transaction_of_sea_orm() {
        let count = |sig: Signature| warnings(&sig, |_| false).count();
        assert_eq!(count(parse_quote!(fn f(db: &impl ConnectionTrait))), 1);
        assert_eq!(count(parse_quote!(fn f(db: &(impl TransactionTrait + Send)))), 1);
        assert_eq!(count(parse_quote!(fn f<C>(db: &C) where C: sea_orm::ConnectionTrait)), 1);
        assert_eq!(count(parse_quote!(fn f(db: &SeaOrmTx<'_, Postgres>))), 0);
        assert_eq!(count(parse_quote!(fn f(db: &sea_orm::DatabaseTransaction))), 1);
        assert_eq!(count(parse_quote!(fn f(db: DatabaseExecutor<'_>))), 1);
        assert_eq!(count(parse_quote!(fn f(db: &DatabaseExecutor<'_>))), 1);
        assert_eq!(count(parse_quote!(fn f(db: impl IntoDatabaseExecutor<'_>))), 1);
        assert_eq!(count(parse_quote!(fn f<'c, C: IntoDatabaseExecutor<'c>>(db: C))), 1);
        assert_eq!(count(parse_quote!(fn f(db: Option<&mut SeaOrmTx<'_, Postgres>>))), 0);
        assert_eq!(count(parse_quote!(fn f(db: Option<&SeaOrmTx<'_, Postgres>>))), 0);
        assert_eq!(count(parse_quote!(fn f(db: Option<&impl ConnectionTrait>))), 1);
        assert_eq!(count(parse_quote!(fn f(db: Option<&DatabaseConnection>))), 0);
        assert_eq!(count(parse_quote!(fn f(db: &mut SeaOrmTx<'_, Postgres>))), 0);
        assert_eq!(count(parse_quote!(fn f(db: &DatabaseConnection))), 0);
    }
}
