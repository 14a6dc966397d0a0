//! Generates the code for `until_commit` and `ignore_transactions`, which say whether the caller's transaction keeps
//! the lock.

use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::{FnArg, Pat, Type, spanned::Spanned, token::Brace, visit_mut::VisitMut as _};

use super::{
    Expansion, InferImplTrait,
    spans::{covered_block, local, respan},
};
use crate::{
    plan::{Given, Passing, UntilCommit},
    syntax::{mentions, ungrouped},
};

impl Expansion<'_> {
    /// Generates the value that says whether an enclosing transaction keeps the lock of a call without a transaction.
    pub(super) fn keeping(&self) -> TokenStream {
        let Self { plan, rt, .. } = self;
        match plan.until_commit {
            Some(UntilCommit::Never) => quote!(#rt::Keeping::Never),
            Some(UntilCommit::Enclosing) => quote!(#rt::Keeping::Required),
            _ if plan.blocking.is_some() => quote!(#rt::Keeping::Impossible),
            _ => quote!(#rt::Keeping::ByDefault),
        }
    }

    /// Puts the step that gives the lock to the enclosing transactions before `run`, the body of a call that has a
    /// transaction of its own.
    pub(super) fn keeping_for_enclosing(&self, run: TokenStream) -> TokenStream {
        let Self { plan, rt, .. } = self;
        if !matches!(plan.until_commit, Some(UntilCommit::Enclosing)) {
            return run;
        }

        let [call, error] = ["call", "error"].map(local);
        let result = quote!(#rt::core::result::Result);
        quote! {
            match #rt::keep_for_enclosing(&#call).await {
                #result::Ok(()) => #run,
                #result::Err(#error) => #result::Err(#error),
            }
        }
    }

    /// Generates the call that acquires the lock for the transaction.
    pub(super) fn enter_given(&self, given: &Given, request: &TokenStream) -> TokenStream {
        let Self { plan, rt, .. } = self;
        let tx = self.borrow(given);
        let has_key = plan.once.is_some();
        quote!(#rt::until_commit::enter(#request, #tx, #has_key))
    }

    /// Generates a statement that never runs, and that fails to compile if `once` would use a caller's transaction
    /// on MySQL or SQLite.
    pub(super) fn check_database_of_once(&self) -> Option<TokenStream> {
        let Self { plan, rt, .. } = self;
        let (Some(UntilCommit::Given(given)), Some(_)) = (&plan.until_commit, &plan.once) else {
            return None;
        };

        let tx = self.borrow(given);
        let method = respan(&quote!(.zklock_check_database()), given.tx.span());
        Some(quote! {
            if false {
                use #rt::once_database::methods::*;
                (&#rt::once_database::probe(#tx)) #method;
            }
        })
    }

    /// Generates the code that claims the idempotency key, runs `body` and stores its result.
    pub(super) fn once_in_given(
        &self,
        given: &Given,
        brace: Brace,
        binds: &TokenStream,
        body: &TokenStream,
    ) -> TokenStream {
        let rt = &self.rt;
        let [call, once, answers, key, out, error] =
            ["call", "once", "answers", "key", "out", "error"].map(local);
        let result = quote!(#rt::core::result::Result);
        let flow = quote!(#rt::core::ops::ControlFlow);

        let tx = self.borrow(given);
        let lend_guard = self.lend_guard();
        let commits = self.at_output(&quote!(#rt::Commits::commits));

        // The transaction is needed after the body, so the body must not take its argument away.
        let (reborrow, capture) = match &given.passing {
            Passing::Shared => (None, quote!(move)),
            Passing::Exclusive(name) => (
                Some(quote!(#[allow(unused_mut, unused_variables)] let mut #name = &mut *#name;)),
                quote!(move),
            ),
            Passing::ExclusiveSelf | Passing::Owned => (None, TokenStream::new()),
        };

        let hint = self.return_type_hint();
        let mut block = TokenStream::new();
        let body =
            if let Passing::ExclusiveSelf = given.passing { reborrow_self(body) } else { body.clone() };
        brace.surround(&mut block, |tokens| tokens.extend(body));

        let claim = self.wait(&quote!(#rt::until_commit::claim(&mut #call, #tx, #once, &#answers)));
        let run =
            self.run(&self.deferred(brace, &capture, &quote!(#hint #binds #[allow(unused_braces)] #block)));
        let finish =
            self.wait(&quote!(#rt::until_commit::finish(#call, #tx, #key, &#answers, #out, #commits)));
        let abandon = self.wait(&quote!(#rt::abandon(#call, #error)));

        quote! {
            let mut #call = #call;
            let #key = match #claim {
                #result::Ok(#flow::Break(#out)) => return #out,
                #result::Ok(#flow::Continue(#key)) => #result::Ok(#key),
                #result::Err(#error) => #result::Err(#error),
            };
            match #key {
                #result::Ok(#key) => {
                    let #out = {
                        #lend_guard
                        #reborrow
                        #run
                    };
                    #finish
                }
                #result::Err(#error) => #abandon,
            }
        }
    }

    /// Makes a call without `once` tell the runtime whether `run` has yielded a success. A failure may contain the
    /// error of an inner call, and so may an `impl Trait`, whose type the compiler does not know yet.
    pub(super) fn noting_output(&self, run: TokenStream) -> TokenStream {
        let Self { plan, rt, .. } = self;
        let mut output = plan.shape.output().0.clone();
        let is_unknown = matches!(ungrouped(&output), Type::Never(_) | Type::ImplTrait(_));
        if is_unknown || !matches!(plan.until_commit, Some(UntilCommit::Given(_))) {
            return run;
        }

        // Without the type, the compiler would infer a `Result` for a body that never returns.
        InferImplTrait.visit_type_mut(&mut output);
        let [call, out] = ["call", "out"].map(local);
        quote! {
            #rt::until_commit::note_output(#run, &#call, |#out| {
                use #rt::until_commit::methods::*;
                #rt::until_commit::Output::<#output>(#out).zklock_is_success()
            })
        }
    }

    /// Makes a `blocking` body check its transaction's connection afterwards. A body that could keep the
    /// argument with that transaction stays as it is. If such a body overruns, nothing is committed, but diesel's
    /// `transaction` can return the error of its ROLLBACK instead of `Overrun`.
    pub(super) fn checking_connection(&self, brace: Brace, body: &TokenStream) -> TokenStream {
        let Self { plan, rt, sig, .. } = self;
        let (Some(_), Some(UntilCommit::Given(given))) = (plan.blocking, &plan.until_commit) else {
            return body.clone();
        };

        let lent = sig.inputs.iter().find_map(|input| {
            let FnArg::Typed(param) = input else { return None };
            let (Pat::Ident(pat), Type::Reference(reference)) = (&*param.pat, &*param.ty) else {
                return None;
            };
            let is_lent = reference.mutability.is_some() && reference.lifetime.is_none();
            let is_plain = pat.mutability.is_none() && pat.by_ref.is_none() && param.attrs.is_empty();
            (pat.ident == given.argument && is_lent && is_plain).then_some(&pat.ident)
        });

        let output = plan.shape.output().0;
        // `fn(&()) -> R` cannot contain `impl Trait` or the never type, and would give an elided lifetime
        // another meaning.
        let is_nameable =
            !["impl", "!", "_", "&"].into_iter().any(|word| mentions(output.to_token_stream(), word));
        let name = match lent {
            Some(name) if is_nameable => name,
            _ => return body.clone(),
        };

        let hint = self.return_type_hint();
        let tx = self.borrow(given);
        let mut block = TokenStream::new();
        brace.surround(&mut block, |tokens| tokens.extend(body.clone()));
        let block = covered_block(brace, &quote!(#hint _ = &#name; #[allow(unused_braces)] #block));

        quote! {
            use #rt::until_commit::GiveAway as _;
            #rt::until_commit::Lender::<fn(&()) -> #output>::zklock_lend(
                #name,
                move |#[allow(clippy::shadow_reuse)] #name| #block,
                |#[allow(clippy::shadow_reuse)] #name| #rt::until_commit::check_connection(#tx),
            )
        }
    }

    /// Generates a `&mut` reference to a value that implements `SqlTransaction`.
    pub(super) fn borrow(&self, Given { tx, .. }: &Given) -> TokenStream {
        let rt = &self.rt;
        let method = respan(&quote!(.as_zklock_transaction()), tx.span());
        quote!(&mut {
            use #rt::until_commit::{Exclusive as _, Shared as _};
            #tx #method
        })
    }
}

/// Turns the `let __self = self;` with which `#[async_trait]` starts a body into a reborrow.
fn reborrow_self(body: &TokenStream) -> TokenStream {
    let mut tokens: Vec<_> = body.clone().into_iter().collect();
    let is_move = |window: &[TokenTree]| window.iter().map(ToString::to_string).eq(["__self", "=", "self"]);
    if let Some(at) = tokens.windows(3).position(is_move) {
        tokens.splice(at + 2..at + 2, quote!(&mut *));
    }
    tokens.into_iter().collect()
}
