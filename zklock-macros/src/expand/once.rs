//! Generates the idempotency key of a function with `once`, and the functions that store its result.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;

use super::{
    Expansion,
    options::values,
    spans::{for_errors, local, local_at, respan},
};
use crate::{
    parse::{once::Scope, values::Limit},
    plan::{Once, Path, template::Part},
    syntax::mentions,
};

impl Expansion<'_> {
    /// Generates the statements that build the idempotency key for `once`. The statements run
    /// before the lock is acquired.
    pub(super) fn once(&self, once: &Once, path: &Ident) -> TokenStream {
        let rt = &self.rt;
        let core = quote!(#rt::core);
        let Once { name, key, same, span, keep, .. } = once;

        let scope = self.scope(once);
        let key_values = values(key, *span);
        let same_values = self.compared(same, *span);
        let key = self.parts(key);
        let same = self.parts(same);

        let binding = local("once");
        let (once, path) = match self.plan.path {
            Path::List(_) => (quote!(#rt::once_all), quote!(&#path)),
            Path::Template(_) | Path::Expression(_) | Path::NoLock => (quote!(#rt::once), quote!(#path)),
        };

        let set_keep = matches!(keep, Limit::Expression(_)).then(|| {
            let keep = self.limit(keep);
            quote!(let #binding = #rt::with_keep(#binding, #keep);)
        });
        let keep = if let Limit::Some(keep) = keep {
            let keep = self.duration(*keep);
            quote!(#core::option::Option::Some(#keep))
        } else {
            quote!(#core::option::Option::None)
        };

        let answers = local("answers");
        let codec = self.codec();
        let with_equality = self.with_equality(&answers);

        quote! {
            let #binding = #once(
                const { &#rt::OnceSpec {
                    name: #name,
                    scope: #scope,
                    key: #key,
                    same: #same,
                    keep: #keep,
                } },
                #path,
                #key_values,
                #same_values,
            );
            #set_keep
            let #answers = #codec;
            #with_equality
        }
    }

    /// Generates the optional text under which the keys are stored.
    pub(super) fn scope(&self, once: &Once) -> TokenStream {
        let rt = &self.rt;
        let name = &once.name;
        match &once.scope {
            Scope::Name => quote!(#rt::core::option::Option::Some(#name)),
            Scope::Template(template) => quote!(#rt::core::option::Option::Some(#template)),
            Scope::Path => quote!(#rt::core::option::Option::None),
        }
    }

    /// Generates the statement that lets `answers` use the `PartialEq` of the result, if it has one. A
    /// return type with `impl` cannot be named, so it gets no such statement.
    fn with_equality(&self, answers: &Ident) -> Option<TokenStream> {
        let rt = &self.rt;
        let (output, _) = self.plan.shape.output();
        let returns = local("returns");

        (!mentions(output.to_token_stream(), "impl")).then(|| {
            quote! {
                let #answers = {
                    use #rt::equal::{ZklockCannotCompare as _, ZklockComparesError as _, ZklockComparesValue as _};
                    let #returns = &&#rt::Returns::<#output>(#rt::core::marker::PhantomData);
                    #rt::equal::with_equality(#answers, [#returns.equal_value(), #returns.equal_error()])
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
}
