//! Diagnoses parameters that look like connections or transactions but have no `#[tx]`, in a function with neither
//! `until_commit` nor `ignore_transactions`.
//!
//! Names and bounds give the most specific advice, and also reveal a library whose feature is off. The compiler
//! checks the types of the remaining [`possible_connections`].

mod blocking;

use proc_macro2::Ident;
use quote::ToTokens;
use syn::{
    FnArg, GenericArgument, Pat, PatType, PathArguments, Signature, Type, TypeParamBound, WherePredicate,
    parse_quote,
};

use crate::{
    errors::Errors,
    parse::{
        args::Args,
        injected::Injected,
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

/// The common types that the compiler need not check.
const VALUES: [&str; 16] = [
    "bool", "char", "i8", "i16", "i32", "i64", "i128", "isize", "str", "String", "u8", "u16", "u32", "u64",
    "u128", "usize",
];

/// Whether SeaORM's types are diagnosed. A program without the feature `sea-orm` cannot follow the advice.
const CHECKS_ORM: bool = cfg!(any(test, feature = "sea-orm"));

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
            let is_candidate = is_connection(&param.ty)
                || mutable_referent(&param.ty)
                    .is_some_and(|ty| name == "tx" || (CHECKS_ORM && is_named(ty, ORM_TX)));
            (is_candidate && !transactional.is_pool(&name)).then_some((name, param))
        }
        FnArg::Receiver(_) => None,
    });

    if let Some((name, param)) = forgotten {
        let message = format!(
            "no parameter is marked to receive the transaction; write `#[tx] {name}: ..` \
             (callers do not pass it), or `#[tx(join)] {name}: ..` (callers pass a pool or their transaction)"
        );
        errors.at(&param, message);
        param.attrs.push(parse_quote!(#[tx]));
    }
}

/// Reports the connections of a function that does not say how long its lock lasts. Returns the parameters whose types
/// the compiler must check as well.
pub(super) fn check(sig: &Signature, args: &Args, injected: &Injected, errors: &mut Errors) -> Vec<PatType> {
    let connections = connections(sig, args);
    let possible_connections = possible_connections(sig, args);

    if let Some(span) = args.ignore_transactions {
        // Beside a second connection, `ignore_transactions` speaks only of that one. Any `&mut` may be one.
        let may_have_second = !connections.is_empty()
            || possible_connections.iter().any(|param| mutable_referent(&param.ty).is_some());
        if injected.tx.as_ref().is_some_and(|tx| tx.join.is_some()) && !may_have_second {
            errors.on(
                span,
                "a call that joins a transaction must keep its lock until the commit; remove `ignore_transactions`",
            );
        }
        return Vec::new();
    }
    if args.until_commit.is_some() {
        return Vec::new();
    }

    report_undeclared(&connections, errors);
    possible_connections
}

/// A parameter through which a caller may pass an open transaction that the function does not join.
struct Connection<'a> {
    name: String,
    ty: &'a Type,
    /// What `until_commit` needs for this type, as the end of an error message.
    hint: &'static str,
}

fn connections<'a>(sig: &'a Signature, args: &Args) -> Vec<Connection<'a>> {
    let connection = |input: &'a FnArg| {
        let FnArg::Typed(param) = input else { return None };
        let name = name(param).filter(|name| !is_pool(name, args))?;

        let hint = if args.blocking.is_some() {
            blocking::may_be_connection(&name, &param.ty, sig).then_some(blocking::HINT)
        } else if is_orm_tx(&param.ty) {
            // Only a `transactional` call has a `SeaOrmTx`, and it keeps the lock of a function without a transaction.
            args.transactional.is_some().then_some("")
        } else {
            hint(&param.ty, sig)
        };
        Some(Connection { name, ty: &param.ty, hint: hint? })
    };
    sig.inputs.iter().filter_map(connection).collect()
}

