//! Generates the steps of a function with `once_per` or `cron`.

use proc_macro2::TokenStream;
use quote::quote;
use syn::spanned::Spanned;

use super::{
    Expansion, bind,
    spans::{local, respan},
};
use crate::{
    parse::job::Period,
    plan::{Job, Source, Transaction},
};

impl Expansion<'_> {
    /// Generates the statements that run `held` if the job is due, and bind the result to `out`. `locks`
    /// is the optional `Locks`.
    pub(super) fn job(
        &self,
        job: &Job,
        request: &TokenStream,
        locks: &TokenStream,
        held: &TokenStream,
    ) -> TokenStream {
        let rt = &self.rt;
        let [enter, run, error, out] = ["enter", "run", "error", "out"].map(local);
        let result = quote!(#rt::core::result::Result);
        let option = quote!(#rt::core::option::Option);

        let request = match &self.plan.transaction {
            Some(Transaction { connection, source: Source::Installed, .. }) => {
                respan(&quote!(#rt::JobTransaction::require_pool::<#connection>(#request)), connection.span())
            }
            _ => request.clone(),
        };
        let attempts = match (&job.attempts, self.plan.transaction.is_some()) {
            (None, false) => quote!(1, #rt::JobKind::Plain),
            (Some(attempts), false) => quote!(#attempts, #rt::JobKind::Plain),
            (Some(attempts), true) => quote!(#attempts, #rt::JobKind::Limited),
            (None, true) => quote!(99, #rt::JobKind::Repeated),
        };
        let enter_job = match &job.period {
            Period::Literal(length) => {
                let period = self.duration(*length);
                quote!(#rt::enter_job(#request, #period, #attempts))
            }
            Period::Expression(period) => quote!(#rt::enter_job(#request, #period, #attempts)),
            Period::Cron { pattern, zone } => {
                let zone = zone.as_ref().map_or_else(|| quote!("UTC"), |zone| quote!(&(#zone)));
                quote!(#rt::Request::enter_cron_job(#request, &(#pattern), #zone, #attempts))
            }
        };

        let (bind_blocking, entered) = self.wait_for_lock(&quote!(#enter), locks);
        let due = local("due");
        let take_due = self.plan.due.map(|_| quote!(let #due = #run.due();));
        let success = self.at_output(&quote!(#rt::JobResult::success()));

        quote! {
            // A separate statement ends the temporaries of the user's expressions before the first await.
            let #enter = #enter_job;
            #bind_blocking
            let #out = match #entered {
                #result::Ok(#option::Some(#run)) => { #take_due #held }
                #result::Ok(#option::None) => #result::Ok(#success),
                #result::Err(#error) => #result::Err(#error),
            };
        }
    }

    /// Generates the statement that binds the body's `#[due]` parameter, if it has one.
    pub(super) fn bind_due(&self) -> Option<TokenStream> {
        let due = local("due");
        self.plan.due.map(|param| bind(param, &respan(&quote!(#due), param.ty.span())))
    }

    /// Generates the statements that re-enter the job's lock, run `transaction` with the period's key, and store its
    /// outcome.
    pub(super) fn run_transactional_job(&self, transaction: &TokenStream) -> TokenStream {
        let rt = &self.rt;
        let [run, job, once, answers, request, call, error, out] =
            ["run", "job", "once", "answers", "request", "call", "error", "out"].map(local);
        let result = quote!(#rt::core::result::Result);
        let option = quote!(#rt::core::option::Option);

        let name =
            self.plan.once_name().map_or_else(|| quote!(#option::None), |name| quote!(#option::Some(#name)));
        let claimed = self.claiming_name(quote!(#job.request()));
        let codec = self.at_output(&quote!(#rt::JobTransaction::answers()));
        let is_success = self.at_output(&quote!(#rt::JobResult::is_success));
        quote! {
            let #job = #rt::JobTransaction::new(#run);
            let #once = #job.key(#name);
            let #answers = #codec;
            let #request = #claimed;
            let #out = #job.enclose(async {
                match #rt::enter_transaction(#request, #rt::Via::Queue).await {
                    #result::Ok(mut #call) => { #transaction }
                    #result::Err(#error) => #result::Err(#error),
                }
            }).await;
            #job.finish(&#out, #is_success).await;
            #out
        }
    }

    /// Generates the statements that run a [`deferred`](Self::deferred) `body`, and store its outcome.
    pub(super) fn run_job(&self, body: &TokenStream) -> TokenStream {
        let rt = &self.rt;
        let [run, call, out] = ["run", "call", "out"].map(local);
        let lend_guard = self.lend_guard();
        let output = self.run(body);
        let is_success = self.at_output(&quote!(#rt::JobResult::is_success));
        let leave = self.wait(&quote!(#run.leave(#out, #is_success)));
        quote! {
            let #call = #run.call();
            #lend_guard
            let #out = #output;
            #leave
        }
    }
}
