//! Plans the function's own transaction, and finds the source of its connection.

use proc_macro2::Ident;
use syn::{Expr, ExprPath, Type, UnOp};

use crate::{
    errors::Errors,
    parse::{
        injected::{Injected, Param},
        transactional::{Isolation, Transactional},
        values::ungrouped,
    },
    syntax::place,
};

pub(crate) struct Transaction<'a> {
    pub(crate) param: &'a Param,
    /// The connection type: `T` if `param` has the type `&mut T`.
    pub(crate) connection: Type,
    pub(crate) source: Source,
    pub(crate) isolation: Option<Isolation>,
    pub(crate) unfenced: bool,
    pub(crate) requires_new: bool,
    pub(crate) commit_if: Option<ExprPath>,
}

/// The source of the transaction's connection.
pub(crate) enum Source {
    /// The transaction uses the pool of the `Locks`.
    Installed,
    /// The variable or field that `pool` names, without a leading `&`. The compiler checks that it is a pool.
    Pool(Expr),
    /// The argument of `#[tx(join)]`, which is a pool or a transaction to join.
    Caller(Ident),
}

/// Checks that the option `transactional` and the `#[tx]` parameter appear together.
pub(super) fn plan<'a>(
    transactional: Option<&Transactional>,
    injected: &'a Injected,
    errors: &mut Errors,
) -> Option<Transaction<'a>> {
    if let Some(transactional) = transactional
        && !cfg!(any(test, feature = "transactional"))
    {
        errors.on(
            transactional.span,
            "`transactional` needs a database driver; enable the `postgres`, `mysql` or \
             `sqlite` feature of zklock",
        );
    }

    match (transactional, &injected.tx) {
        (Some(transactional), Some(param)) => transaction(transactional, param, errors),
        (Some(transactional), None) => {
            errors.on(
                transactional.span,
                "`transactional` needs a parameter that receives the transaction; add \
                 `#[tx] tx: &mut PgConnection` with your database's connection type \
                 (callers do not pass it)",
            );
            None
        }
        (None, Some(param)) => {
            errors.at(
                &param.marker,
                "`#[tx]` needs the `transactional` option; write `#[zk_lock(.., \
                 transactional)]`",
            );
            None
        }
        (None, None) => None,
    }
}

fn transaction<'a>(args: &Transactional, param: &'a Param, errors: &mut Errors) -> Option<Transaction<'a>> {
    let Transactional { span: _, pool, isolation, unfenced, requires_new, commit_if } = args;

    let source = match (pool, &param.join) {
        (None, None) => Source::Installed,
        (None, Some(join)) => Source::Caller(join.source.clone()),
        (Some(pool), None) => Source::Pool(checked_pool(pool, param, errors)?.clone()),
        (Some(pool), Some(_)) => {
            errors.at(
                pool,
                "the caller of a `#[tx(join)]` function passes the pool or the transaction; remove `pool`, or write \
                 `#[tx]` to always use this one",
            );
            return None;
        }
    };

    let connection = match &param.ty {
        Type::Reference(reference) => (*reference.elem).clone(),
        // `Injected::take` has already reported that the type is not a reference.
        _ => return None,
    };

    Some(Transaction {
        param,
        connection,
        source,
        isolation: *isolation,
        unfenced: *unfenced,
        requires_new: requires_new.is_some(),
        commit_if: commit_if.clone(),
    })
}

/// Returns the value of `pool` without a leading `&`, or reports why it cannot be the name of a pool.
///
/// The generated code evaluates `pool` before the lock, again under the lock, and in each attempt of `retry`. A computed
/// pool could differ each time, or leave the function and so hide that an earlier attempt may have committed.
fn checked_pool<'a>(written: &'a Expr, tx: &Param, errors: &mut Errors) -> Option<&'a Expr> {
    let pool = match ungrouped(written) {
        Expr::Reference(reference) if reference.mutability.is_none() => &reference.expr,
        pool => pool,
    };

    let problem = if !is_name_or_field(pool) {
        "`pool` takes only a name or a field that is a pool, such as `pool` or `self.db`; to join a transaction or to \
         use a computed pool, remove `pool`, mark the parameter `#[tx(join)]`, and let the caller pass that \
         transaction or pool"
    } else if matches!(place(pool), Expr::Path(path) if path.path.get_ident().is_some_and(|name| tx.binds(name)))
    {
        "`pool` cannot name the `#[tx]` parameter; to join the caller's transaction, remove `pool` and write \
         `#[tx(join)]`"
    } else {
        return Some(pool);
    };
    errors.at(written, problem);
    None
}

/// A `*` is allowed too, because a pool in a `LazyLock` or in actix's `Data` has no name of its own.
fn is_name_or_field(expr: &Expr) -> bool {
    match expr {
        Expr::Path(_) => true,
        Expr::Field(field) => is_name_or_field(&field.base),
        Expr::Group(group) => is_name_or_field(&group.expr),
        Expr::Paren(paren) => is_name_or_field(&paren.expr),
        Expr::Unary(unary) => matches!(unary.op, UnOp::Deref(_)) && is_name_or_field(&unary.expr),
        _ => false,
    }
}
