//! Checks the options against each other and against the annotated function.

pub(crate) mod boxed;
mod path;
mod shape;
pub(crate) mod template;
mod transaction;
pub(crate) mod unmarked;

use proc_macro2::Span;
use syn::{Expr, ExprPath};

pub(crate) use self::{
    path::Path,
    shape::Shape,
    transaction::{Source, Transaction},
};
use crate::{
    errors::{Errors, Warning},
    parse::{
        args::Args,
        blocking::Blocking,
        function::Function,
        injected::{Injected, Param},
        kind::KindArg,
        once::Once,
        retry::Retry,
        until_commit::UntilCommit,
        values::Limit,
    },
};

/// The validated input of the code generator. Only errors that need type information remain, and
/// the compiler reports those.
pub(crate) struct Plan<'a> {
    pub(crate) krate: Option<syn::Path>,
    pub(crate) path: Path,
    pub(crate) fair: bool,
    /// The lock kind, or `None` for a mutex.
    pub(crate) kind: Option<KindArg>,
    pub(crate) timeout: Limit,
    pub(crate) wait: Limit,
    pub(crate) at_least: Option<Limit>,
    pub(crate) blocking: Option<Blocking>,
    pub(crate) locks: Option<Expr>,
    pub(crate) on_error: Option<ExprPath>,
    pub(crate) guard: Option<&'a Param>,
    pub(crate) transaction: Option<Transaction<'a>>,
    pub(crate) retry: Option<Retry>,
    pub(crate) until_commit: Option<UntilCommit>,
    pub(crate) once: Option<Once>,
    pub(crate) shape: Shape,
    pub(crate) warnings: Vec<Warning>,
}

impl<'a> Plan<'a> {
    /// Builds the plan, or adds every problem to `errors` and returns `None`.
    pub(crate) fn new(
        args: Args,
        function: &Function,
        injected: &'a Injected,
        errors: &mut Errors,
    ) -> Option<Self> {
        if args.blocking.is_some_and(|blocking| !blocking.check(&args, errors)) {
            return None;
        }
        let Args {
            path,
            path_seen,
            fair,
            kind,
            timeout,
            wait,
            timeout_seen: _,
            at_least,
            blocking,
            transactional,
            retry,
            mut until_commit,
            once,
            locks,
            on_error,
            krate,
        } = args;
        if path.is_none() && !path_seen {
            errors.on(
                Span::call_site(),
                "the `path` option is missing; name the path to lock, as in `#[zk_lock(path = \
                 \"/orders/{id}\")]`",
            );
        }
        let mut path = path.map(|path| Path::new(path, None, &function.sig, injected, errors));
        let template = path.as_ref().and_then(Path::without_values);
        let mut has_transaction = transactional.is_some();
        let at_least = at_least.map(|option| option.plan(has_transaction, until_commit.as_ref(), errors));
        if let Some(UntilCommit::Given(given)) = &mut until_commit {
            given.plan(&function.sig, kind.as_ref(), has_transaction, errors);
            has_transaction = true;
        }
        let once = once.plan(template, has_transaction, &function.sig, injected, errors);
        if let Some(kind) = &kind {
            let fenced = transactional.as_ref().filter(|transactional| !transactional.unfenced);
            kind.check(fair, fenced.map(|transactional| transactional.span), errors);
        }
        let shape = shape::plan(function, blocking, on_error.is_some(), errors);
        let transaction = transaction::plan(transactional, injected, &function.sig, errors);
        if let Some(until_commit) = &until_commit {
            until_commit.check(transaction.as_ref(), errors);
        }
        let retry = retry.plan(has_transaction, transaction.as_ref(), until_commit.as_ref(), errors);
        let mut warnings = Vec::new();
        if let Some(path) = &mut path {
            path.take_warnings(&mut warnings);
        }
        let is_joined = |name: &str| {
            transaction.as_ref().is_some_and(|transaction| transaction.source.joins_parameter(name))
        };
        // The bare `until_commit` does not protect a transaction that the application began.
        if matches!(until_commit, None | Some(UntilCommit::Enclosing)) {
            match blocking {
                Some(_) => warnings.extend(unmarked::blocking::warnings(&function.sig)),
                None => warnings.extend(unmarked::warnings(&function.sig, is_joined)),
            }
        }
        let plan = Self {
            krate,
            path: path?,
            fair: fair.unwrap_or(true),
            kind,
            timeout,
            wait,
            at_least,
            blocking,
            locks,
            on_error,
            guard: injected.guard.as_ref(),
            transaction,
            retry,
            until_commit,
            once,
            shape: shape?,
            warnings,
        };
        errors.is_empty().then_some(plan)
    }
}
