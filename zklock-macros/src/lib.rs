//! The `#[zk_lock]` attribute. Depend on the `zklock` crate, which re-exports it.
//!
//! The macro works in three steps. Each has a folder, and none imports from a later one.
//!
//! 1. **Parse.** `parse` reads the options and the function.
//! 2. **Plan.** `plan` checks the options against each other and against the function.
//! 3. **Expand.** `expand` generates a new body, which calls into `zklock::__private`. All locking
//!    and transaction logic lives in the runtime.
//!
//! The first two steps collect errors instead of stopping at the first one. If there are any, the
//! macro emits them next to a version of the function without locking, so that they cause no
//! follow-up errors in the body or its callers.
mod errors;
mod expand;
#[cfg(test)]
mod golden;
mod manual;
mod parse;
mod plan;
mod syntax;

use proc_macro2::TokenStream;

use crate::{
    errors::Errors,
    parse::{function::Function, injected::Injected, java, options},
    plan::{Plan, unmarked},
};

/// Runs an async function under a distributed lock and, optionally, in a database transaction.
///
/// ```
/// use zklock::{Error, Locks, zk_lock};
///
/// #[zk_lock(path = "/reports/{day}", timeout = "30s", wait = "2s")]
/// async fn build_report(day: u32) -> Result<u32, Error> {
///     // For each `day`, only one call at a time runs this body.
///     Ok(day)
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Error> {
/// // A service connects to a shared store instead, so that all its instances share the locks.
/// Locks::memory().install();
/// assert_eq!(build_report(365).await?, 365);
/// # Ok(()) }
/// ```
///
/// Each call goes through these steps, always in this order:
///
/// 1. It acquires the lock. If the lock is not granted, the body does not run.
/// 2. It begins the transaction, if the function is `transactional`.
/// 3. It runs the body.
/// 4. It commits if the body returned `Ok`, and rolls back otherwise.
/// 5. It releases the lock and returns the body's result.
///
/// The transaction is also rolled back, and the lock released, if the body panics or the caller
/// drops the future.
///
/// | Argument | Purpose |
/// |---|---|
/// | `path` | Names the lock. It is the only required argument. |
/// | `wait`, `timeout` | Limit the wait for the lock, and the time for which it is held. |
/// | `at_least` | Keeps the lock taken for a minimum time, even after the function has returned. |
/// | `transactional` | Runs the body in a transaction, which the `#[tx]` parameter receives. |
/// | `retry`, `retry_if` | Repeat a `transactional` call after a conflict, if that is safe. |
/// | `once`, `same`, `keep`, `name` | Commit the body at most once per idempotency key. |
/// | `blocking` | Locks a plain `fn`. zklock cannot stop its thread, so it needs an explicit `timeout`. |
/// | `read`, `write`, `permits`, `fair`, `ttl` | Select the kind of lock. |
/// | `locks`, `on_error`, `crate` | Select the `Locks`, convert errors, and name the zklock crate. |
///
/// **[The reference of the attribute](../zklock/manual/reference/attribute/index.html)** describes
/// each argument. It is `docs/reference/attribute.md` in the `zklock` crate.
#[proc_macro_attribute]
pub fn zk_lock(args: proc_macro::TokenStream, item: proc_macro::TokenStream) -> proc_macro::TokenStream {
    expand(args.into(), item.into()).into()
}

/// Expands to the text of a page of zklock's manual, such as `"guides/once.md"`, with links that
/// work in rustdoc. Only the documentation of the `zklock` crate uses this macro.
#[doc(hidden)]
#[proc_macro]
pub fn manual_page(page: proc_macro::TokenStream) -> proc_macro::TokenStream {
    manual::page(page.into()).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Implements the attribute on `proc_macro2` tokens, so that unit tests can call it.
fn expand(written: TokenStream, item: TokenStream) -> TokenStream {
    let mut errors = Errors::default();
    let args = options::parse(written.clone(), &mut errors);
    let hints = expand::editor::hints(written, &args);
    let mut function: Function = match syn::parse2(item.clone()) {
        Ok(function) => function,
        Err(error) => {
            errors.push(not_a_function(&item).unwrap_or(error));
            return errors.append_to(item);
        }
    };
    unmarked::report_missing_tx(&mut function.sig, &args, &mut errors);
    let tokens = function.body.as_ref().map(|body| body.tokens.clone()).unwrap_or_default();
    let injected = Injected::take(&mut function.sig, &tokens, &mut errors);
    let krate = args.krate.clone();
    let is_stacked = java::report_stack(&mut function.attrs, &mut errors);
    let plan = if is_stacked { None } else { Plan::new(args, &function, &injected, &mut errors) };
    match (plan, &function.body) {
        (Some(plan), Some(body)) => expand::expand(&plan, &function, body, &hints),
        _ => errors.append_to(expand::without_lock(krate.as_ref(), &function, &injected, &hints)),
    }
}

/// Returns an error if `item` is not a function at all. For a function with a syntax error, returns
/// `None` so that the parser's own message is used.
fn not_a_function(item: &TokenStream) -> Option<syn::Error> {
    let is_function = item.clone().into_iter().any(|token| token.to_string() == "fn");
    let message = "`#[zk_lock]` can only be applied to a function; in an `impl` or a `trait`, put it \
         on the method";
    (!is_function).then(|| syn::Error::new_spanned(item, message))
}
