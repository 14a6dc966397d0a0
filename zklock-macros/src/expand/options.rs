//! Generates the values that describe the attribute's options to the runtime.

use std::time::Duration;

use proc_macro2::{Ident, Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;

use super::{
    Expansion,
    spans::{for_errors, local, local_at, respan},
};
use crate::{
    parse::{kind::Kind, path::Repeat, values::Limit},
    plan::{
        Once, Path,
        template::{Part, Template},
    },
    syntax::mentions,
};

impl Expansion<'_> {
    pub(super) fn path(&self, path: &Path) -> TokenStream {
        let rt = &self.rt;
        let Template { span, segments, .. } = match path {
            Path::Template(template) => template,
            Path::Expression(path) => return quote!(#rt::ready_path(#path)),
            Path::List(paths) => return self.list(paths),
        };
        let parts = segments.iter().map(|segment| self.parts(segment));
        let values = values(segments.iter().flatten(), *span);
        quote!(#rt::path(const { &[#(#parts),*] }, #values))
    }

    fn list(&self, paths: &[(Path, Option<Repeat>)]) -> TokenStream {
        let rt = &self.rt;
        let list = local("list");
        let pushes = paths.iter().map(|(path, repeat)| {
            let path = self.path(path);
            let Some(Repeat { pat, items }) = repeat else { return quote!(#list.push(#path);) };
            quote!(for #pat in #items { #list.push(#path); if #list.is_refused() { break; } })
        });
        if paths.iter().any(|(_, repeat)| repeat.is_some()) {
            return quote!({ let mut #list = #rt::path_list(); #(#pushes)* #list.finish() });
        }
        quote!(#rt::paths({ let mut #list = ::std::vec::Vec::new(); #(#pushes)* #list }))
    }

    /// Generates the statements that build the idempotency key for `once`. The statements run
    /// before the lock is acquired.
    pub(super) fn once(&self, once: &Once, path: &Ident) -> TokenStream {
        let rt = &self.rt;
        let core = quote!(#rt::core);
        let Once { template, key, same, span, keep, name } = once;

        let option = |value: Option<TokenStream>| {
            value.map_or_else(
                || quote!(#core::option::Option::None),
                |value| quote!(#core::option::Option::Some(#value)),
            )
        };

        let template = option(template.as_ref().map(|template| quote!(#template)));
        let key_values = values(key, *span);
        let same_values = self.compared(same, *span);
        let key = self.parts(key);
        let same = self.parts(same);

        let binding = local("once");
        let (once, path) = match self.plan.path {
            Path::List(_) => (quote!(#rt::once_all), quote!(&#path)),
            Path::Template(_) | Path::Expression(_) => (quote!(#rt::once), quote!(#path)),
        };

        let rename = name.as_ref().map(|name| quote!(let #binding = #rt::with_name(#binding, #name);));
        let set_keep = matches!(keep, Limit::Expression(_)).then(|| {
            let keep = self.limit(keep);
            quote!(let #binding = #rt::with_keep(#binding, #keep);)
        });
        let keep = option(if let Limit::Some(keep) = keep { Some(self.duration(*keep)) } else { None });

        let answers = local("answers");
        let codec = self.codec();
        let or_equal = self.or_equal(&answers);

        quote! {
            let #binding = #once(
                const { &#rt::OnceSpec {
                    function: {
                        fn here() -> &'static #core::primitive::str {
                            #core::any::type_name_of_val(&here)
                        }
                        here
                    },
                    template: #template,
                    key: #key,
                    same: #same,
                    keep: #keep,
                } },
                #path,
                #key_values,
                #same_values,
            );
            #rename
            #set_keep
            let #answers = #codec;
            #or_equal
        }
    }

    /// Generates the statement that lets `answers` use the `PartialEq` of the result, if it has one. A
    /// return type with `impl` cannot be named, so it gets no such statement.
    fn or_equal(&self, answers: &Ident) -> Option<TokenStream> {
        let rt = &self.rt;
        let (output, _) = self.plan.shape.output();
        let returns = local("returns");

        (!mentions(output.to_token_stream(), "impl")).then(|| {
            quote! {
                let #answers = {
                    use #rt::equal::{ZklockCannotCompare as _, ZklockComparesError as _, ZklockComparesValue as _};
                    let #returns = &&#rt::Returns::<#output>(#rt::core::marker::PhantomData);
                    #rt::equal::or_equal(#answers, [#returns.equal_value(), #returns.equal_error()])
                };
            }
        })
    }

    /// Generates a slice with the text of each placeholder of `same`. The type of the value selects
    /// the method that makes the text.
    fn compared(&self, parts: &[Part], span: Span) -> TokenStream {
        let rt = &self.rt;
        let texts = parts.iter().filter_map(|part| {
            let Part::Value { value, .. } = part else { return None };
            let same = respan(&quote!(#rt::Same), span);
            let here = Span::mixed_site().located_at(for_errors(span));
            let text = quote_spanned!(here=> (&&&&&#same(&#value)).compared_text());
            Some(quote!({ use #rt::same::*; #text }))
        });
        quote!(&[#(#texts),*])
    }

    /// Generates the functions that store and replay the return value. An error about a missing
    /// `Replay` implementation points at the return type.
    fn codec(&self) -> TokenStream {
        let rt = &self.rt;
        let (output, _) = self.plan.shape.output();
        let commit_if = self.plan.transaction.as_ref().and_then(|transaction| transaction.commit_if.as_ref());
        let commit_if = match commit_if {
            Some(commit_if) if !mentions(output.to_token_stream(), "impl") => commit_if,
            _ => return self.at_output(&quote!(#rt::answers())),
        };

        // `commit_if` may commit an `Err`, so the type of the error selects a method that stores the
        // error too, if there is one. Otherwise the deprecated method of `ZklockStoresOk` makes the
        // compiler warn. The macro sees only the predicate's name, and a warning about a harmless
        // predicate would break builds that deny warnings, so only `is_err` imports that trait.
        let commits_errors = commit_if.path.segments.last().is_some_and(|last| last.ident == "is_err");
        let warning = commits_errors.then(|| quote!(ZklockStoresOk as _));
        let method = local_at("stored_result_of_commit_if", commit_if.span());
        quote!({
            use #rt::returns::{ZklockReplays as _, ZklockStoresErrors as _, #warning};
            (&&&#rt::Returns::<#output>(#rt::core::marker::PhantomData)).#method()
        })
    }

    /// Generates the runtime's `Spec`, which holds the function name, `fair`, `timeout`, `wait` and
    /// the path template.
    ///
    /// Returns a statement that declares the value and an expression that borrows it. A constant
    /// value uses an inline `const` block instead of an item, so that no name leaks into the user's
    /// scope.
    pub(super) fn spec(&self) -> (TokenStream, TokenStream) {
        let Self { plan, name, rt, .. } = self;
        let fair = plan.fair;
        let timeout = self.limit(&plan.timeout);
        let wait = self.limit(&plan.wait);
        let template = if let Some(template) = template(&plan.path) {
            quote!(#rt::core::option::Option::Some(#template))
        } else {
            quote!(#rt::core::option::Option::None)
        };

        let value = quote! {
            #rt::Spec {
                function: #rt::core::concat!(#rt::core::module_path!(), "::", #name),
                fair: #fair,
                timeout: #timeout,
                wait: #wait,
                template: #template,
            }
        };

        let spec = local("spec");
        if let (Limit::Expression(_), _) | (_, Limit::Expression(_)) = (&plan.timeout, &plan.wait) {
            // A separate `let` statement ends the temporary borrows of the user's expressions
            // before the first await.
            return (quote!(let #spec = #value;), quote!(&#spec));
        }
        (quote!(let #spec = const { &#value };), quote!(#spec))
    }

    /// Generates the lock's value of the runtime's `Kind` enum.
    pub(super) fn kind(&self) -> TokenStream {
        let Self { plan, rt, .. } = self;
        match &plan.kind {
            None if plan.fair => quote!(#rt::Kind::Fair),
            None => quote!(#rt::Kind::Unfair),
            Some(Kind::Read) => quote!(#rt::Kind::Read),
            Some(Kind::Write) => quote!(#rt::Kind::Write),
            Some(Kind::Permits(permits)) => quote!(#rt::Kind::Permit(#permits)),
            Some(Kind::Ttl(millis)) => quote!(#rt::Kind::Ttl(#millis)),
            Some(Kind::TtlExpression(ttl)) => quote!(#rt::Kind::ttl(#ttl)),
        }
    }

    /// Generates the two statements of `at_least`. The first evaluates the period before the lock is
    /// requested, and the second starts the period once the lock is granted.
    pub(super) fn at_least(&self) -> Option<(TokenStream, TokenStream)> {
        let rt = &self.rt;
        let value = self.limit(self.plan.at_least.as_ref()?);
        let [period, call] = ["period", "call"].map(local);
        Some((quote!(let #period = #value;), quote!(#rt::keep_at_least(&#call, #period);)))
    }

    /// Wraps `enter`, the future that acquires the lock, if the function has `at_least`.
    pub(super) fn with_period(&self, enter: TokenStream) -> TokenStream {
        let rt = &self.rt;
        let period = local("period");
        if self.plan.at_least.is_some() { quote!(#rt::enter_with_period(#enter, #period)) } else { enter }
    }

    /// Generates a constant slice that describes the text and the placeholders of `parts` to the
    /// runtime.
    fn parts(&self, parts: &[Part]) -> TokenStream {
        let rt = &self.rt;
        let parts = parts.iter().map(|part| match part {
            Part::Text(text) => quote!(#rt::Part::Text(#text)),
            Part::Value { name, .. } => quote!(#rt::Part::Value(#name)),
        });
        quote!(&[#(#parts),*])
    }

    fn limit(&self, limit: &Limit) -> TokenStream {
        let rt = &self.rt;
        match limit {
            Limit::Expression(limit) => {
                let convert = respan(&quote!(#rt::limit), limit.span());
                quote_spanned!(for_errors(limit.span())=> #convert(#limit))
            }
            Limit::Default => quote!(#rt::Limit::Default),
            Limit::None => quote!(#rt::Limit::None),
            Limit::Some(duration) => {
                let duration = self.duration(*duration);
                quote!(#rt::Limit::Some(#duration))
            }
        }
    }

    pub(super) fn duration(&self, duration: Duration) -> TokenStream {
        let rt = &self.rt;
        let (secs, nanos) = (duration.as_secs(), duration.subsec_nanos());
        quote!(#rt::core::time::Duration::new(#secs, #nanos))
    }
}

/// Returns the text of the path's template for use as a metric label, or `None` if the path is an
/// expression. The templates of a list are joined with commas.
fn template(path: &Path) -> Option<String> {
    match path {
        Path::Template(Template { segments, .. }) => {
            let mut text = String::new();
            for segment in segments {
                text.push('/');
                for part in segment {
                    match part {
                        Part::Text(literal) => text.push_str(literal),
                        Part::Value { name, .. } => text.extend(["{", name, "}"]),
                    }
                }
            }
            Some(text)
        }
        Path::Expression(_) => None,
        Path::List(paths) => {
            Some(paths.iter().map(|(path, _)| template(path)).collect::<Option<Vec<_>>>()?.join(","))
        }
    }
}

/// Generates a slice of references to the values of the placeholders in `parts`.
///
/// The references get the `span` of the string literal, so that an error about a missing `Display`
/// implementation points at the literal.
fn values<'a>(parts: impl IntoIterator<Item = &'a Part>, span: Span) -> TokenStream {
    let values = parts.into_iter().filter_map(|part| match part {
        Part::Text(_) => None,
        Part::Value { value, .. } => Some(quote_spanned!(for_errors(span)=> &#value)),
    });
    quote!(&[#(#values),*])
}
