//! The option `until_commit`, which gives the lock to a transaction of the caller.

use proc_macro2::{Ident, Span};
use syn::{Expr, LitBool, Token, parse::ParseStream};

use super::values::{flag, ungrouped, value};

pub(crate) const EXPECTED: &str =
    "the argument or the field that has the transaction, such as `tx` or `self.tx`";

/// The option as the user wrote it.
pub(crate) enum UntilCommitArg {
    /// `until_commit` or `until_commit = true`, which the plan refuses, with the span of the option's name.
    Bare(Span),
    /// `until_commit = false`, which the plan refuses too, with the span of the option's name.
    False(Span),
    /// `until_commit = tx`, where `tx` is `argument` or one of its fields.
    Given { tx: Box<Expr>, argument: Ident },
}

impl UntilCommitArg {
    pub(crate) fn parse(key: &Ident, input: ParseStream<'_>) -> syn::Result<Self> {
        if input.peek(Token![=]) && !input.peek2(LitBool) {
            return Self::given(&value(key, input, EXPECTED)?);
        }
        Ok(if flag(key, input)? { Self::Bare(key.span()) } else { Self::False(key.span()) })
    }

    fn given(written: &Expr) -> syn::Result<Self> {
        // The generated code borrows and dereferences the transaction as needed.
        let tx = match ungrouped(written) {
            Expr::Reference(reference) => return Self::given(&reference.expr),
            Expr::Unary(unary) if matches!(unary.op, syn::UnOp::Deref(_)) => return Self::given(&unary.expr),
            tx => tx,
        };
        let mut root = tx;
        while let Expr::Field(field) = root {
            root = ungrouped(&field.base);
        }
        if let Expr::Path(path) = root
            && let Some(argument) = path.path.get_ident()
        {
            return Ok(Self::Given { tx: Box::new(tx.clone()), argument: argument.clone() });
        }
        Err(syn::Error::new_spanned(written, format!("`until_commit` takes {EXPECTED}")))
    }
}
