//! The `#[zk_lock]` attribute. Depend on the `zklock` crate, which re-exports it.
//!
//! The macro works in three steps:
//!
//! 1. **Parse.** `args` parses the options, with help from `values`, `duration`, `kind` and `once`.
//!    `function` parses the signature and leaves the body as tokens. `injected` removes the `#[tx]`
//!    and `#[guard]` parameters from the signature.
//! 2. **Plan.** `plan` checks the options against each other and against the function. It uses
//!    `template` for paths and keys, `boxed` for `#[async_trait]` methods, and `unmarked` for
//!    connections that lack `#[tx]`.
//! 3. **Expand.** `expand` generates a new body, which calls into `zklock::__private`. All locking
//!    and transaction logic lives in the runtime.
//!
//! The first two steps collect errors instead of stopping at the first one. If there are any, the
//! macro emits them next to a version of the function without locking, so that they cause no
//! follow-up errors in the body or its callers.
mod args;
mod boxed;
mod connections;
mod duration;
mod errors;
mod expand;
mod function;
#[cfg(test)]
mod golden;
mod injected;
mod kind;
mod once;
mod plan;
mod template;
mod unmarked;
mod values;

use proc_macro2::TokenStream;

use crate::{args::Args, errors::Errors, function::Function, injected::Injected, plan::Plan};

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
/// # Options
///
/// Only `path` is required.
///
/// | Option | Meaning | Default |
/// |---|---|---|
/// | `path = "/orders/{id}"` | The [path](#paths) to lock. `path = ["/a/{x}", "/b/{y}"]` locks several paths together. | |
/// | `wait = "2s"` | How long the call may wait for the lock, including the time to connect. `"0s"` tries once, and `"none"` waits without a limit. | The setting of the `Locks` (30 s) |
/// | `timeout = "5s"` | How long the call may hold the lock before zklock cancels the body. `"none"` removes the limit. | The setting of the `Locks` (5 s) |
/// | `transactional`, `transactional(..)` | Runs the body in a database [transaction](#transactions). | No transaction |
/// | `once`, `once = "{key}"` | Commits the body at most once per path or per [idempotency key](#idempotency-keys). | Every call runs |
/// | `read`, `write` | Takes a read-write lock. Readers share the path and a writer holds it alone, in order of arrival. A reader's transaction must be `unfenced`. | Mutex |
/// | `permits = 3` | Takes a semaphore: at most this many calls hold the path at a time. The value is a number from 1 to 10,000 or a `u32` expression. A transaction must be `unfenced`. | Mutex |
/// | `ttl = "30s"` | ZooKeeper only. If the process dies, the lock stays held for this long, from 1 s to 30 days. | The lock ends with the session |
/// | `fair`, `fair = false` | A fair lock is granted in order of arrival across all processes. An unfair lock may go to any waiter. On ZooKeeper and in memory, all users of a path must choose the same setting, and paths below an unfair lock cannot be locked. | `true` |
/// | `locks = self.locks` | The `Locks` to use, as a `Locks`, a `&Locks` or an `Arc<Locks>`. | The `Locks` of the enclosing `Locks::scope`, or else the installed one |
/// | `on_error = function` | Converts a lock error to the [return type](#return-types). | `FromLockError` |
/// | `crate = path` | The path of the `zklock` crate, for macros that re-export it. | `::zklock` |
///
/// ## Durations
///
/// A duration uses the units `ms`, `s`, `m`, `h` and `d`, as in `"250ms"`, `"0.5s"` or `"1m 30s"`.
/// The quotes are optional if there is only one unit: `timeout = 5s`.
///
/// `timeout` and `wait` also accept an expression of type `Duration` or `Option<Duration>`, where
/// `None` means no limit. Each call evaluates the expression after the path, and the expression may
/// use the function's arguments:
///
/// ```
/// use std::time::Duration;
/// use zklock::{Error, zk_lock};
///
/// struct Config {
///     report_limit: Duration,
/// }
///
/// #[zk_lock(path = "/reports/{day}", timeout = config.report_limit, wait = Duration::from_millis(200))]
/// async fn build_report(config: &Config, day: u32) -> Result<u32, Error> {
///     Ok(day)
/// }
/// ```
///
/// When one locked function calls another, zklock shortens the inner `wait` if it is the default or
/// would outlast the outer lock. The inner call then returns `Error::Busy` while the outer call
/// still has time to roll back and release its lock. This also breaks the deadlock between calls
/// that take locks in opposite orders.
///
/// # Paths
///
/// Calls that lock the same path exclude each other. Each call evaluates its path once, before it
/// does anything else.
///
/// A string is a template. Each `{..}` placeholder names an argument, a field of an argument, or a
/// method that takes no arguments. The macro checks the placeholders at compile time, and the call
/// formats their values with `Display`. A path cannot contain literal braces.
///
/// ```
/// use zklock::{Error, zk_lock};
///
/// struct Order {
///     id: u64,
///     region: String,
/// }
///
/// struct Shop {
///     name: String,
/// }
///
/// impl Shop {
///     #[zk_lock(path = "/shops/{self.name}/orders/{order.region}-{order.id}")]
///     async fn ship(&self, order: &Order) -> Result<(), Error> {
///         Ok(())
///     }
/// }
/// ```
///
/// zklock escapes each value, so a value cannot add a segment and different values always give
/// different paths. `LockPath` describes the encoding. If a value is empty or only whitespace, the
/// call fails with `Error::InvalidPath`.
///
/// To build the path yourself, pass an expression that evaluates to a `LockPath`, a `&LockPath` or
/// a `Result` that contains a `LockPath`:
///
/// ```
/// use zklock::{Error, LockPath, zk_lock};
///
/// #[zk_lock(path = LockPath::from_segments(["tenants", tenant]))]
/// async fn rename(tenant: &str) -> Result<(), Error> {
///     Ok(())
/// }
/// ```
///
/// A list locks several paths together, like `Locks::all`. The call gets either all of the locks or
/// none. All processes acquire them in the same order, so transfers in opposite directions cannot
/// deadlock. `wait` covers the whole list, `timeout` starts when the last lock is granted, and a
/// transaction is fenced on every path.
///
/// ```
/// use zklock::{sqlx::PgConnection, zk_lock};
///
/// type AppError = Box<dyn std::error::Error + Send + Sync>;
///
/// #[zk_lock(path = ["/accounts/{from}", "/accounts/{to}"], transactional)]
/// async fn transfer(from: i64, to: i64, cents: i64, #[tx] tx: &mut PgConnection) -> Result<(), AppError> {
///     Ok(())
/// }
/// ```
///
/// # Transactions
///
/// A `transactional` function marks one parameter with `#[tx]` to receive the transaction. The type
/// of that parameter selects the database. It is a `&mut` reference to an sqlx connection, such as
/// `PgConnection`, or to an sqlx `Transaction<'_, ..>`. The macro removes the parameter from the
/// signature, so callers do not pass it.
///
/// ```
/// use zklock::{sqlx::{self, PgConnection}, zk_lock};
///
/// type AppError = Box<dyn std::error::Error + Send + Sync>;
///
/// #[zk_lock(path = "/orders/{id}", fair = true, timeout = "5s", transactional)]
/// async fn pay(id: i64, amount: i64, #[tx] tx: &mut PgConnection) -> Result<(), AppError> {
///     sqlx::query("UPDATE orders SET paid = paid + $1 WHERE id = $2").bind(amount).bind(id).execute(tx).await?;
///     Ok(())
/// }
///
/// # async fn caller() -> Result<(), AppError> {
/// pay(42, 100).await?;
/// # Ok(()) }
/// ```
///
/// The transaction commits if the body returns `Ok` and rolls back if it returns `Err`. The caller
/// gets `Ok` only if zklock knows that the commit succeeded.
///
/// Transactions are *fenced* by default: once a newer holder of the lock has begun its transaction,
/// an older holder can no longer commit. This protects the data from a process that stalls and
/// loses its lock without noticing.
///
/// Always propagate the error of a failed statement, and retry by calling the function again. Some
/// errors, such as a deadlock on MySQL, end the whole transaction immediately. If the body ignores
/// such an error, each later statement commits on its own, and returning `Err` cannot undo those
/// writes.
///
/// | Option of `transactional(..)` | Meaning |
/// |---|---|
/// | `pool = self.db` | The pool that provides the connection, or a transaction to [join](#joining-a-transaction). The default is the pool that the `Locks` has for the database. |
/// | `isolation = "serializable"` | The isolation level. The other levels are `"repeatable read"`, `"read committed"` and `"read uncommitted"`. The default is the database's own. If a PostgreSQL database defaults to `serializable`, set the option anyway, or calls on different paths may fail with false serialization conflicts. |
/// | `unfenced` | Turns fencing off. The transaction does not write the fence row that stops an older holder from committing. |
/// | `requires_new` | Begins an independent transaction although the caller has one open in the same database. Without this option, such a call fails. |
/// | `commit_if = function` | A `fn(&R) -> bool` that decides from the return value whether to commit. Use it if the return type `R` is not a `Result`, or to override the rule for `Ok` and `Err`. |
///
/// ## Joining a transaction
///
/// If `pool` names a parameter that is a `&mut` connection or transaction, or is any `&mut ..`
/// expression, the body runs in a savepoint of the caller's transaction.
///
/// - If `#[zk_lock]` began the outer transaction, the lock stays held until that transaction ends.
/// - If other code began it, the lock is released when the call returns. From then on, only the
///   fence row makes the next fenced transaction wait for the outer one.
///
/// On MySQL, the first calls that join on new, adjacent paths may wait for each other's outer
/// transactions.
///
/// ## Nested transactions
///
/// A `transactional` call fails if it runs inside another one on the same database, unless it joins
/// the outer transaction or sets `requires_new`. Before BEGIN, zklock treats two pools as the same
/// database if they have the same address, database name and user (on SQLite, the same file).
///
/// If two pools reach one database through different addresses or users, zklock detects the nesting
/// after BEGIN. That detection fails if both calls also lock the same path: the inner call then
/// waits for the outer call's fence row until its `timeout` expires. zklock never detects
/// transactions that you begin by hand, or tables that another database exposes through views or
/// links.
///
/// # Idempotency keys
///
/// With `once = "{key}"` and `transactional`, the body commits at most once per key, across
/// instances, crashes and retries. A repeated call skips the body and returns the stored result of
/// the first call. If the first call is still running, the repeated call waits for it.
///
/// A body that returns `Err` stores nothing. It is safe to retry after any error, including
/// `Error::CommitUnknown`, so retrying until the call succeeds applies its writes exactly once.
///
/// ```
/// use zklock::{Error, sqlx::{self, PgConnection}, zk_lock};
///
/// type AppError = Box<dyn std::error::Error + Send + Sync>;
///
/// #[zk_lock(path = "/accounts/{from}", once = "{key}", same = "{from} {cents}", keep = "24h", transactional)]
/// async fn pay(key: &str, from: i64, cents: i64, #[tx] tx: &mut PgConnection) -> Result<i64, AppError> {
///     let paid = "UPDATE accounts SET cents = cents - $1 WHERE id = $2 RETURNING cents";
///     Ok(sqlx::query_scalar(paid).bind(cents).bind(from).fetch_one(tx).await?)
/// }
/// ```
///
/// | Option | Meaning | Default |
/// |---|---|---|
/// | `once = "{key}"` | The idempotency key, with placeholders as in a path. | |
/// | `once` | Uses the path as the key, so the body commits once per path. | |
/// | `same = "{from} {cents}"` | The values that a repeated call must share with the first call. If they differ, the repeated call fails with `Error::KeyReused`. | Nothing is compared |
/// | `keep = "24h"` | How long zklock remembers a key. | Forever |
/// | `name = "shop::pay"` | The function name that is stored with each key. When you rename or move the function, set this to its former path. | The function's path |
///
/// Keys are scoped by the path's template (`/accounts/{}` above), not by its values. The same key
/// from another account therefore counts as the same payment. If clients choose the keys, include
/// the user in the key: `once = "{user} {key}"`.
///
/// To learn whether a result is a stored one, wrap the call in `zklock::track_replay`.
///
/// zklock stores the `Ok` value with serde, as described on `Replay`. The unit type `()` works as
/// it is. The guide in `docs/once.md` shows an `Idempotency-Key` header, a scheduled job and a
/// migration.
///
/// # Accessing the guard
///
/// A parameter declared as `#[guard] guard: &Guard` gives the body access to the lock. The body can
/// read the fencing token, check the remaining time and extend the timeout. Extending fails if the
/// function has a transaction of its own. As with `#[tx]`, callers do not pass this parameter.
///
/// ```
/// use zklock::{Error, Guard, zk_lock};
///
/// #[zk_lock(path = "/exports/{name}")]
/// async fn export(name: &str, #[guard] guard: &Guard) -> Result<String, Error> {
///     Ok(guard.fencing_token().to_string())
/// }
/// ```
///
/// # Return types
///
/// Locking can fail, so the return type must be able to carry a `zklock::Error`. Use a `Result<T,
/// E>` where `E: From<zklock::Error>`, an alias of such a `Result`, or your own type that
/// implements `FromLockError`. For any other return type, set `on_error` to a function that
/// converts the error to that type:
///
/// ```
/// use zklock::{Error, zk_lock};
///
/// fn log(error: Error) {
///     eprintln!("skipped the nightly job: {error}");
/// }
///
/// #[zk_lock(path = "/nightly", wait = "0s", on_error = log)]
/// async fn nightly() {
///     // ..
/// }
/// ```
///
/// # Errors
///
/// Besides the body's own errors, a call can return any variant of `zklock::Error`. The
/// documentation of that type describes them all. The most common ones are:
///
/// | Variant | Cause |
/// |---|---|
/// | `Busy` | The lock was not granted within `wait`. |
/// | `Overrun` | The call held the lock for longer than `timeout`. |
/// | `Lost` | The lock was lost while the call held it. |
/// | `InvalidPath` | The path is invalid, for example because a value is empty. |
/// | `NotInstalled` | The call found no `Locks` to use. |
/// | `Fenced` | A newer holder has already begun its transaction, so this one was rolled back. |
/// | `NotCommitted` | The transaction did not commit. |
/// | `CommitUnknown` | zklock could not find out whether the transaction committed. |
/// | `TransactionEnded` | The transaction ended before zklock could commit it. Some writes may have been committed. |
///
/// # Cancel safety
///
/// You may drop the future at any await point. The call then leaves the queue, rolls back its
/// transaction and releases the lock in the background. A COMMIT that was already sent may still
/// succeed. Likewise, a call that was joining an outer transaction may still join it, and the lock
/// then stays held until that transaction ends.
///
/// Cancelling the body does not stop a child process that the body started, unless the body set
/// `tokio::process::Command::kill_on_drop(true)`.
///
/// # Supported functions
///
/// The attribute works on async functions, methods with any receiver, methods in trait
/// implementations and default methods of traits. The function may have generics, lifetimes,
/// patterns as parameters and `impl Trait` in argument or return position, and `macro_rules!` may
/// generate it. `?` and `return` work as usual.
///
/// - **Drop order.** The body's variables are dropped first, then the arguments that the body uses,
///   then the transaction, then the lock. Arguments and fields that the body does not use are
///   dropped after the lock is released.
/// - **`Send`.** The attribute adds no bounds. The future is `Send` if everything that it holds
///   across an await is `Send`. With a transaction, this includes the body's return value.
/// - **Size.** The attribute adds at most 512 bytes to the future. In addition, the future holds a
///   second copy of each by-value argument that is `Copy` or appears in the path.
///
/// # Combining with other attributes
///
/// - `#[async_trait]` goes on the `impl` or the `trait` as usual. It renames arguments that are
///   destructured by a pattern, so the path cannot use the bindings of the pattern. Use a field of
///   the argument instead.
/// - `#[instrument]` can go above or below `#[zk_lock]`. Below, its span starts with the call and
///   includes the wait for the lock. Above, its span starts once the lock is held, and it sees the
///   injected parameters, so add `skip(tx)`.
/// - `#[axum::debug_handler]` goes below `#[zk_lock]`. Above, it sees the injected parameters and
///   reports that `tx` is not an extractor.
/// - `#[tokio::test]` and `#[tokio::main]` go below `#[zk_lock]`, because they turn the function
///   into one that is not `async`.
#[proc_macro_attribute]
pub fn zk_lock(args: proc_macro::TokenStream, item: proc_macro::TokenStream) -> proc_macro::TokenStream {
    expand(args.into(), item.into()).into()
}

/// Implements the attribute on `proc_macro2` tokens, so that unit tests can call it.
fn expand(args: TokenStream, item: TokenStream) -> TokenStream {
    let mut errors = Errors::default();
    let args = Args::parse(args, &mut errors);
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
    match (Plan::new(args, &function, &injected, &mut errors), &function.body) {
        (Some(plan), Some(body)) => expand::expand(&plan, &function, body),
        _ => errors.append_to(expand::without_lock(krate.as_ref(), &function, &injected)),
    }
}

/// Returns an error if `item` is not a function at all. For a function with a syntax error, returns
/// `None` so that the parser's own message is used.
fn not_a_function(item: &TokenStream) -> Option<syn::Error> {
    let is_function = item.clone().into_iter().any(|token| token.to_string() == "fn");
    let message = "`#[zk_lock]` can only be applied to an `async fn`; in an `impl` or a `trait`, put it \
         on the method";
    (!is_function).then(|| syn::Error::new_spanned(item, message))
}
