//! Reads what stands behind an option's `=`.

use std::time::Duration;

use proc_macro2::{Ident, Span};
use quote::ToTokens;
use syn::{Expr, ExprLit, ExprPath, ExprUnary, Lit, LitBool, LitStr, Token, UnOp, parse::ParseStream};

use crate::duration;

#[derive(Default)]
pub(crate) enum Limit {
    #[default]
    Default,
    None,
    Some(Duration),
    /// Evaluated at each call.
    Expression(Box<Expr>),
}

/// The string literal that `expr` is.
pub(crate) fn string(expr: &Expr) -> Option<&LitStr> {
    match ungrouped(expr) {
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Some(text),
        _ => None,
    }
}

/// The string behind `key`.
pub(crate) fn text(key: &Ident, input: ParseStream<'_>, what: &str) -> syn::Result<LitStr> {
    let span = equals(key, input, what)?;
    let expr: Expr = input.parse().map_err(|_| syn::Error::new(span, what))?;
    string(&expr).cloned().ok_or_else(|| syn::Error::new(span, what))
}

/// Without the group around what came through a macro's `$path:literal` or `:expr`.
pub(crate) fn ungrouped(expr: &Expr) -> &Expr {
    match expr {
        Expr::Group(group) => ungrouped(&group.expr),
        expr => expr,
    }
}

/// `key` or `key = true`.
pub(crate) fn flag(key: &Ident, input: ParseStream<'_>) -> syn::Result<bool> {
    if !input.peek(Token![=]) {
        return Ok(true);
    }
    input.parse::<Token![=]>()?;
    input.parse().map(|value: LitBool| value.value).map_err(|error| {
        syn::Error::new(error.span(), format!("write `{key}`, `{key} = true` or `{key} = false`"))
    })
}

pub(crate) fn timeout(key: &Ident, input: ParseStream<'_>) -> syn::Result<Limit> {
    let whole = input.cursor();
    let limit = limit(key, input)?;
    if let Limit::Some(Duration::ZERO) = limit {
        let value = whole.token_tree().and_then(|(_equals, value)| value.token_tree());
        return Err(syn::Error::new(
            value.map_or(key.span(), |(value, _)| value.span()),
            "a `timeout` of zero would stop every body before it begins; write `\"none\"` for no limit",
        ));
    }
    Ok(limit)
}

pub(crate) fn limit(key: &Ident, input: ParseStream<'_>) -> syn::Result<Limit> {
    let what =
        format!("`{key}` takes a duration such as `\"5s\"`, `\"none\"`, or an expression of type `Duration`");
    let span = equals(key, input, &what)?;
    let expr: Expr = input.parse().map_err(|_| syn::Error::new(span, &what))?;
    let text = match ungrouped(&expr) {
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) if text.value() == "none" => return Ok(Limit::None),
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => text.value(),
        // `5s` is one token to the compiler: a number with a suffix.
        Expr::Lit(ExprLit { lit: Lit::Int(number), .. }) if !number.suffix().is_empty() => {
            format!("{}{}", number.base10_digits(), number.suffix())
        }
        Expr::Lit(ExprLit { lit: Lit::Float(number), .. }) if !number.suffix().is_empty() => {
            format!("{}{}", number.base10_digits(), number.suffix())
        }
        Expr::Lit(ExprLit { lit: number @ (Lit::Int(_) | Lit::Float(_)), .. }) => {
            let number = number.to_token_stream();
            let message = format!("`{key}` needs a unit, such as `\"{number}s\"` or `\"{number}ms\"`");
            return Err(syn::Error::new(span, message));
        }
        Expr::Path(path) if path.path.is_ident("none") => {
            return Err(syn::Error::new(
                span,
                format!("write `{key} = \"none\"`, with quotes, for no limit"),
            ));
        }
        Expr::Lit(_) | Expr::Unary(ExprUnary { op: UnOp::Neg(_), .. }) => {
            return Err(syn::Error::new(span, what));
        }
        _ => return Ok(Limit::Expression(Box::new(expr))),
    };
    duration::parse(&text).map(Limit::Some).map_err(|message| syn::Error::new(span, message))
}

pub(crate) fn function(key: &Ident, input: ParseStream<'_>) -> syn::Result<ExprPath> {
    match value(key, input, "the path of a function")? {
        Expr::Path(path) => Ok(path),
        Expr::Group(group) => match *group.expr {
            Expr::Path(path) => Ok(path),
            other => Err(syn::Error::new_spanned(other, format!("`{key}` takes the path of a function"))),
        },
        other => Err(syn::Error::new_spanned(other, format!("`{key}` takes the path of a function"))),
    }
}

pub(crate) fn value(key: &Ident, input: ParseStream<'_>, what: &str) -> syn::Result<Expr> {
    let what = format!("`{key}` takes {what}");
    let span = equals(key, input, &what)?;
    input.parse().map_err(|_| syn::Error::new(span, what))
}

/// Reads the `=` behind `key`, and gives the place where an error about its value belongs.
pub(crate) fn equals(key: &Ident, input: ParseStream<'_>, what: &str) -> syn::Result<Span> {
    let place = |input: ParseStream<'_>| {
        if input.is_empty() || input.peek(Token![,]) { key.span() } else { input.span() }
    };
    input.parse::<Token![=]>().map_err(|_| syn::Error::new(place(input), what))?;
    Ok(place(input))
}
