//! Parses the value of the `path` option: one path, or a list of paths.

use proc_macro2::Ident;
use syn::{Expr, LitStr, Pat, Token, bracketed, parse::ParseStream, spanned::Spanned, token::Bracket};

use super::values::{equals, string};

const WHAT: &str = "`path` takes a string such as `\"/orders/{id}\"`, or an expression of type `LockPath`";

pub(crate) enum PathArg {
    /// A string literal with placeholders, such as `"/orders/{id}"`.
    Template(LitStr),
    /// An expression that evaluates to a `LockPath`.
    Expression(Expr),
    /// A list of paths that are locked together.
    List(Vec<(PathArg, Option<Repeat>)>),
}

/// The `for id in ids` after an element of a list, which then yields one path for each item.
pub(crate) struct Repeat {
    pub(crate) pat: Pat,
    pub(crate) items: Expr,
}

impl PathArg {
    pub(crate) fn parse(key: &Ident, input: ParseStream<'_>) -> syn::Result<Self> {
        let span = equals(key, input, WHAT)?;

        // An expression such as `[a, b][i]` starts with a bracket too, but is not a list.
        if !input.peek(Bracket) || !matches!(input.fork().parse(), Ok(Expr::Array(_)) | Err(_)) {
            let path = Self::single(input.parse().map_err(|_| syn::Error::new(span, WHAT))?)?;
            if input.peek(Token![for]) {
                return Err(
                    input.error("`for` makes a list of paths; write `[\"/accounts/{id}\" for id in ids]`")
                );
            }
            return Ok(path);
        }

        let content;
        let brackets = bracketed!(content in input);
        let elements = content.parse_terminated(element, Token![,]);
        // Consume the rest of an invalid list, which would otherwise cause a second error.
        content.parse::<proc_macro2::TokenStream>()?;
        let elements = elements?;

        if elements.is_empty() {
            let message = "the list of paths is empty; add at least one path to lock";
            return Err(syn::Error::new(brackets.span.join(), message));
        }

        Ok(Self::List(elements.into_iter().collect()))
    }

    fn single(expr: Expr) -> syn::Result<Self> {
        match string(&expr) {
            Some(text) => Ok(Self::Template(text.clone())),
            None if matches!(expr, Expr::Lit(_)) => Err(syn::Error::new(expr.span(), WHAT)),
            None => Ok(Self::Expression(expr)),
        }
    }
}

fn element(input: ParseStream<'_>) -> syn::Result<(PathArg, Option<Repeat>)> {
    let path = PathArg::single(input.parse()?)?;
    let Some(keyword) = input.parse::<Option<Token![for]>>()? else { return Ok((path, None)) };
    let repeat = || {
        let pat = Pat::parse_single(input)?;
        input.parse::<Token![in]>()?;
        syn::Result::Ok(Repeat { pat, items: input.parse()? })
    };
    let message = "expected a variable, `in` and a collection, as in `[\"/accounts/{id}\" for id in ids]`";
    Ok((path, Some(repeat().map_err(|_| syn::Error::new(keyword.span, message))?)))
}
