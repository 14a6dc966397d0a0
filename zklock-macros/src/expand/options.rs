//! Generates the values that describe the attribute's options to the runtime.

use std::time::Duration;

use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;

use super::{
    Expansion,
    spans::{for_errors, local, respan},
};
use crate::{
    parse::{kind::Kind, path::Repeat, values::Limit},
    plan::{
        Path,
        template::{Part, Template},
    },
};

impl Expansion<'_> {
    pub(super) fn path(&self, path: &Path) -> TokenStream {
        let rt = &self.rt;
        let Template { span, segments, .. } = match path {
            Path::Template(template) => template,
            Path::Expression(path) => return quote!(#rt::ready_path(#path)),
            Path::List(paths) => return self.list(paths),
            Path::NoLock => return quote!(#rt::no_path()),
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
        quote!({ let mut #list = #rt::PathList::new(); #(#pushes)* #list.finish() })
    }

    /// Generates the runtime's `Spec`, which holds the function name, `timeout`, `wait` and
    /// the path template.
    ///
    /// Returns a statement that declares the value and an expression that borrows it. A constant
    /// value uses an inline `const` block instead of an item, so that no name leaks into the user's
    /// scope.
    pub(super) fn spec(&self) -> (TokenStream, TokenStream) {
        let Self { plan, name, rt, .. } = self;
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

    /// Generates the statement that evaluates the period of `at_least`, before the lock is requested.
    pub(super) fn bind_period(&self) -> Option<TokenStream> {
        let value = self.limit(self.plan.at_least.as_ref()?);
        let period = local("period");
        Some(quote!(let #period = #value;))
    }

    /// Wraps `enter`, the future that acquires the lock, if the function has `at_least`.
    pub(super) fn with_period(&self, enter: TokenStream) -> TokenStream {
        let rt = &self.rt;
        let period = local("period");
        if self.plan.at_least.is_some() { quote!(#rt::with_period(#enter, #period)) } else { enter }
    }

    /// Generates a constant slice that describes the text and the placeholders of `parts` to the
    /// runtime.
    pub(super) fn parts(&self, parts: &[Part]) -> TokenStream {
        let rt = &self.rt;
        let parts = parts.iter().map(|part| match part {
            Part::Text(text) => quote!(#rt::Part::Text(#text)),
            Part::Value { name, .. } => quote!(#rt::Part::Value(#name)),
        });
        quote!(&[#(#parts),*])
    }

    pub(super) fn limit(&self, limit: &Limit) -> TokenStream {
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

/// Returns the text of the path's template for use as a metric label, or `None` if there is no path or an
/// expression builds it. The templates of a list are joined with commas.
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
        Path::Expression(_) | Path::NoLock => None,
        Path::List(paths) => {
            Some(paths.iter().map(|(path, _)| template(path)).collect::<Option<Vec<_>>>()?.join(","))
        }
    }
}

/// Generates a slice of references to the values of the placeholders in `parts`.
///
/// The references get the `span` of the string literal, so that an error about a missing `Display`
/// implementation points at the literal.
pub(super) fn values<'a>(parts: impl IntoIterator<Item = &'a Part>, span: Span) -> TokenStream {
    let values = parts.into_iter().filter_map(|part| match part {
        Part::Text(_) => None,
        Part::Value { value, .. } => Some(quote_spanned!(for_errors(span)=> &#value)),
    });
    quote!(&[#(#values),*])
}
