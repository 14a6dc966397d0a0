//! Generates the code for the function's own transaction.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;
use syn::{spanned::Spanned, token::Brace};

use super::{
    Expansion, bind,
    spans::{local, local_at, respan},
};
use crate::plan::{Source, Transaction, UntilCommit};

impl Expansion<'_> {
    /// Generates the code that begins the transaction, runs `body`, commits or rolls back, and
    /// releases the lock.
    pub(super) fn transaction(
        &self,
        transaction: &Transaction<'_>,
        brace: Brace,
        binds: &TokenStream,
        body: &TokenStream,
    ) -> TokenStream {
        let rt = &self.rt;
        let [call, tx, slot, lent, error, out, once] =
            ["call", "tx", "slot", "lent", "error", "out", "once"].map(local);
        let core = quote!(#rt::core);
        let (ok, err) = (quote!(#core::result::Result::Ok), quote!(#core::result::Result::Err));

        let Transaction { param, connection, source, commit_if, .. } = transaction;
        let spec = self.transaction_spec(transaction);
        let lend_guard = self.lend_guard();
        let (source, pool) = self.source(source);
        let has_key = self.plan.once.is_some() || self.plan.job.is_some();

        // Wrapping the function in a closure makes the compiler report a mismatched signature only
        // once.
        let commits = {
            let span = commit_if.as_ref().map_or_else(|| self.plan.shape.output().1, Spanned::span);
            let out = local_at("out", span);
            let commits =
                commit_if.as_ref().map_or_else(|| quote!(#rt::Commits::commits), |path| quote!(#path));
            respan(&quote!(|#out| #commits(#out)), span)
        };

        // Every call that depends on the connection type gets the span of that type. If the type is
        // not a connection, the compiler then merges the errors into one that points at the type.
        let on_type = |tokens: TokenStream| respan(&tokens, connection.span());

        let begin = if has_key {
            quote!(#rt::begin_once::<#connection, _>(&mut #call, #spec, #source, #once).await)
        } else {
            quote!(#rt::begin::<#connection, _>(&mut #call, #spec, #source).await)
        };
        let begin = match pool {
            Some(span) => respan(&begin, span),
            None => on_type(begin),
        };

        let close = on_type(quote!(#rt::close::<#connection, _>(&#call, #slot, #out, #commits).await));
        let bind_tx = bind(param, &on_type(quote!(#rt::param::<#connection>(#lent))));
        let binds = quote!(#bind_tx #binds);

        let (open, body) = if self.plan.retry.is_some() {
            let attempts = local("attempts");
            let (copies, body) = self.copy_arguments(body);
            let body = self.body(brace, &binds, &body);
            (quote!(#attempts.open::<#connection>(&#call, &mut #tx).await), quote!({ #copies #body }))
        } else if self.plan.job.is_some() {
            let job = local("job");
            (quote!(#job.open::<#connection>(&#call, &mut #tx).await), self.body(brace, &binds, body))
        } else {
            (quote!(#rt::open::<#connection>(&mut #tx).await), self.body(brace, &binds, body))
        };
        let open = on_type(open);

        let run = quote! {
            match #open {
                #ok(mut #slot) => {
                    let #lent = &mut #slot;
                    let #out = #rt::run(&#call, #body).await;
                    #close
                }
                #err(#error) => #err(#error),
            }
        };
        let run = self.keeping_for_enclosing(run);

        let run = if has_key {
            let kept = local("answers");
            quote! {
                match #rt::stored_result(&mut #tx, &#kept) {
                    #core::option::Option::Some(#out) => #out,
                    #core::option::Option::None => {
                        let #out = #run;
                        #rt::store_result(&#call, &mut #tx, &#kept, #out).await
                    }
                }
            }
        } else {
            run
        };

        let abandon = if has_key {
            let answers = local("answers");
            quote!(#rt::abandon_once(#call, #error, &#answers).await)
        } else {
            quote!(#rt::abandon(#call, #error).await)
        };

        quote! {
            match #begin {
                #ok(mut #tx) => {
                    #lend_guard
                    let #out = #run;
                    #rt::finish(#call, #tx, #out).await
                }
                #err(#error) => #abandon,
            }
        }
    }

    /// Generates the constant with the options of `transactional(..)`.
    fn transaction_spec(&self, transaction: &Transaction<'_>) -> TokenStream {
        let rt = &self.rt;
        let Transaction { isolation, unfenced, requires_new, .. } = transaction;
        let core = quote!(#rt::core);
        let isolation = if let Some(isolation) = isolation {
            let level = Ident::new(isolation.level, Span::call_site());
            quote!(#core::option::Option::Some(#rt::Isolation::#level))
        } else {
            quote!(#core::option::Option::None)
        };
        quote! {
            const { &#rt::TxSpec { isolation: #isolation, unfenced: #unfenced, requires_new: #requires_new } }
        }
    }

    /// Generates the statement that evaluates the kind of the lock.
    pub(super) fn bind_kind(&self) -> TokenStream {
        let kind = local("kind");
        let given_kind = self.kind();
        quote!(let #kind = #given_kind;)
    }

    /// Generates the statement that asks the runtime how to acquire the lock. `locks` is the optional
    /// `Locks`.
    pub(super) fn bind_via(&self, transaction: &Transaction<'_>, locks: &TokenStream) -> TokenStream {
        let Self { plan, rt, .. } = self;
        let [kind, via, once] = ["kind", "via", "once"].map(local);
        let once = if plan.once.is_some() {
            quote!(#once.as_ref().ok())
        } else {
            quote!(#rt::core::option::Option::None)
        };

        let spec = self.transaction_spec(transaction);
        let connection = &transaction.connection;
        let (source, pool) = self.source(&transaction.source);
        let span = pool.unwrap_or_else(|| connection.span());
        let source = respan(&quote!(&#source), span);
        let chosen = respan(&quote!(#rt::via::<#connection, _>(#kind, #locks, #spec, #source, #once)), span);
        quote!(let #via = #chosen;)
    }

    /// Generates the statements and the call that acquire the lock of a `#[tx(join)]` function, whose argument
    /// may be a transaction that has to take that lock. `given` builds the request.
    pub(super) fn enter_joining(&self, given: &TokenStream) -> Option<(TokenStream, TokenStream)> {
        let Self { plan, rt, .. } = self;
        let Some(Transaction { connection, source: Source::Caller(source), .. }) = &plan.transaction else {
            return None;
        };
        let [via, request] = ["via", "request"].map(local);

        // A generic parameter cannot be reborrowed, so it moves into a mutable variable of the same name.
        let bind = quote!(let #request = #given; let mut #source = #source;);
        let enter = quote!(#rt::enter_joining::<#connection, _>(#request, #via, &mut #source));
        Some((bind, respan(&enter, source.span())))
    }

    /// Generates the match arm for a `once` call that did not get its lock. Such a call still
    /// returns the stored result if an earlier call has finished. `locks` is the optional `Locks`.
    pub(super) fn replay_if_busy(&self, locks: &TokenStream) -> Option<TokenStream> {
        let Self { plan, rt, .. } = self;
        plan.once.as_ref()?;

        let [error, once, answers, refusal] = ["error", "once", "answers", "refusal"].map(local);
        let replay = if let Some(UntilCommit::Given(given)) = &plan.until_commit {
            let tx = self.borrow(given);
            self.wait(&quote!(#rt::until_commit::without_lock(#locks, #tx, #once, &#answers, #error)))
        } else {
            let Transaction { connection, source, .. } = plan.transaction.as_ref()?;
            let (source, pool) = self.source(source);
            let replay = quote!(#rt::without_lock::<#connection, _, _>(#locks, #source, #once, &#answers, #error).await);
            respan(&replay, pool.unwrap_or_else(|| connection.span()))
        };

        Some(
            quote!(#rt::core::result::Result::Err(#error) if #rt::is_busy(&#error) => #refusal.finish(#replay),),
        )
    }

    /// Generates the source of the connection. Also returns the span of `pool` or of the `#[tx(join)]`
    /// parameter, so that a type error about the source can point there.
    fn source(&self, source: &Source) -> (TokenStream, Option<Span>) {
        let rt = &self.rt;
        match source {
            Source::Installed => (quote!(#rt::Installed), None),
            Source::Caller(source) => (quote!(#source), Some(source.span())),
            Source::Pool(pool) => {
                let span = pool.span();
                let borrow = respan(&quote!(&), span);
                (respan(&quote!(#rt::as_pool(#borrow #pool)), span), Some(span))
            }
        }
    }
}
