//! Collects compile errors, and suggests corrections for misspelled names.

use std::fmt::Display;

use proc_macro2::{Span, TokenStream};
use quote::ToTokens;

/// Collects the errors of one annotated function, so that the compiler reports them together.
#[derive(Default)]
pub(crate) struct Errors(Option<syn::Error>);

impl Errors {
    pub(crate) fn push(&mut self, error: syn::Error) {
        match &mut self.0 {
            Some(all) => all.combine(error),
            none => *none = Some(error),
        }
    }

    pub(crate) fn at(&mut self, tokens: impl ToTokens, message: impl Display) {
        self.push(syn::Error::new_spanned(tokens, message));
    }

    pub(crate) fn on(&mut self, span: Span, message: impl Display) {
        self.push(syn::Error::new(span, message));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Appends a `compile_error!` for each error to `item`. The item comes first so that the errors
    /// do not hide it from the compiler and the editor.
    pub(crate) fn append_to(self, mut item: TokenStream) -> TokenStream {
        item.extend(self.0.map(syn::Error::into_compile_error));
        item
    }
}

/// Returns the end of an error message about the unknown name `word`. The text suggests a similar
/// name from `known`, or lists all of `known` if none is similar.
pub(crate) fn suggestion(word: &str, known: &[&str]) -> String {
    match nearest(word, known) {
        Some(near) => format!("; did you mean `{near}`?"),
        None => format!("; expected one of `{}`", known.join("`, `")),
    }
}

/// Returns the name in `known` that is most similar to `word`, if `word` could be a typo of it.
fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    known
        .iter()
        .map(|known| (strsim::osa_distance(word, known), *known))
        .filter(|&(distance, known)| distance <= 1 + known.len().max(word.len()) / 4)
        .min_by_key(|&(distance, _)| distance)
        .map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_is_what_was_meant() {
        let known = ["path", "fair", "timeout", "wait"];
        assert_eq!(nearest("pth", &known), Some("path"));
        assert_eq!(nearest("fiar", &known), Some("fair"));
        assert_eq!(nearest("timout", &known), Some("timeout"));
        assert_eq!(nearest("retries", &known), None);
    }
}
