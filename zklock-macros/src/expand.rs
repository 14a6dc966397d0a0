use std::time::Duration;

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::{
    Token, Type, TypeInfer,
    ext::IdentExt,
    spanned::Spanned,
    token::Brace,
    visit_mut::{self, VisitMut},
};

use crate::{
    boxed::Boxed,
    errors::Warning,
    function::{Body, Function},
    handed::handed,
    injected::{Injected, Param},
    once::Once,
    plan::{Path, Plan, Shape, Source, Transaction},
    template::{Part, Template},
    values::Limit,
};

/// The function with its body under the lock.
pub(crate) fn expand(plan: &Plan<'_>, function: &Function, body: &Body) -> TokenStream {
    // Without a database there are none.
    let mut handed = if cfg!(feature = "transactional") { handed(&function.sig) } else { Vec::new() };
    if let Some(transaction) = &plan.transaction {
        handed.retain(|name| !transaction.source.lends(&name.to_string()));
    }
    let name = function.sig.ident.unraw().to_string();
    let expansion = Expansion { plan, name, handed, rt: runtime(plan.krate.as_ref()) };
    let body = match &plan.shape {
        Shape::Async { .. } => expansion.locked(body.brace, &body.tokens),
        Shape::Boxed(boxed) => {
            let Boxed { before, pin, inner, .. } = &**boxed;
            let (attrs, stmts) = (&inner.attrs, &inner.block.stmts);
            let locked = expansion.locked(inner.block.brace_token, &quote!(#(#stmts)*));
            quote!(#(#before)* #pin(#(#attrs)* async move { #locked }))
        }
    };
    function.with_body(&body)
}

/// The function as it was written, for when something is wrong: its callers and its body still fit, so that nothing is
/// reported but the mistake.
pub(crate) fn untouched(krate: Option<&syn::Path>, function: &Function, injected: &Injected) -> TokenStream {
    let rt = runtime(krate);
    let binds = injected.params().map(|param| bind(param, &quote!(#rt::missing())));
    let tokens = function.body.as_ref().map(|body| &body.tokens);
    function.with_body(&quote!(#(#binds)* #tokens))
}

struct Expansion<'a> {
    plan: &'a Plan<'a>,
    /// The name of the function.
    name: String,
    /// What may be connections among its parameters.
    handed: Vec<Ident>,
    /// Path of the runtime's hidden module.
    rt: TokenStream,
}

impl Expansion<'_> {
    /// From the path to the end of the lock, around `body`.
    ///
    /// The body is awaited in place: each function that it went through would store it once more. And what must
    /// outlive it is declared outside of it: on every way out the body's own variables go first, then the arguments
    /// that it used, then the transaction, then the lock.
    fn locked(&self, brace: Brace, body: &TokenStream) -> TokenStream {
        let Self { plan, rt, .. } = self;
        let [path, locks, call, guard, error, out] =
            ["path", "locks", "call", "guard", "error", "out"].map(local);
        let core = quote!(#rt::core);
        let (ok, err) = (quote!(#core::result::Result::Ok), quote!(#core::result::Result::Err));
        let key = self.path(&plan.path);
        let is_several = matches!(plan.path, Path::Several(_));
        let warnings = self.warnings();
        let (bind_locks, given_locks) = match &plan.locks {
            // By coercion, so that a `Locks`, a `&Locks` and an `Arc<Locks>` will do.
            Some(given) => {
                (quote!(let #locks: &#rt::Locks = &(#given);), quote!(#core::option::Option::Some(#locks)))
            }
            None => (TokenStream::new(), quote!(#core::option::Option::None)),
        };
        let lend_guard = plan.guard.map(|_| quote!(let #guard = &#call;));
        let bind_guard =
            plan.guard.map(|param| bind(param, &respan(&quote!(#rt::guard(#guard)), param.ty.span())));
        let held = match &plan.transaction {
            None => {
                let body = self.body(brace, &quote!(#bind_guard), body);
                let (keep, kept) = self.keep(&call);
                self.watch(
                    &call,
                    quote! {
                        #keep
                        let #out = #rt::run(&#call, #body).await;
                        #kept
                        // The error alone is awaited: what the body returns need not be `Send`.
                        let #error = match #rt::leave(#call, #out) {
                            #ok(#out) => return #out,
                            #err(#error) => #error,
                        };
                        #err(#error.await)
                    },
                )
            }
            Some(transaction) => self.transaction(transaction, brace, &quote!(#bind_guard), body),
        };
        let fail = self.fail(&error);
        let (once, path_of) = match &plan.once {
            Some(once) => {
                let name = local("once");
                let path_of = if is_several {
                    quote!(#rt::paths_of(&#name, #path))
                } else {
                    quote!(#rt::path_of(&#name))
                };
                (self.once(once, &path), path_of)
            }
            None => (TokenStream::new(), quote!(#path)),
        };
        let (bind_spec, spec) = self.spec();
        let arguments = quote!(#spec, #given_locks, #path_of);
        let enter = match plan.kind.as_ref().map(|kind| kind.expand(rt)) {
            Some(kind) => quote!(#rt::enter_as(#kind, #arguments)),
            None if is_several => quote!(#rt::enter_all(#arguments)),
            None => quote!(#rt::enter(#arguments)),
        };
        let enter = match &plan.transaction {
            _ if is_several || plan.kind.is_some() => enter,
            // The transaction may take the lock by itself, where the locks are in its database.
            Some(Transaction {
                source: Source::Installed,
                isolation: None,
                unfenced: false,
                requires_new: false,
                ..
            }) => {
                let once = local("once");
                let within = if plan.once.is_some() { quote!(within_once(&#once)) } else { quote!(within()) };
                quote!({
                    #[allow(unused_imports)]
                    use #rt::Entrance as _;
                    #enter.#within
                })
            }
            _ => enter,
        };
        quote! {
            #warnings
            let #path = #key;
            #once
            #bind_locks
            #bind_spec
            let #out = match #enter.await {
                #ok(#call) => {
                    #lend_guard
                    #held
                }
                #err(#error) => #err(#error),
            };
            match #out {
                #ok(#out) => #out,
                #err(#error) => return #fail,
            }
        }
    }

    /// Before `rest`, looks whether a transaction that the function was handed shows what was there before the lock.
    fn watch(&self, call: &Ident, rest: TokenStream) -> TokenStream {
        let Self { handed, rt, .. } = self;
        if handed.is_empty() {
            return rest;
        }
        let (error, err) = (local("error"), quote!(#rt::core::result::Result::Err));
        quote! {
            #(if let #err(#error) = {
                #[allow(unused_imports)]
                use #rt::Unwatched as _;
                #rt::Snapshot(&mut *#handed).watch(&#call).await
            } {
                #err(#error)
            } else)* {
                #rest
            }
        }
    }

    /// Has the lock kept, from the end of the body on, for a transaction that the function was handed.
    fn keep(&self, call: &Ident) -> (TokenStream, TokenStream) {
        let Self { handed, rt, .. } = self;
        if handed.is_empty() {
            return (TokenStream::new(), TokenStream::new());
        }
        let kept = local("kept");
        let keep = quote! {
            let #kept = {
                #[allow(unused_imports)]
                use #rt::{AnythingElse as _, Connection as _};
                (#((&#rt::Argument(&*#handed)).keep(&#call),)*)
            };
        };
        (keep, quote!(#[allow(clippy::drop_non_drop)] #rt::core::mem::drop(#kept);))
    }

    /// From BEGIN to the end of the lock.
    fn transaction(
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
        let Transaction { param, connection, source, isolation, unfenced, requires_new, commit_if } =
            transaction;
        let isolation = if let Some(isolation) = isolation {
            let level = Ident::new(isolation.level, Span::call_site());
            quote!(#core::option::Option::Some(#rt::Isolation::#level))
        } else {
            quote!(#core::option::Option::None)
        };
        let spec = quote! {
            const { &#rt::TxSpec { isolation: #isolation, unfenced: #unfenced, requires_new: #requires_new } }
        };
        let (keep, kept) = self.keep(&call);
        // On the expression, where "is no pool" belongs.
        let (source, pool) = match source {
            Source::Installed => (quote!(#rt::Installed), None),
            Source::Reference(source) => (quote!(#source), Some(source.span())),
            Source::Join(source) => (respan(&quote!(&mut *#source), source.span()), Some(source.span())),
            Source::Pool(source) => (respan(&quote!(&(#source)), source.span()), Some(source.span())),
        };
        // Closures, so that one that does not fit is reported once.
        let commits = {
            let place = commit_if.as_ref().map_or_else(|| self.plan.shape.output().1, Spanned::span);
            let out = Ident::new("out", Span::mixed_site().located_at(place));
            let commits =
                commit_if.as_ref().map_or_else(|| quote!(#rt::Commits::commits), |path| quote!(#path));
            respan(&quote!(|#out| #commits(#out)), place)
        };
        // All on the type: where it is none for a connection, the messages are there, and there is one.
        let on_type = |tokens: TokenStream| respan(&tokens, connection.span());
        let begin = if self.plan.once.is_some() {
            quote!(#rt::begin_once::<#connection, _>(&#call, #spec, #source, #once).await)
        } else {
            quote!(#rt::begin::<#connection, _>(&#call, #spec, #source).await)
        };
        let begin = match pool {
            Some(place) => respan(&begin, place),
            None => on_type(begin),
        };
        let open = on_type(quote!(#rt::open::<#connection>(&mut #tx).await));
        let close = on_type(quote!(#rt::close::<#connection, _>(&#call, #slot, #out, #commits).await));
        let bind_tx = bind(param, &on_type(quote!(#rt::param::<#connection>(#lent))));
        let body = self.body(brace, &quote!(#bind_tx #binds), body);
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
        let run = if self.plan.once.is_some() {
            // On the return type, which is to be kept.
            let answers = self.at_output(&quote!(#rt::answers()));
            let kept = local("answers");
            quote! {{
                let #kept = #answers;
                match #rt::earlier(&#call, &mut #tx, &#kept) {
                    #core::option::Option::Some(#out) => #out,
                    #core::option::Option::None => {
                        let #out = #run;
                        #rt::note(&#call, &mut #tx, &#kept, #out).await
                    }
                }
            }}
        } else {
            run
        };
        quote! {
            match #begin {
                #ok(mut #tx) => {
                    #keep
                    let #out = #run;
                    #kept
                    #rt::finish(#call, #tx, #out).await
                }
                #err(#error) => #rt::abandon(#call, #error).await,
            }
        }
    }

    /// The user's body as an async block. It has a block of its own, so that its items, which may have any name, are not
    /// seen where we name the types of the function.
    fn body(&self, brace: Brace, binds: &TokenStream, body: &TokenStream) -> TokenStream {
        let pin_type = self.pin_type();
        let mut block = TokenStream::new();
        brace.surround(&mut block, |tokens| tokens.extend(body.clone()));
        quote!(async move { #pin_type #binds #[allow(unused_braces)] #block })
    }

    /// Says what the body returns before any of it is looked at, so that `?`, `into()` and type errors are as in the
    /// plain function.
    fn pin_type(&self) -> TokenStream {
        let (output, span) = self.plan.shape.output();
        if let Type::Never(_) = output {
            return TokenStream::new();
        }
        let mut output = output.clone();
        InferImplTrait.visit_type_mut(&mut output);
        let ret = Ident::new("ret", Span::mixed_site().located_at(span));
        let rt = &self.rt;
        let core = self.at_output(&quote!(#rt::core));
        quote_spanned! {span=>
            #[allow(unreachable_code, clippy::diverging_sub_expression)]
            if let #core::option::Option::Some(#ret) = #core::option::Option::None::<#output> {
                return #ret;
            }
        }
    }

    /// Names the effect of a call that happens once, before anything is done.
    fn once(&self, once: &Once, path: &Ident) -> TokenStream {
        let rt = &self.rt;
        let core = quote!(#rt::core);
        let Once { template, key, same, span, keep } = once;
        let option = |value: Option<TokenStream>| {
            value.map_or_else(
                || quote!(#core::option::Option::None),
                |value| quote!(#core::option::Option::Some(#value)),
            )
        };
        let template = option(template.as_ref().map(|template| quote!(#template)));
        let keep = option(keep.map(|keep| self.duration(keep)));
        let (key_values, same_values) = (values(key, *span), values(same, *span));
        let (key, same) = (self.parts(key), self.parts(same));
        let binding = local("once");
        let (once, path) = match self.plan.path {
            Path::Several(_) => (quote!(#rt::once_all), quote!(&#path)),
            Path::Template(_) | Path::Ready(_) => (quote!(#rt::once), quote!(#path)),
        };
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
        }
    }

    /// For a constant.
    fn parts(&self, parts: &[Part]) -> TokenStream {
        let rt = &self.rt;
        let parts = parts.iter().map(|part| match part {
            Part::Text(text) => quote!(#rt::Part::Text(#text)),
            Part::Value { name, .. } => quote!(#rt::Part::Value(#name)),
        });
        quote!(&[#(#parts),*])
    }

    fn path(&self, path: &Path) -> TokenStream {
        let rt = &self.rt;
        let Template { span, segments, .. } = match path {
            Path::Template(template) => template,
            Path::Ready(path) => return quote!(#rt::ready_path(#path)),
            Path::Several(paths) => {
                let paths = paths.iter().map(|path| self.path(path));
                return quote!(#rt::paths([#(#paths),*]));
            }
        };
        let parts = segments.iter().map(|segment| self.parts(segment));
        let values = values(segments.iter().flatten(), *span);
        quote!(#rt::path(const { &[#(#parts),*] }, #values))
    }

    /// What compiles, and is probably not what was meant: a macro can warn only by using what is deprecated. Each has a
    /// block of its own, so that no name gets into the user's scope.
    fn warnings(&self) -> TokenStream {
        let warn = |Warning { name, span, message }: &Warning| {
            let name = Ident::new(name, Span::mixed_site().located_at(*span));
            quote!({ #[deprecated(note = #message)] const fn #name() {} #name(); })
        };
        self.plan.warnings.iter().map(warn).collect()
    }

    /// What the annotation says: what declares it, and a reference to it. A constant where it can be, and no item, so that
    /// no name gets into the user's scope.
    fn spec(&self) -> (TokenStream, TokenStream) {
        let Self { plan, name, rt, .. } = self;
        let (fair, timeout, wait) = (plan.fair, self.limit(&plan.timeout), self.limit(&plan.wait));
        let value = quote! {
            #rt::Spec {
                function: #rt::core::concat!(#rt::core::module_path!(), "::", #name),
                fair: #fair,
                timeout: #timeout,
                wait: #wait,
            }
        };
        if let (Limit::Expression(_), _) | (_, Limit::Expression(_)) = (&plan.timeout, &plan.wait) {
            // A statement of its own: what the expressions borrow is given back before anything is awaited.
            let spec = local("spec");
            return (quote!(let #spec = #value;), quote!(&#spec));
        }
        (TokenStream::new(), quote!(const { &#value }))
    }

    fn limit(&self, limit: &Limit) -> TokenStream {
        let rt = &self.rt;
        match limit {
            Limit::Expression(limit) => {
                let convert = respan(&quote!(#rt::limit), limit.span());
                quote_spanned!(limit.span()=> #convert(#limit))
            }
            Limit::Default => quote!(#rt::Limit::Default),
            Limit::None => quote!(#rt::Limit::None),
            Limit::Some(duration) => {
                let duration = self.duration(*duration);
                quote!(#rt::Limit::Some(#duration))
            }
        }
    }

    fn duration(&self, duration: Duration) -> TokenStream {
        let rt = &self.rt;
        let (secs, nanos) = (duration.as_secs(), duration.subsec_nanos());
        quote!(#rt::core::time::Duration::new(#secs, #nanos))
    }

    /// The return value for a lock error. The one place that asks for `FromLockError`: where it is missing, there is
    /// one message.
    fn fail(&self, error: &Ident) -> TokenStream {
        let rt = &self.rt;
        if let Some(on_error) = &self.plan.on_error {
            return quote_spanned!(on_error.span()=> #on_error(#error));
        }
        let convert = self.at_output(&quote!(#rt::FromLockError::from_lock_error));
        quote_spanned!(self.plan.shape.output().1=> #convert(#error))
    }

    /// Moves every token to the return type, where errors about it belong. One that stayed behind would draw the
    /// message to the whole attribute.
    fn at_output(&self, tokens: &TokenStream) -> TokenStream {
        respan(tokens, self.plan.shape.output().1)
    }
}

/// One for each `Part::Value`. On the literal, where "doesn't implement `Display`" belongs.
fn values<'a>(parts: impl IntoIterator<Item = &'a Part>, span: Span) -> TokenStream {
    let values = parts.into_iter().filter_map(|part| match part {
        Part::Text(_) => None,
        Part::Value { value, .. } => Some(quote_spanned!(span=> &#value)),
    });
    quote!(&[#(#values),*])
}

fn runtime(krate: Option<&syn::Path>) -> TokenStream {
    krate.map_or_else(|| quote!(::zklock::__private), |krate| quote!(#krate::__private))
}

/// A name that the user's code does not see.
fn local(name: &str) -> Ident {
    Ident::new(name, Span::mixed_site())
}

/// Gives an injected parameter its value, which is to fit its type.
fn bind(param: &Param, value: &TokenStream) -> TokenStream {
    let Param { attrs, pat, ty, .. } = param;
    quote!(#(#attrs)* let #pat: #ty = #value;)
}

fn respan(tokens: &TokenStream, place: Span) -> TokenStream {
    tokens
        .clone()
        .into_iter()
        .map(|mut token| {
            token.set_span(token.span().located_at(place));
            token
        })
        .collect()
}

/// `impl Trait` cannot be said of a variable.
struct InferImplTrait;

impl VisitMut for InferImplTrait {
    fn visit_type_mut(&mut self, ty: &mut Type) {
        if let Type::ImplTrait(opaque) = ty {
            let underscore_token = Token![_](opaque.impl_token.span);
            *ty = Type::Infer(TypeInfer { attrs: Vec::new(), underscore_token });
        } else {
            visit_mut::visit_type_mut(self, ty);
        }
    }
}
