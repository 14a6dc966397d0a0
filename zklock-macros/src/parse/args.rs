//! Holds the parsed options, which nothing has checked against each other yet.

use std::fmt;

use proc_macro2::{Ident, Span};
use syn::{Expr, ExprPath};

use super::{
    blocking::Blocking, job::JobArgs, kind::KindArg, once::OnceArgs, path::PathArg, retry::RetryArgs,
    transactional::Transactional, until_commit::UntilCommitArg, values::Limit,
};

/// The options in the parentheses of the attribute, as the user wrote them.
#[derive(Default)]
pub(crate) struct Args {
    pub(crate) attribute: Macro,
    pub(crate) path: Option<PathArg>,
    /// Whether the user wrote a path, even one that failed to parse. This prevents a second error
    /// that reports the path as missing.
    pub(crate) path_seen: bool,
    pub(crate) fair: Option<bool>,
    pub(crate) kind: Option<KindArg>,
    pub(crate) timeout: Limit,
    /// Whether the user wrote a `timeout`, even one that failed to parse.
    pub(crate) timeout_seen: bool,
    pub(crate) wait: Limit,
    /// Whether the user wrote a `wait`, even one that failed to parse.
    pub(crate) wait_seen: bool,
    pub(crate) blocking: Option<Blocking>,
    /// The span of the word `at_least`, and the period.
    pub(crate) at_least: Option<(Span, Limit)>,
    pub(crate) job: JobArgs,
    /// The word `skip` outside of `once(..)`, and the parameters that it lists.
    pub(crate) skip: Option<(Ident, Vec<Ident>)>,
    pub(crate) transactional: Option<Transactional>,
    pub(crate) retry: RetryArgs,
    pub(crate) until_commit: Option<UntilCommitArg>,
    /// The span of the word `ignore_transactions`, if that flag is set.
    pub(crate) ignore_transactions: Option<Span>,
    /// The span of the word `once`, and the options in its parentheses.
    pub(crate) once: Option<(Span, OnceArgs)>,
    pub(crate) locks: Option<Expr>,
    pub(crate) on_error: Option<ExprPath>,
    pub(crate) krate: Option<syn::Path>,
}

impl Args {
    /// Returns the span of the word `once`, if the function has that option.
    pub(crate) fn once_span(&self) -> Option<Span> {
        self.once.as_ref().map(|(span, _)| *span)
    }
}

/// The attribute that the user wrote.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Macro {
    /// `#[zk_lock]`, or its other name `#[lock]`.
    #[default]
    Lock,
    /// `#[transactional]`, which takes no lock.
    Transactional,
}

impl fmt::Display for Macro {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lock => "#[zk_lock]",
            Self::Transactional => "#[transactional]",
        })
    }
}
