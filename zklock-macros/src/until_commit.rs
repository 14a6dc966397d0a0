//! The option `until_commit`, which says whether the lock belongs to a transaction of the caller.

use proc_macro2::{Ident, Span};
use syn::parse::ParseStream;

use crate::{errors::Errors, plan::Transaction, values::flag};

/// The value of `until_commit`. Without the option, zklock guesses from the types of the arguments.
pub(crate) enum UntilCommit {
    /// The bare option keeps the lock until the enclosing `transactional` calls end.
    Enclosing,
    /// `until_commit = false` releases the lock on return. The span is that of the option's name.
    Never(Span),
}

impl UntilCommit {
    pub(crate) fn parse(key: &Ident, input: ParseStream<'_>) -> syn::Result<Self> {
        Ok(if flag(key, input)? { Self::Enclosing } else { Self::Never(key.span()) })
    }

    /// Reports a value that contradicts the function's `transactional` option.
    pub(crate) fn check(&self, transaction: Option<&Transaction<'_>>, errors: &mut Errors) {
        if let Self::Never(span) = self
            && transaction.is_some_and(|transaction| transaction.source.joins())
        {
            errors.on(
                *span,
                "a call that joins a transaction must keep its lock until the commit; remove `until_commit = false`",
            );
        }
    }
}
