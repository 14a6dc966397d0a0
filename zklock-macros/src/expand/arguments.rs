//! Generates the code for arguments through which a caller may pass in its transaction.

use proc_macro2::{Ident, TokenStream};
use quote::{ToTokens, quote};
use syn::{Type, token::Brace};

use super::{Expansion, connections::Candidate, spans::local};
use crate::{plan::UntilCommit, syntax::mentions};

impl Expansion<'_> {
    /// Generates the statements that describe the arguments whose type has no name. They come before
    /// the options are evaluated, because an option such as `path` may consume an argument.
    pub(super) fn describe_values(&self) -> TokenStream {
        let rt = &self.rt;
        let describe = |(index, Candidate { cfgs, name, ty, .. }): (usize, &Candidate)| {
            let described = description(index);
            ty.is_none().then(|| quote!(#(#cfgs)* let #described = #rt::Argument::of_value(&#name);))
        };
        self.candidates.iter().enumerate().filter_map(describe).collect()
    }

    /// Wraps `statements` in an async block that first decides whether the transaction of an enclosing
    /// call keeps the lock. `return_type_hint` must come first in that block.
    pub(super) fn keeping_lock(
        &self,
        brace: Brace,
        return_type_hint: &TokenStream,
        statements: &TokenStream,
    ) -> TokenStream {
        let rt = &self.rt;
        let block = |first: TokenStream| {
            self.deferred(brace, &quote!(move), &quote!(#return_type_hint #first #statements))
        };

        match &self.plan.until_commit {
            // Without a database feature, no enclosing call has a transaction. A blocking function cannot use one.
            _ if !cfg!(feature = "transactional") || self.plan.blocking.is_some() => {
                return block(TokenStream::new());
            }
            Some(UntilCommit::Enclosing) => return block(quote!(#rt::keep_until_commit();)),
            Some(UntilCommit::Never) => return block(quote!(#rt::release_on_return();)),
            Some(UntilCommit::Given(_)) => return block(TokenStream::new()),
            None if self.candidates.is_empty() => return block(TokenStream::new()),
            None => {}
        }

        let guess = self.guess();
        let output = self.plan.shape.output().0;
        // These return types cannot be written in an expression.
        if ["impl", "!"].into_iter().any(|word| mentions(output.to_token_stream(), word)) {
            return block(guess);
        }

        let body = block(quote!(#guess #rt::Returning::<#output>::start_watching().await;));
        quote!({
            use #rt::NotWatched as _;
            #rt::Returning::<#output>::watched(#body)
        })
    }

    /// Generates a statement that keeps the lock until the transaction of an enclosing call ends, if
    /// an argument can reach that transaction.
    fn guess(&self) -> TokenStream {
        let Self { candidates, rt, .. } = self;
        let arguments =
            candidates.iter().enumerate().map(|(index, Candidate { cfgs, name, ty, is_mutable })| {
                let argument = if let Some(ty) = ty {
                    // No `&mut` reference is `UnwindSafe`, so the probe examines its referent.
                    let probed = match ty {
                        Type::Reference(reference) if reference.mutability.is_some() => {
                            match &*reference.elem {
                                Type::Paren(inner) => &inner.elem,
                                referent => referent,
                            }
                        }
                        ty => ty,
                    };
                    quote!(#rt::Argument::of_type::<#ty>(#rt::Probe::<#probed>::IS_READ_ONLY))
                } else {
                    description(index).into_token_stream()
                };

                if *is_mutable {
                    quote!(#(#cfgs)* #rt::Argument::at(#argument, #rt::Referent(&*#name).address()))
                } else {
                    quote!(#(#cfgs)* #argument)
                }
            });

        quote!({
            use #rt::Fallback as _;
            #rt::keep_lock(&[#(#arguments),*]);
        })
    }

    /// Generates a check of each `&mut` parameter, followed by `rest`.
    ///
    /// On MySQL, a transaction that the caller passed in may read from a snapshot that is older
    /// than the lock, and the runtime must stop it from committing writes that are based on stale
    /// reads. If the check itself fails, the generated code returns the error instead of running
    /// `rest`.
    pub(super) fn check_snapshots(&self, call: &Ident, rest: TokenStream) -> TokenStream {
        let rt = &self.rt;
        let mutable = self.candidates.iter().filter(|each| each.is_mutable && each.cfgs.is_empty());
        let names: Vec<_> = mutable.map(|each| &each.name).collect();
        if names.is_empty() && !self.waits_for_writers() {
            return rest;
        }

        let error = local("error");
        let err = quote!(#rt::core::result::Result::Err);
        let wait = self.waits_for_writers().then(
            || quote!(if let #err(#error) = #rt::wait_for_writers(&mut #call).await { #err(#error) } else),
        );

        quote! {
            let mut #call = #call;
            #(if let #err(#error) = {
                use #rt::Unwatched as _;
                #rt::Snapshot(&mut *#names).watch(&mut #call).await
            } {
                #err(#error)
            } else)* #wait {
                #rest
            }
        }
    }

    /// Passes the `until_commit = false` of a plain lock to `enter`, which then allows that lock beside the
    /// transactions of other functions.
    pub(super) fn mark_if_not_kept(&self, enter: &TokenStream) -> TokenStream {
        let Self { plan, rt, .. } = self;
        let is_plain = plan.job.is_none() && plan.transaction.is_none();
        if is_plain && matches!(plan.until_commit, Some(UntilCommit::Never)) {
            quote!(#rt::enter_not_kept(#enter))
        } else {
            enter.clone()
        }
    }

    /// Returns whether the function has a bare `until_commit`, and could be called inside a transaction.
    pub(super) fn waits_for_writers(&self) -> bool {
        let plan = self.plan;
        let is_plain = plan.blocking.is_none() && plan.job.is_none() && plan.transaction.is_none();
        cfg!(feature = "transactional")
            && is_plain
            && matches!(plan.until_commit, Some(UntilCommit::Enclosing))
    }
}

/// Returns the variable that describes the candidate at `index`.
fn description(index: usize) -> Ident {
    local(&format!("argument_{index}"))
}
