//! Parses `once` without parentheses, and the options that were written beside it.
//!
//! That spelling does not compile. The plan needs its values to print a replacement that finds the
//! stored records.

use proc_macro2::{Ident, Span, TokenStream};
use syn::{Token, parse::ParseStream};

use super::OnceArgs;

#[derive(Default)]
pub(crate) struct FlatOnce {
    /// The span of the word `once`, if it has no parentheses.
    pub(crate) span: Option<Span>,
    pub(crate) values: OnceArgs,
    /// The names of the options beside `once`, each with the tokens that follow it.
    pub(crate) beside: Vec<(Ident, TokenStream)>,
}

impl FlatOnce {
    /// The options of `once(..)` that can appear in [`beside`](Self::beside).
    pub(crate) const OPTIONS: [&str; 3] = ["name", "same", "keep"];

    /// Parses the rest of `once` or `once = ".."`.
    pub(in crate::parse) fn parse_key(&mut self, once: &Ident, input: ParseStream<'_>) -> syn::Result<()> {
        self.span = Some(once.span());
        self.values.key = input.peek(Token![=]).then(|| super::key(once, input)).transpose()?;
        Ok(())
    }

    /// Parses the rest of `option` with `parse`, and keeps the tokens that `parse` has consumed.
    pub(in crate::parse) fn parse_option(
        &mut self,
        option: &Ident,
        input: ParseStream<'_>,
        parse: impl FnOnce(&mut OnceArgs) -> syn::Result<()>,
    ) -> syn::Result<()> {
        let rest = || input.cursor().token_stream().into_iter();
        let before: Vec<_> = rest().collect();
        parse(&mut self.values)?;

        let length = before.len() - rest().count();
        self.beside.push((option.clone(), before.into_iter().take(length).collect()));
        Ok(())
    }
}
