//! Finds the types that make two instances of a generic function two operations.
//!
//! `purge::<Carts>` and `purge::<Logins>` do different work, so they must not share a record. The type of a
//! connection says only how the same work reaches the database.

use proc_macro2::Ident;
use quote::quote;
use syn::{
    Expr, FnArg, Pat, Signature, Type, TypeParam, TypeParamBound, WherePredicate,
    visit_mut::{self, VisitMut},
};

use crate::{
    parse::{args::Args, injected::Injected, until_commit::UntilCommitArg},
    syntax::{mentions, place},
};

/// The traits of databases, connections and their sources, in zklock and in the supported libraries.
const CONNECTION_TRAITS: [&str; 19] = [
    "Acquire",
    "AsyncConnection",
    "Connection",
    "ConnectionTrait",
    "Database",
    "Executor",
    "GenericClient",
    "IntoDatabaseExecutor",
    "LoadConnection",
    "LockDatabase",
    "MySqlExecutor",
    "PgExecutor",
    "SeaOrmDatabase",
    "Source",
    "SqlTransaction",
    "SqliteExecutor",
    "StreamTrait",
    "TransactionTrait",
    "TxParam",
];

/// What tells the instances of a function apart, besides `Self`. The macro cannot see whether a function has a
/// `Self`, so the runtime finds that type.
pub(crate) struct Instance {
    /// The named type parameters, without those of connections.
    pub(crate) types: Vec<Ident>,
    /// The pool or the caller's transaction, if that is in `self`. Its type may then be a part of `Self`.
    pub(crate) connection_in_self: Option<Expr>,
}

impl Instance {
    pub(super) fn new(args: &Args, sig: &Signature, injected: &Injected) -> Self {
        let pool = args.transactional.as_ref().and_then(|transactional| transactional.pool.as_ref());
        let given = match &args.until_commit {
            Some(UntilCommitArg::Given { tx, .. }) => Some(&**tx),
            _ => None,
        };

        let passed = pool.into_iter().chain(given).filter_map(|source| parameter_type(place(source), sig));
        let mut in_connections = TypeNames(Vec::new());
        for ty in passed.chain(injected.tx.as_ref().map(|tx| &tx.ty)) {
            in_connections.visit_type_mut(&mut ty.clone());
        }

        let types = sig
            .generics
            .type_params()
            .filter(|param| !in_connections.0.contains(&param.ident))
            // A trait of the user can have one of those names, so a type that no parameter has always counts.
            .filter(|param| {
                !(has_connection_bound(param, sig) && is_in_parameters(&param.ident, sig, injected))
            })
            // A parameter with `#[cfg]` may not exist.
            .filter(|param| !param.attrs.iter().any(|attr| attr.path().is_ident("cfg")));

        // A `self` that only dereferences to a pool is a service, whose type counts.
        let source = pool.filter(|pool| matches!(place(pool), Expr::Field(_)));
        Self {
            types: types.map(|param| param.ident.clone()).collect(),
            connection_in_self: given.or(source).map(place).filter(|source| is_in_self(source)).cloned(),
        }
    }
}

/// Collects the types that consist of one name, such as `DB` in `Pool<DB>`. The `H` in `H::Connection` is not among
/// them, because it may be a handler that only selects a connection.
struct TypeNames(Vec<Ident>);

impl VisitMut for TypeNames {
    fn visit_type_mut(&mut self, ty: &mut Type) {
        match ty {
            Type::Path(path) if path.qself.is_some() => {}
            Type::Path(path) if let Some(name) = path.path.get_ident() => self.0.push(name.clone()),
            _ => visit_mut::visit_type_mut(self, ty),
        }
    }
}

fn is_in_self(expr: &Expr) -> bool {
    match expr {
        Expr::Path(path) => path.path.is_ident("self"),
        Expr::Field(field) => is_in_self(&field.base),
        _ => false,
    }
}

/// Returns the type of `expr`, if `expr` is the name of a parameter.
fn parameter_type<'a>(expr: &Expr, sig: &'a Signature) -> Option<&'a Type> {
    let Expr::Path(name) = expr else { return None };
    sig.inputs.iter().find_map(|input| {
        let FnArg::Typed(param) = input else { return None };
        matches!(&*param.pat, Pat::Ident(pat) if name.path.is_ident(&pat.ident)).then_some(&*param.ty)
    })
}

/// Returns whether the type of any parameter mentions the type `name`.
fn is_in_parameters(name: &Ident, sig: &Signature, injected: &Injected) -> bool {
    let tx = injected.tx.as_ref().map(|tx| &tx.ty);
    let inputs = &sig.inputs;
    mentions(quote!(#inputs #tx), &name.to_string())
}

fn has_connection_bound(param: &TypeParam, sig: &Signature) -> bool {
    let clauses = sig.generics.where_clause.iter().flat_map(|clause| &clause.predicates);
    let added = clauses.filter_map(|predicate| match predicate {
        WherePredicate::Type(of) if matches!(&of.bounded_ty, Type::Path(ty) if ty.path.is_ident(&param.ident)) => {
            Some(&of.bounds)
        }
        _ => None,
    });

    param.bounds.iter().chain(added.flatten()).any(|bound| {
        let TypeParamBound::Trait(bound) = bound else { return false };
        bound.path.segments.last().is_some_and(|last| CONNECTION_TRAITS.iter().any(|name| last.ident == name))
    })
}
