//! The option `blocking`, which locks a synchronous function.

use proc_macro2::{Ident, Span};
use syn::{Token, parenthesized, parse::ParseStream, token::Paren};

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
}
