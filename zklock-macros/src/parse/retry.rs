//! The options `retry` and `retry_if`, which repeat a failed `transactional` call.

use proc_macro2::{Ident, Span};
use syn::{Expr, ExprLit, ExprPath, ExprUnary, Lit, UnOp, parse::ParseStream};

use crate::{
    errors::Errors,
    parse::{
        until_commit::UntilCommit,
        values::{function, ungrouped, value},
    },
    plan::Transaction,
};

/// The two options as the user wrote them. Each span is that of the option's name.
#[derive(Default)]
pub(crate) struct RetryArgs {
    /// This is set even if the value failed to parse.
    span: Option<Span>,
    limit: Option<Expr>,
    predicate: Option<(Span, ExprPath)>,
}

pub(crate) struct Retry {
    /// The number of attempts that may follow the first one.
    pub(crate) limit: Expr,
    /// The value of `retry_if`.
    pub(crate) predicate: Option<ExprPath>,
}

impl RetryArgs {
    pub(crate) fn option(&mut self, key: &Ident, input: ParseStream<'_>) -> syn::Result<()> {
        const WHAT: &str =
            "the number of further attempts, as in `retry = 3`, or an expression of type `u32`";
        if key == "retry_if" {
            self.predicate = Some((key.span(), function(key, input)?));
            return Ok(());
        }
        self.span = Some(key.span());
        let limit = value(key, input, WHAT)?;
        let is_valid = match ungrouped(&limit) {
            Expr::Lit(ExprLit { lit: Lit::Int(number), .. }) => {
                matches!(number.suffix(), "" | "u32") && number.base10_parse::<u32>().is_ok()
            }
            Expr::Lit(_) | Expr::Unary(ExprUnary { op: UnOp::Neg(_), .. }) => false,
            _ => true,
        };
        if !is_valid {
            return Err(syn::Error::new_spanned(limit, format!("`retry` takes {WHAT}")));
        }
        self.limit = Some(limit);
        Ok(())
    }

    /// Returns the span of either option, if the user wrote one.
    pub(crate) fn span(&self) -> Option<Span> {
        self.span.or(self.predicate.as_ref().map(|(span, _)| *span))
    }

    /// Reports the options with which zklock could not repeat a call safely. `transaction` is `None` for a
    /// transactional function if that has another error.
    pub(crate) fn plan(
        self,
        is_transactional: bool,
        transaction: Option<&Transaction<'_>>,
        until_commit: Option<&UntilCommit>,
        errors: &mut Errors,
    ) -> Option<Retry> {
        let Some(span) = self.span else {
            errors.on(self.predicate?.0, "`retry_if` needs the number of further attempts; add `retry = 3`");
            return None;
        };
        let problem = if matches!(until_commit, Some(UntilCommit::Enclosing | UntilCommit::Given(_))) {
            "`retry` cannot be combined with `until_commit`, because only the caller can begin its transaction \
             again; move `retry` to the outer `transactional` function, or repeat your own transaction in a loop"
        } else if !is_transactional {
            "`retry` needs `transactional`, because zklock repeats only a body that it has rolled back; add \
             `transactional` and a `#[tx]` parameter, or write `wait = \"10s\"` to keep trying to get the lock"
        } else if transaction?.source.joins() {
            "`retry` cannot repeat a call that joins its caller's transaction, because it would fail again on \
             the same snapshot; move `retry` to the function that begins the transaction"
        } else if transaction?.commit_if.is_some() {
            "`retry` cannot be combined with `commit_if`, which can commit an error; remove `commit_if`, and \
             return an outcome that must be committed as `Ok`"
        } else {
            return Some(Retry { limit: self.limit?, predicate: self.predicate.map(|(_, path)| path) });
        };
        errors.on(span, problem);
        None
    }
}
