//! The option `blocking`, which locks a synchronous function.

use proc_macro2::{Ident, Span};
use syn::{Token, parenthesized, parse::ParseStream, token::Paren};

use crate::{
    errors::Errors,
    parse::{args::Args, until_commit::UntilCommit},
};

#[derive(Clone, Copy)]
pub(crate) struct Blocking {
    /// The span of the option's name.
    pub(crate) span: Span,
    pub(crate) is_reentrant: bool,
}

impl Blocking {
    pub(crate) fn new(key: &Ident) -> Self {
        Self { span: key.span(), is_reentrant: false }
    }

    pub(crate) fn parse(&mut self, input: ParseStream<'_>) -> syn::Result<()> {
        const WHAT: &str =
            "write `blocking`, or `blocking(reentrant)` if the function may re-enter its caller's lock";
        if input.peek(Token![=]) {
            return Err(input.error(format!("`blocking` takes no value; {WHAT}")));
        }
        if input.peek(Paren) {
            let content;
            let parentheses = parenthesized!(content in input);
            let words: proc_macro2::TokenStream = content.parse()?;
            if words.to_string().trim_end_matches([' ', ',']) != "reentrant" {
                return Err(syn::Error::new(
                    parentheses.span.join(),
                    format!("`blocking` has only one option; {WHAT}"),
                ));
            }
            self.is_reentrant = true;
        }
        Ok(())
    }

    /// Reports a missing `timeout`, and the options that only an async function can have. Returns `false` if
    /// there is such an option, because the other checks would then give advice for async functions.
    pub(crate) fn check(self, args: &Args, errors: &mut Errors) -> bool {
        if !args.timeout_seen {
            errors.on(
                self.span,
                "`blocking` needs a `timeout`, because zklock cannot stop a thread, and the next holder would run \
                 beside a slow body; allow ample time, as in `timeout = \"10m\"`, or write `timeout = \"none\"`",
            );
        }
        let (span, problem) = if let Some(transactional) = &args.transactional {
            (
                transactional.span,
                "`transactional` cannot be combined with `blocking`, because its transaction is async; begin the \
                 transaction yourself, pass its connection, and write `until_commit = conn`",
            )
        } else if let Some(span) = args.retry.span() {
            (
                span,
                "`retry` cannot be combined with `blocking`, because zklock cannot roll the body back; repeat your \
                 own transaction in a loop while `zklock::is_retryable` allows it",
            )
        } else if let Some(UntilCommit::Enclosing) = args.until_commit {
            (self.span, "a `blocking` function must name its transaction; write `until_commit = conn`")
        } else if let Some(span) =
            args.once.span().filter(|_| !matches!(args.until_commit, Some(UntilCommit::Given(_))))
        {
            (
                span,
                "`once` needs a transaction, because it commits the key together with the body's writes; add \
                 `until_commit = conn`",
            )
        } else {
            return true;
        };
        errors.on(span, problem);
        false
    }
}
