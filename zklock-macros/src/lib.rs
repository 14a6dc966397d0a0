//! The attributes `#[zk_lock]` and `#[transactional]`. Depend on the `zklock` crate, which re-exports them.
//!
//! Both attributes take the same three steps. Each has a folder, and none imports from a later one.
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
#[cfg(test)]
mod rustdoc;
mod syntax;

use proc_macro2::TokenStream;

use crate::{
    errors::Errors,
    parse::{args::Macro, function::Function, injected::Injected, options, stack},
    plan::{Plan, unmarked},
};

// The following text is copied from docs/reference/attribute.md. Edit that page, and then run
// `UPDATE_GOLDEN=1 cargo test -p zklock-macros --lib`.
/// `#[zk_lock]` runs a function under a distributed lock, and optionally in a database transaction. `#[lock]` is another
/// name for it. [`#[transactional]`](../zklock/manual/guides/transactions/index.html#a-transaction-without-a-lock) runs a function in a transaction without a lock.
///
/// ```rust,no_run
/// use zklock::{Error, Guard, Locks, sqlx::PgConnection, zk_lock};
///
/// #[zk_lock(path = "/accounts/{id}", transactional, once(name = "pay", key = "{id} {key}", same = "{cents}"))]
/// async fn pay(id: i64, key: &str, cents: u32, #[tx] tx: &mut PgConnection) -> anyhow::Result<i64> {
///     todo!("insert the payment, and return its id")
/// }
///
/// #[zk_lock(path = "/stock/{item}", until_commit = tx, timeout = "30s")]
/// async fn reserve(tx: &mut PgConnection, item: i64) -> anyhow::Result<()> {
///     todo!("write through the caller's transaction")
/// }
///
/// #[zk_lock(path = "/jobs/report", once_per = "5m", timeout = "4m")]
/// async fn report() -> anyhow::Result<()> {
///     todo!("send the report from one instance")
/// }
///
/// #[zk_lock(path = "/imports/{shop}", wait = "2s", timeout = "1m")]
/// async fn import(shop: u32, #[guard] guard: &Guard) -> anyhow::Result<()> {
///     todo!("call `guard.extend` between batches")
/// }
///
/// #[zk_lock(path = "/cache", wait = "0s", locks = locks, on_error = log)]
/// async fn refresh(locks: &Locks) {}
///
/// fn log(error: Error) {
///     eprintln!("the cache was not refreshed: {error}");
/// }
/// ```
///
/// # Options
///
/// Only `path` is required.
///
/// | option | meaning |
/// |---|---|
/// | `path = "/orders/{id}"` | Names the lock. Calls with the same [path](../zklock/manual/reference/attribute/index.html#paths) exclude each other. |
/// | `wait = "2s"` | Limits the wait, to 30 s by default. `"0s"` tries once, and `"none"` waits forever. |
/// | `timeout = "1m"` | Stops the body after this time, by default 5 s. `"none"` removes the limit. |
/// | `transactional` | Runs the body in a [transaction](../zklock/manual/reference/attribute/index.html#transactions). |
/// | `until_commit = tx` | Holds the lock until [the caller's transaction](../zklock/manual/guides/integrations/index.html#your-own-transaction) `tx` ends. `tx` is an argument or its field. |
/// | `ignore_transactions` | Releases a [lock inside a transaction](../zklock/manual/guides/nested_locks/index.html) on return. **The lock must guard nothing that the transaction reads or writes.** |
/// | `once(name = .., key = ..)` | Commits at most once per [key](../zklock/manual/guides/once/index.html). Besides `name` and `key`, it takes `same`, `skip`, `keep` and `scope`. It needs `transactional`, or `until_commit` on PostgreSQL. |
/// | `retry = 3`, `retry_if = function` | [Repeats](../zklock/manual/guides/retries/index.html) a `transactional` call after a conflict. |
/// | `once_per = "5m"`, `attempts = 3` | Runs a [job](../zklock/manual/guides/jobs/index.html) once per period. It needs a `timeout`, and may be `transactional` and take `#[due] due: Due`. |
/// | `cron = "0 3 * * *"`, `zone = "Europe/Berlin"` | Replaces `once_per` with the times of a pattern, by default in UTC. It needs the feature `cron`. |
/// | `skip(pool)` | Lists the parameters of a job that are not in its path. One run serves all their values. |
/// | `at_least = "30s"` | Keeps the lock this long from its grant. It needs a `wait`, and has no transaction. |
/// | `read`, `write`, `permits = 3` | Takes a [read-write lock or semaphore](../zklock/manual/guides/other_locks/index.html). |
/// | `fair = false` | Orders waiters only within each process, which reduces traffic. |
/// | `ttl = "30s"` | Lets a lock on [ZooKeeper](../zklock/manual/stores/zookeeper/index.html) outlive its process. |
/// | `blocking`, `blocking(reentrant)` | Locks a [synchronous `fn`](../zklock/manual/guides/integrations/index.html#synchronous-code). It needs a `timeout`, and refuses `transactional`. |
/// | `locks = self.locks` | Selects the `Locks`, instead of that of `locks.scope(..)` or the installed one. |
/// | `on_error = function` | Converts a `zklock::Error` into the [return type](../zklock/manual/reference/attribute/index.html#return-types). |
/// | `crate = path` | Names the zklock crate, for macros that re-export it. |
///
/// Durations have the units `ms`, `s`, `m`, `h` and `d`, as in `"1m 30s"`. Durations and counts may also be expressions of
/// type `Duration` and `u32`, which can use the arguments. So may `cron` and `zone`.
/// `timeout`, `wait`, `at_least` and `keep` accept an `Option` too.
///
/// # Transactions
///
/// The call commits if the body returns `Ok`, and only then releases its lock. Callers do not pass the `#[tx]` parameter. Its
/// type is a `&mut` connection or `Transaction` of sqlx, or a reference to a `SeaOrmTx`. With `#[tx(join)]`, callers pass
/// a pool to begin a transaction, or an open transaction to join it. A locked function that takes a connection needs one of
/// these markers, `until_commit` or `ignore_transactions`.
///
/// | option of `transactional(..)` | meaning |
/// |---|---|
/// | `pool = self.db` | Uses the pool in this variable or field, instead of the one in the `Locks`. Pass a computed pool to `#[tx(join)]`. |
/// | `isolation = "serializable"` | Sets the level. The others are `"repeatable read"`, `"read committed"` and `"read uncommitted"`. A call joins only a transaction of that level. |
/// | `unfenced` | Skips the fence, as `read` and `permits` must. **A holder that has lost its lock can then still commit.** |
/// | `requires_new` | Begins a separate transaction inside another one. |
/// | `commit_if = function` | Lets a `fn(&R) -> bool` decide from the result whether to commit. |
///
/// # Further details
///
/// The manual continues with [paths](../zklock/manual/reference/attribute/index.html#paths), [the guard](../zklock/manual/reference/attribute/index.html#the-guard), [return types](../zklock/manual/reference/attribute/index.html#return-types)
/// and [the supported functions](../zklock/manual/reference/attribute/index.html#supported-functions).
#[proc_macro_attribute]
pub fn zk_lock(args: proc_macro::TokenStream, item: proc_macro::TokenStream) -> proc_macro::TokenStream {
    expand(Macro::Lock, args.into(), item.into()).into()
}