/// Reports the `connections` of a function without `until_commit`. The caller may commit after the lock is released.
fn report_undeclared(connections: &[Connection<'_>], errors: &mut Errors) {
    for Connection { name, ty, hint } in connections {
        let message = format!(
            "`{name}` may be in a transaction that commits after this function returns, so say how long the lock \
             lasts. Write `until_commit = {name}` to keep it until that commit, `transactional` with \
             `#[tx(join)] {name}` to also run the body in a savepoint, or `ignore_transactions` to release it on \
             return{hint}"
        );
        errors.at(ty, message);
    }
}

/// Returns the parameters whose type may be an alias or a wrapper of a connection that the function does not join.
fn possible_connections(sig: &Signature, args: &Args) -> Vec<PatType> {
    // Without a database feature, zklock knows no type of connection.
    if !cfg!(any(test, feature = "transactional")) {
        return Vec::new();
    }

    let possible_connection = |input: &FnArg| {
        let FnArg::Typed(param) = input else { return None };
        // An expression cannot name a type that contains `impl Trait`.
        let is_checked = may_name_connection(&param.ty)
            && !mentions(param.ty.to_token_stream(), "impl")
            && !name(param).is_some_and(|name| is_pool(&name, args));
        is_checked.then(|| param.clone())
    };
    sig.inputs.iter().filter_map(possible_connection).collect()
}

/// Returns whether `pool` names the parameter. If that parameter is a connection, the error about `pool` suffices.
fn is_pool(name: &str, args: &Args) -> bool {
    args.transactional.as_ref().is_some_and(|transactional| transactional.is_pool(name))
}

fn may_name_connection(ty: &Type) -> bool {
    match ungrouped(ty) {
        Type::Reference(reference) => may_name_connection(&reference.elem),
        Type::Paren(inner) => may_name_connection(&inner.elem),
        Type::Path(path) => !VALUES.iter().any(|value| path.path.is_ident(value)),
        Type::Macro(_) => true,
        _ => false,
    }
}

/// Returns the [hint](Connection::hint) for `ty`, if that type can have a transaction.
fn hint(ty: &Type, sig: &Signature) -> Option<&'static str> {
    let referent = if let Type::Reference(reference) = ungrouped(ty) { &reference.elem } else { ty };
    // The lifetime tells the transaction of a database library from an application's own `Transaction`.
    let is_transaction = is_named(referent, "Transaction") && mentions(referent.to_token_stream(), "'");

    Some(if mutable_referent(ty).is_some_and(is_connection) {
        ""
    } else if CHECKS_ORM && is_named(referent, "DatabaseTransaction") {
        ". For this type, `until_commit` needs PostgreSQL, and `join` needs a `&mut SeaOrmTx` instead"
    } else if (CHECKS_ORM && hides_orm_connection(ty, sig)) || hides_connection(ty, sig) {
        ". For this type, `until_commit` works only inside a `transactional` call, and `join` needs a `&mut` connection \
         instead"
    } else if is_named(referent, "AsyncPgConnection") || has_bound(referent, sig, &["AsyncConnection"]) {
        ". For `until_commit`, take a `&mut AsyncPgConnection`, and enable zklock's feature `diesel-async-0_9` or \
         `diesel-async-0_10`"
    } else if is_named(referent, "AsyncMysqlConnection") {
        ". zklock supports diesel-async only on PostgreSQL, so lock the function that commits"
    } else if (is_transaction && referent != ty) || has_bound(referent, sig, &["GenericClient"]) {
        ". For `until_commit`, take a `&Transaction`, and enable zklock's feature `tokio-postgres-0_7` or \
         `deadpool-postgres-0_15`"
    } else {
        return None;
    })
}

/// Returns whether the parameter `argument` can carry a connection on which zklock can send no statement.
pub(super) fn is_opaque(argument: &Ident, sig: &Signature) -> bool {
    let hides = |ty: &Type| {
        let is_supported = matches!(ungrouped(ty), Type::Reference(to) if is_named(&to.elem, "DatabaseTransaction"))
            || mentions(sig.to_token_stream(), "SqlTransaction");
        !is_supported && (hides_connection(ty, sig) || hides_orm_connection(ty, sig) || is_orm_tx(ty))
    };
    sig.inputs.iter().any(|input| {
        matches!(input, FnArg::Typed(param) if name(param).is_some_and(|name| *argument == name) && hides(&param.ty))
    })
}

fn is_orm_tx(ty: &Type) -> bool {
    matches!(ungrouped(optional(ty).unwrap_or(ty)), Type::Reference(reference) if is_named(&reference.elem, ORM_TX))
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
        let message = |sig: Signature| {
            connections(&sig, &Args::default()).iter().map(|each| each.hint).collect::<String>()
        };
        assert!(message(parse_quote!(fn f(conn: &mut AsyncPgConnection))).contains("diesel-async-0_10"));
        assert!(message(parse_quote!(fn f<C: AsyncConnection>(conn: &mut C))).contains("diesel-async-0_10"));
        assert!(message(parse_quote!(fn f(conn: &mut AsyncMysqlConnection))).contains("only on PostgreSQL"));
        assert!(message(parse_quote!(fn f(tx: &Transaction<'_>))).contains("tokio-postgres-0_7"));
        assert!(message(parse_quote!(fn f(tx: &impl GenericClient))).contains("tokio-postgres-0_7"));
        assert_eq!(message(parse_quote!(fn f(payment: &Transaction, pool: &Pool<AsyncPgConnection>))), "");
    }

    #[test]
    fn a_sea_orm_connection_is_reported_if_it_can_be_a_transaction_of_sea_orm() {
        let count = |sig: Signature| connections(&sig, &Args::default()).len();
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
