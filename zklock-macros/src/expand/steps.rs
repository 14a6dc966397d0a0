//! Generates the steps that differ between an async function, which awaits, and a `blocking` one.

use proc_macro2::TokenStream;
use quote::quote;
use syn::token::Brace;

use super::{
    Expansion,
    spans::{covered_block, local},
};
use crate::plan::UntilCommit;

impl Expansion<'_> {
    /// Generates the expression that yields the output of `future`.
    pub(super) fn wait(&self, future: &TokenStream) -> TokenStream {
        let rt = &self.rt;
        if self.plan.blocking.is_some() {
            quote!(#rt::blocking::wait(#future))
        } else {
            quote!(#future.await)
        }
    }

    /// Does the same for `enter`, the future that acquires the lock. Also returns the statement that must come
    /// first. `locks` is the optional `Locks`.
    pub(super) fn wait_for_lock(
        &self,
        enter: &TokenStream,
        locks: &TokenStream,
    ) -> (TokenStream, TokenStream) {
        let Some(option) = self.plan.blocking else { return (TokenStream::new(), self.wait(enter)) };
        let rt = &self.rt;
        let blocking = local("blocking");
        let has_transaction = matches!(self.plan.until_commit, Some(UntilCommit::Given(_)));
        let new = if has_transaction { quote!(in_transaction) } else { quote!(new) };
        let reentry = if option.is_reentrant { quote!(Allowed) } else { quote!(Refused) };

        let entered = if self.plan.job.is_some() {
            quote!(#blocking.enter_job(#enter))
        } else {
            quote!(#blocking.enter(#rt::blocking::Reentry::#reentry, #enter))
        };
        (quote!(let mut #blocking = #rt::blocking::BlockingCall::#new(#locks);), entered)
    }

    /// Wraps `statements` in an async block or a closure. `capture` is `move` or empty.
    pub(super) fn deferred(
        &self,
        brace: Brace,
        capture: &TokenStream,
        statements: &TokenStream,
    ) -> TokenStream {
        let block = covered_block(brace, statements);
        if self.plan.blocking.is_some() {
            // The compiler reports a missing final `Ok` at the start of the closure.
            let start = self.at_output(&quote!(#capture ||));
            quote!(#start #block)
        } else {
            quote!(async #capture #block)
        }
    }

    /// Generates the expression that runs a [`deferred`](Self::deferred) `body` under the lock.
    pub(super) fn run(&self, body: &TokenStream) -> TokenStream {
        let rt = &self.rt;
        let call = local("call");
        if self.plan.blocking.is_some() {
            quote!(#rt::blocking::run(&#call, #body))
        } else {
            quote!(#rt::run(&#call, #body).await)
        }
    }
}