/// Runs an async function in a database transaction, like Spring's `@Transactional`. It takes no lock of its own.
///
/// The call commits if the body returns `Ok`, and otherwise rolls back. Locks that the body takes
/// [last until the transaction ends](../zklock/manual/guides/nested_locks/index.html). **The default `timeout` of 5 s
/// applies,** so set a longer one if the transaction needs it.
///
/// ```rust,no_run
/// use zklock::{sqlx::PgConnection, transactional, zk_lock};
///
/// #[transactional(isolation = "read committed", retry = 3)]
/// async fn checkout(items: &[i64], #[tx] tx: &mut PgConnection) -> anyhow::Result<()> {
///     for &item in items {
///         reserve(item, &mut *tx).await?;
///     }
///     Ok(())
/// }
///
/// #[zk_lock(path = "/stock/{item}", transactional)]
/// async fn reserve(item: i64, #[tx(join)] tx: &mut PgConnection) -> anyhow::Result<()> {
///     todo!("take the item from the stock")
/// }
/// ```
///
/// `#[tx]`, `#[tx(join)]` and the return type work as in [`#[zk_lock(.., transactional)]`](macro@zk_lock). Use that
/// attribute instead of this one if the function itself needs a lock.
///
/// # SQL in a body
///
/// With either attribute, zklock runs its own statements on the body's connection, and lowers the server's time limits
/// to the `timeout`. Set the level with `isolation`, because `SET TRANSACTION` comes too late.
///
/// On PostgreSQL:
///
/// - A body is a subtransaction, so `pg_export_snapshot()` fails, and the `xmin` of its rows is not the transaction's id.
/// - The server refuses a body's COMMIT and rolls back, unless the application began the transaction, or the call has
///   `read` without `once`. zklock keeps a cursor open for that purpose, so a body must not run `CLOSE ALL` or
///   `COPY .. FREEZE`. The cursor's snapshot also delays VACUUM and `CREATE INDEX CONCURRENTLY`.
/// - Triggers can see zklock's label in `application_name`, so pass values with `set_config` instead.
///
/// On MariaDB and MySQL:
///
/// - An inner lock changes `ROW_COUNT()`, `FOUND_ROWS()` and the warnings, like `changes()` on SQLite. Use
///   `rows_affected()`.
/// - zklock turns `autocommit` off, so `SET autocommit = 1` would commit the earlier writes.
/// - A rollback keeps a temporary table, which usually stops `retry`. Create the table in `after_connect`, and empty it
///   in the body.
/// - On MariaDB 10.11, `once` and inner locks break system versioning by transaction id. Version by time instead.
///
/// # Options
///
/// No option is required.
///
/// | option | meaning |
/// |---|---|
/// | `isolation = "read committed"` | Sets the level. A call joins only a transaction of that level. |
/// | `pool = self.db` | Uses the pool in this variable or field, instead of the one in the `Locks`. |
/// | `requires_new` | Begins a separate transaction inside another one. |
/// | `commit_if = function` | Lets a `fn(&R) -> bool` decide from the result whether to commit. |
/// | `timeout = "1m"` | Stops the body and rolls back after this time. `"none"` removes the limit. |
/// | `wait = "2s"` | Limits the wait before the body starts, to 30 s by default. |
/// | `retry = 3`, `retry_if = function` | [Repeats](../zklock/manual/guides/retries/index.html) the call after a conflict. |
/// | `once(name = .., key = ..)` | Commits at most once per [key](../zklock/manual/guides/once/index.html). |
/// | `locks = self.locks` | Selects the `Locks`, which has the default pool and the default limits. |
/// | `on_error = function` | Converts a `zklock::Error` into the return type. |
/// | `crate = path` | Names the zklock crate, for macros that re-export it. |
#[proc_macro_attribute]
pub fn transactional(
    args: proc_macro::TokenStream,
    item: proc_macro::TokenStream,
) -> proc_macro::TokenStream {
    expand(Macro::Transactional, args.into(), item.into()).into()
}

