//! Parses the values of options, which follow the `=`.

use std::time::Duration;

use proc_macro2::{Ident, Span};
use quote::ToTokens;
use syn::{Expr, ExprLit, ExprPath, ExprUnary, Lit, LitBool, LitStr, Token, UnOp, parse::ParseStream};

use super::duration;

#[derive(Clone, Default)]
pub(crate) enum Limit {
    #[default]
    Default,
    None,
    Some(Duration),
    /// An expression that each call evaluates at run time.
    Expression(Box<Expr>),
}

/// Returns the literal if `expr` is a string literal.
pub(crate) fn string(expr: &Expr) -> Option<&LitStr> {
    match ungrouped(expr) {
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Some(text),
        _ => None,
    }
}

/// Parses `= "text"` after `key`. `what` is the error message for any other input.
pub(crate) fn text(key: &Ident, input: ParseStream<'_>, what: &str) -> syn::Result<LitStr> {
    let span = equals(key, input, what)?;
    let expr: Expr = input.parse().map_err(|_| syn::Error::new(span, what))?;
    string(&expr).cloned().ok_or_else(|| syn::Error::new(span, what))
}

/// Strips the invisible group that `macro_rules!` puts around a `:literal` or `:expr` fragment.
pub(crate) fn ungrouped(expr: &Expr) -> &Expr {
    match expr {
        Expr::Group(group) => ungrouped(&group.expr),
        expr => expr,
    }
}

/// Parses a boolean option, written as `key`, `key = true` or `key = false`.
pub(crate) fn flag(key: &Ident, input: ParseStream<'_>) -> syn::Result<bool> {
    if !input.peek(Token![=]) {
        return Ok(true);
    }
    input.parse::<Token![=]>()?;
    input.parse().map(|value: LitBool| value.value).map_err(|error| {
        syn::Error::new(
            error.span(),
            format!("`{key}` takes a boolean; write `{key}`, `{key} = true` or `{key} = false`"),
        )
    })
}

pub(crate) fn timeout(key: &Ident, input: ParseStream<'_>) -> syn::Result<Limit> {
    let whole = input.cursor();
    let limit = limit(key, input)?;
    if let Limit::Some(Duration::ZERO) = limit {
        let value = whole.token_tree().and_then(|(_equals, value)| value.token_tree());
        return Err(syn::Error::new(
            value.map_or(key.span(), |(value, _)| value.span()),
            "a `timeout` of zero would cancel every call before its body starts; write \
             `\"none\"` for no limit",
        ));
    }
    Ok(limit)
}

pub(crate) fn limit(key: &Ident, input: ParseStream<'_>) -> syn::Result<Limit> {
    let what = format!(
        "`{key}` takes a duration such as `\"5s\"`, `\"none\"`, or an expression of type \
             `Duration`"
    );
    let span = equals(key, input, &what)?;
    let expr: Expr = input.parse().map_err(|_| syn::Error::new(span, &what))?;

    let (none_means, advice) = if key == "at_least" {
        ("no minimum", "write a time below the interval between the job's runs")
    } else {
        ("no limit", "write `\"none\"` for no limit")
    };

    if let Some(text) = duration_text(&expr) {
        if text == "none" {
            return Ok(Limit::None);
        }
        return duration::parse(&text).map(Limit::Some).map_err(|message| {
            let is_too_long = message.ends_with(duration::TOO_LONG);
            syn::Error::new(span, if is_too_long { format!("{message}; {advice}") } else { message })
        });
    }

    let message = match ungrouped(&expr) {
        Expr::Lit(ExprLit { lit: number @ (Lit::Int(_) | Lit::Float(_)), .. }) => {
            let number = number.to_token_stream();
            format!("`{key}` needs a unit, such as `\"{number}s\"` or `\"{number}ms\"`")
        }
        Expr::Path(path) if path.path.is_ident("none") => {
            format!("`none` needs quotes; write `{key} = \"none\"` for {none_means}")
        }
        Expr::Lit(_) | Expr::Unary(ExprUnary { op: UnOp::Neg(_), .. }) => what,
        _ => return Ok(Limit::Expression(Box::new(expr))),
    };
    Err(syn::Error::new(span, message))
}

/// Returns the text of a literal that may be a duration, such as `"5s"`, `5s` or `1.5h`.
pub(super) fn duration_text(expr: &Expr) -> Option<String> {
    let Expr::Lit(ExprLit { lit, .. }) = ungrouped(expr) else { return None };
    let digits = match lit {
        Lit::Str(text) => return Some(text.value()),
        Lit::Int(number) => number.base10_digits(),
        Lit::Float(number) => number.base10_digits(),
        _ => return None,
    };

    // The compiler reads an unquoted `5s` as one number literal with the suffix `s`.
    let unit = lit.suffix();
    (!unit.is_empty()).then(|| format!("{digits}{unit}"))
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

pub(crate) fn crate_path(key: &Ident, input: ParseStream<'_>) -> syn::Result<syn::Path> {
    const WHAT: &str = "`crate` takes the path of zklock, such as `crate = my_crate::zklock`";
    let span = equals(key, input, WHAT)?;
    input.call(syn::Path::parse_mod_style).map_err(|_| syn::Error::new(span, WHAT))
}

pub(crate) fn value(key: &Ident, input: ParseStream<'_>, what: &str) -> syn::Result<Expr> {
    let what = format!("`{key}` takes {what}");
    let span = equals(key, input, &what)?;
    input.parse().map_err(|_| syn::Error::new(span, what))
}

/// Parses the `=` after `key`, and returns the span that an error about the value should point at.
/// `what` is the error message if the `=` is missing.
pub(crate) fn equals(key: &Ident, input: ParseStream<'_>, what: &str) -> syn::Result<Span> {
    let error_span = |input: ParseStream<'_>| {
        if input.is_empty() || input.peek(Token![,]) { key.span() } else { input.span() }
    };
    input.parse::<Token![=]>().map_err(|_| syn::Error::new(error_span(input), what))?;
    Ok(error_span(input))
}

#[cfg(test)]
mod tests {
    use syn::parse::Parser;

    use super::*;

    #[test]
    fn no_message_offers_none_as_an_unlimited_period() {
        for value in ["= \"99999999999999999999h\"", "= none"] {
            for key in ["at_least", "wait"] {
                let parse = |input: ParseStream<'_>| limit(&Ident::new(key, Span::call_site()), input);
                let message = parse.parse_str(value).map(drop).unwrap_err().to_string();
                assert_eq!(message.ends_with("for no limit"), key == "wait", "{message}");
            }
        }
    }
}
