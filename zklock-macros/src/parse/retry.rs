//! The options `retry` and `retry_if`, which repeat a failed `transactional` call.

use proc_macro2::{Ident, Span};
use syn::{Expr, ExprLit, ExprPath, ExprUnary, Lit, UnOp, parse::ParseStream};

use super::values::{ungrouped, value};

/// The two options as the user wrote them. Each span is that of the option's name.
#[derive(Default)]
pub(crate) struct RetryArgs {
    /// This is set even if the value failed to parse.
    pub(crate) span: Option<Span>,
    pub(crate) limit: Option<Expr>,
    pub(crate) predicate: Option<(Span, ExprPath)>,
}

impl RetryArgs {
    pub(super) fn parse_limit(&mut self, key: &Ident, input: ParseStream<'_>) -> syn::Result<()> {
        const WHAT: &str =
            "the number of further attempts, as in `retry = 3`, or an expression of type `u32`";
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
}