/// Expands to the text of a page of zklock's manual, such as `"guides/once.md"`, with links that
/// work in rustdoc. Only the documentation of the `zklock` crate uses this macro.
#[doc(hidden)]
#[proc_macro]
pub fn manual_page(page: proc_macro::TokenStream) -> proc_macro::TokenStream {
    manual::page(page.into()).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Implements both attributes on `proc_macro2` tokens, so that unit tests can call it.
fn expand(attribute: Macro, written: TokenStream, item: TokenStream) -> TokenStream {
    let mut errors = Errors::default();
    let args = options::parse(attribute, written.clone(), &mut errors);
    let hints = expand::editor::hints(written, &args);

    let mut function: Function = match syn::parse2(item.clone()) {
        Ok(function) => function,
        Err(error) => {
            errors.push(not_a_function(attribute, &item).unwrap_or(error));
            return errors.append_to(item);
        }
    };

    // This check must come first, because `Injected::take` removes the `#[tx]` parameters.
    unmarked::report_missing_tx(&mut function.sig, &args, &mut errors);
    let tokens = function.body.as_ref().map_or_default(|body| body.tokens.clone());
    let injected = Injected::take(&mut function.sig, &tokens, &mut errors);

    let krate = args.krate.clone();
    let is_stacked = stack::report(attribute, &mut function.attrs, &injected, &mut errors);
    let plan = if is_stacked { None } else { Plan::new(args, &function, &injected, &mut errors) };

    match (plan, &function.body) {
        (Some(plan), Some(body)) => expand::expand(&plan, &function, body, &hints),
        _ => errors.append_to(expand::without_lock(krate.as_ref(), &function, &injected, &hints)),
    }
}

/// Returns an error if `item` is not a function at all. For a function with a syntax error, returns
/// `None` so that the parser's own message is used.
fn not_a_function(attribute: Macro, item: &TokenStream) -> Option<syn::Error> {
    let is_function = item.clone().into_iter().any(|token| token.to_string() == "fn");
    let message = format!(
        "`{attribute}` can only be applied to a function; in an `impl` or a `trait`, put it on the method"
    );
    (!is_function).then(|| syn::Error::new_spanned(item, message))
}
