//! Parses a comma-separated list of options.

use proc_macro2::{Ident, TokenTree};
use syn::{Token, ext::IdentExt, parse::ParseStream};

use crate::errors::Errors;

/// Parses a comma-separated list of options, calling `entry` for each one.
///
/// When an entry fails to parse, this function records the error and continues after the next
/// comma, so the user sees all errors in one build.
pub(super) fn entries(
    input: ParseStream<'_>,
    errors: &mut Errors,
    mut entry: impl FnMut(&Key, ParseStream<'_>, &mut Errors) -> syn::Result<()>,
) -> syn::Result<()> {
    let mut seen: Vec<Ident> = Vec::new();
    while !input.is_empty() {
        let key =
            if input.peek(Ident::peek_any) { Key::Word(input.call(Ident::parse_any)?) } else { Key::Other };
        if let Key::Word(key) = &key {
            if seen.contains(key) {
                errors.at(key, format!("`{key}` is set more than once; remove the duplicate"));
            }
            seen.push(key.clone());
        }

        let mut result = entry(&key, input, errors);
        if result.is_ok() && !input.is_empty() && !input.peek(Token![,]) {
            result = Err(input.error("expected `,` before the next option"));
        }

        if let Err(error) = result {
            errors.push(error);
            while !input.is_empty() && !input.peek(Token![,]) {
                input.parse::<TokenTree>()?;
            }
        }

        if !input.is_empty() {
            input.parse::<Token![,]>()?;
        }
    }

    Ok(())
}

/// The first token of an entry in a list of options.
pub(super) enum Key {
    Word(Ident),
    /// The entry does not start with an identifier. The parser has not consumed its first token.
    Other,
}
