//! Parses the options that select a lock kind other than the mutex: `read`, `write`, `permits` and
//! `ttl`.

use proc_macro2::Ident;
use syn::{Expr, ExprLit, Lit, Token, parse::ParseStream};

use super::values::{Limit, limit, value};

pub(crate) struct KindArg {
    pub(crate) key: Ident,
    pub(crate) kind: Kind,
}

pub(crate) enum Kind {
    Read,
    Write,
    Permits(Box<Expr>),
    Ttl(u32),
    TtlExpression(Box<Expr>),
}

impl KindArg {
    /// Parses the option `key`. If the attribute has already selected a lock kind, `earlier` holds
    /// that kind and a different one is an error.
    pub(crate) fn parse(key: &Ident, input: ParseStream<'_>, earlier: Option<&Self>) -> syn::Result<Self> {
        if let Some(Self { key: earlier, .. }) = earlier.filter(|earlier| earlier.key != *key) {
            let message = format!(
                "`{earlier}` and `{key}` select different kinds of lock; keep only one of \
                 them"
            );
            return Err(syn::Error::new(key.span(), message));
        }

        let kind = match key.to_string().as_str() {
            "permits" => permits(key, input)?,
            "ttl" => ttl(key, input)?,
            _ if input.peek(Token![=]) => {
                return Err(input.error(format!("`{key}` takes no value; write `{key}` alone")));
            }
            "read" => Kind::Read,
            _ => Kind::Write,
        };

        Ok(Self { key: key.clone(), kind })
    }
}

fn permits(key: &Ident, input: ParseStream<'_>) -> syn::Result<Kind> {
    const WHAT: &str = "a number from 1 to 10000, or an expression of type `u32`";
    let expr = value(key, input, WHAT)?;
    let is_valid = match &expr {
        Expr::Lit(ExprLit { lit: Lit::Int(number), .. }) => {
            matches!(number.base10_parse::<u32>(), Ok(1..=10_000))
        }
        expr => !matches!(expr, Expr::Lit(_)),
    };
    if !is_valid {
        return Err(syn::Error::new_spanned(expr, format!("`permits` takes {WHAT}")));
    }
    Ok(Kind::Permits(Box::new(expr)))
}

fn ttl(key: &Ident, input: ParseStream<'_>) -> syn::Result<Kind> {
    const LONGEST: u32 = 30 * 24 * 60 * 60 * 1000;
    let millis = match limit(key, input)? {
        Limit::Expression(ttl) => return Ok(Kind::TtlExpression(ttl)),
        Limit::Some(ttl) => u32::try_from(ttl.as_millis()).ok(),
        Limit::Default | Limit::None => None,
    };
    match millis {
        Some(millis @ 1000..=LONGEST) => Ok(Kind::Ttl(millis)),
        _ => Err(syn::Error::new(key.span(), "`ttl` takes a duration from `\"1s\"` to `\"30d\"`")),
    }
}
