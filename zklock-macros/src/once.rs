use std::time::Duration;

use proc_macro2::{Ident, Span};
use syn::{LitStr, Signature, Token, parse::ParseStream, token::Paren};

use crate::{
    errors::Errors,
    injected::Injected,
    template::{self, Part},
    values::{self, Limit},
};

/// `once`, `same` and `keep` as they are written.
#[derive(Default)]
pub(crate) struct OnceArgs {
    once: Option<(Span, Option<LitStr>)>,
    same: Option<LitStr>,
    keep: Option<(Span, Limit)>,
}

/// What makes a call happen once.
pub(crate) struct Once {
    /// That of the path with `{}` for each value.
    pub(crate) template: Option<String>,
    /// Empty: once for each path.
    pub(crate) key: Vec<Part>,
    /// What a repeat must agree in; empty for nothing.
    pub(crate) same: Vec<Part>,
    /// Where the values are.
    pub(crate) span: Span,
    pub(crate) keep: Option<Duration>,
}

impl OnceArgs {
    pub(crate) fn option(&mut self, key: &Ident, input: ParseStream<'_>) -> syn::Result<()> {
        match key.to_string().as_str() {
            "once" if input.peek(Token![=]) => {
                let what = "`once` takes what tells one effect from the next, such as `once = \"{key}\"`; alone it means once for \
                            each path";
                self.once = Some((key.span(), Some(values::text(key, input, what)?)));
            }
            "once" if input.peek(Paren) => return Err(input.error("write `once`, or `once = \"{key}\"`")),
            "once" => self.once = Some((key.span(), None)),
            "same" => {
                let what = "`same` takes what a repeat must agree in with the first call, such as `same = \"{amount} {account}\"`";
                self.same = Some(values::text(key, input, what)?);
            }
            _ => {
                let keep = values::limit(key, input)?;
                if let Limit::Some(Duration::ZERO) = keep {
                    let message = "what is kept for no time happens again: write `\"none\"`, or leave `keep` out, to remember it for \
                                   ever";
                    return Err(syn::Error::new(key.span(), message));
                }
                if let Limit::Expression(expr) = &keep {
                    return Err(syn::Error::new_spanned(
                        expr,
                        "`keep` takes a text, such as `\"30d\"`, or `\"none\"`",
                    ));
                }
                self.keep = Some((key.span(), keep));
            }
        }
        Ok(())
    }

    pub(crate) fn plan(
        self,
        template: Option<String>,
        is_transactional: bool,
        sig: &Signature,
        injected: &Injected,
        errors: &mut Errors,
    ) -> Option<Once> {
        let Some((span, key)) = self.once else {
            if let Some(same) = &self.same {
                errors.at(same, "`same` is for calls that happen once: add `once = \"{key}\"`");
            }
            if let Some((keep, _)) = self.keep {
                errors.on(
                    keep,
                    "`keep` says how long a call is remembered that happens once: add `once = \"{key}\"`",
                );
            }
            return None;
        };
        if !is_transactional {
            errors.on(
                span,
                "what happens once is what the transaction writes, since the record of it is committed with it: add \
                 `transactional`",
            );
        }
        let mut parts = |text: &LitStr, constant: &str| {
            let parts = template::text(text, sig, injected, errors);
            if !parts.iter().any(|part| matches!(part, Part::Value { .. })) && !text.value().contains('{') {
                errors.at(text, constant);
            }
            parts
        };
        let at = key.as_ref().map_or(span, LitStr::span);
        let key = key.map(|key| {
            parts(
                &key,
                "this is the same for every call, so that all but the first would do nothing: name the argument that tells them \
                 apart, `once = \"{key}\"`; or write `once` alone, if once for each path is meant",
            )
        });
        let same = self.same.map(|same| {
            parts(&same, "this is the same for every call: name the arguments that must not change, `same = \"{amount}\"`")
        });
        Some(Once {
            template,
            key: key.unwrap_or_default(),
            same: same.unwrap_or_default(),
            span: at,
            keep: match self.keep {
                Some((_, Limit::Some(keep))) => Some(keep),
                _ => None,
            },
        })
    }
}
