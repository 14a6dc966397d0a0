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
#[cfg(test)]
mod rustdoc;
mod syntax;

use proc_macro2::TokenStream;

use crate::{
    errors::Errors,
    parse::{function::Function, injected::Injected, java, options},
    plan::{Plan, unmarked},
};

// The following text is copied from docs/reference/attribute.md. Edit that page, and then run
// `UPDATE_GOLDEN=1 cargo test -p zklock-macros --lib`.
/// `#[zk_lock]` runs an async function under a distributed lock, and optionally inside a database
/// transaction.
///
/// ```rust,no_run
/// use zklock::{Locks, sqlx::{self, PgConnection, PgPool}, zk_lock};
///
/// #[zk_lock(path = "/orders/{id}", fair = true, timeout = "5s", transactional)]
/// async fn pay(id: i64, cents: u32, #[tx] tx: &mut PgConnection) -> anyhow::Result<()> {
///     let update = sqlx::query("UPDATE orders SET paid = paid + $1 WHERE id = $2");
///     let updated = update.bind(i64::from(cents)).bind(id).execute(tx).await?;
///     anyhow::ensure!(updated.rows_affected() == 1, "no such order");
///     Ok(())
/// }
///
/// async fn start(pool: PgPool) -> anyhow::Result<()> {
///     Locks::database(pool).await?.install(); // once, when the service starts
///     pay(42, 100).await // the attribute supplies `tx`
/// }
/// ```
///
/// Each call goes through these steps:
///
/// 1. It acquires the lock. If the lock is not granted, the body does not run.
/// 2. It begins the transaction, if the function is `transactional`.
/// 3. It runs the body.
/// 4. It commits if the body returned `Ok`, and rolls back otherwise.
/// 5. It releases the lock and returns the body's result.
///
/// The transaction is also rolled back, and the lock released, if the body panics, exceeds its
/// `timeout` or is dropped. `#[lock]` is another name for the attribute.
///
/// # Arguments
///
/// Only `path` is required.
///
/// | argument | meaning | default |
/// |---|---|---|
/// | `path = "/orders/{id}"` | Names the lock. Calls with the same [path](../zklock/manual/reference/attribute/index.html#paths) exclude each other. | |
/// | `wait = "2s"` | Limits the wait for the lock. `"0s"` tries once, and `"none"` waits forever. A `transactional` call [can wait longer](../zklock/manual/concepts/promises/index.html) (G13). | 30 s |
/// | `timeout = "5s"` | Limits how long the lock is held before the body is stopped. `"none"` removes the limit. | 5 s |
/// | `once_per = "5m"` | Runs a [scheduled job](../zklock/manual/guides/jobs/index.html) once in each period, however many instances call it. It needs an explicit `timeout`, and `wait` defaults to the period plus one `timeout` for each attempt. It takes one fair mutex, and cannot be combined with the options for transactions. | |
/// | `attempts = 3` | With `once_per`, limits how often the job starts in one period, from 1 to 99. It may be a `u32` expression. | 1 |
/// | `at_least = "30s"` | [Keeps the lock taken](../zklock/manual/reference/at_least/index.html) this long from the grant, even beyond `timeout`. A call that re-enters the lock does not extend that time. It needs an explicit `wait`, and `transactional` and `until_commit` refuse it. | |
/// | `blocking`, `blocking(reentrant)` | Locks a [plain `fn`](../zklock/manual/guides/blocking/index.html), which zklock cannot stop. It needs an explicit `timeout`, and refuses `transactional` and `retry`. | an `async fn` |
/// | `transactional` | Runs the body in a [transaction](../zklock/manual/reference/attribute/index.html#transactions). | |
/// | `retry = 3` | With `transactional`, [runs the function again](../zklock/manual/guides/retries/index.html) after a conflict, up to this many times. It may be a `u32` expression. | one attempt |
/// | `retry_if = function` | With `retry`, decides which errors of the body are worth another attempt. | `zklock::is_retryable` |
/// | `until_commit`, `until_commit = false` | Says whether [an enclosing `transactional` call keeps the lock](../zklock/manual/guides/nested_locks/index.html#how-long-an-inner-lock-is-held) until it ends. | guessed from the arguments' types |
/// | `until_commit = tx` | Gives the lock to [the caller's transaction](../zklock/manual/guides/other_libraries/index.html), which is an argument or a field of one. [Plain locks may not wait for it](../zklock/manual/guides/other_libraries/index.html#plain-locks-on-the-same-path). | |
/// | `once(name = "pay", key = "{user} {key}")` | Commits the body at most once per [idempotency key](../zklock/manual/guides/once/index.html). Its further options are `same = "{amount}"`, `skip(trace_id)`, `keep = "24h"` and `scope`. | |
/// | `read`, `write`, `permits = 3` | Takes a [read-write lock or a semaphore](../zklock/manual/guides/shared_locks/index.html). `permits` may be a `u32` expression. | a mutex |
/// | `fair = false` | Serves waiters in order only within each process, which reduces traffic to the store. | `true` |
/// | `ttl = "30s"` | On ZooKeeper, lets the lock [outlive its process](../zklock/manual/stores/zookeeper/index.html#locks-with-a-ttl). | |
/// | `locks = self.locks` | Selects a `Locks`, a reference to one, or an `Arc` of one. | that of `locks.scope(..)`, or else the installed one |
/// | `on_error = function` | Converts a `zklock::Error` into the [return type](../zklock/manual/reference/attribute/index.html#return-types). | `From` |
/// | `crate = path` | Names the zklock crate, for macros that re-export it. | `::zklock` |
///
/// Durations have the units `ms`, `s`, `m`, `h` and `d`, as in `"0.5s"`, `"1m 30s"` or, without quotes,
/// `5s`. `ttl` and `once_per` also accept an expression of type `Duration`. So do `timeout`, `wait`,
/// `at_least` and `keep`, which also take an `Option<Duration>`, where `None` turns the limit or
/// the minimum time off. Each call evaluates its path first and then these expressions, which may use the function's
/// arguments.
///
/// # Examples
///
/// ## Time limits and the guard
///
/// This call waits up to two seconds for its lock. The [`#[guard]` parameter](../zklock/manual/reference/attribute/index.html#the-guard), which
/// callers do not pass, lets the body move its deadline.
///
/// ```rust,no_run
/// use std::time::Duration;
/// use zklock::{Guard, zk_lock};
///
/// #[zk_lock(path = "/imports/{shop}", wait = "2s", timeout = "1m")]
/// async fn import(shop: u32, files: &[&str], #[guard] guard: &Guard) -> anyhow::Result<()> {
///     for file in files {
///         guard.extend(Duration::from_mins(1))?;
///         println!("importing {file}");
///     }
///     Ok(())
/// }
/// ```
///
/// ## Several paths, with retries
///
/// A list locks all its paths or none. `retry` runs the function again after a conflict in the
/// database.
///
/// ```rust,no_run
/// use zklock::{sqlx::PgConnection, zk_lock};
///
/// #[zk_lock(path = ["/accounts/{from}", "/accounts/{to}"], transactional, retry = 3)]
/// async fn transfer(from: i64, to: i64, #[tx] tx: &mut PgConnection) -> anyhow::Result<()> {
///     todo!("update both accounts through `tx`")
/// }
/// ```
///
/// ## An idempotency key
///
/// A repeated call with the same `name` and `key` gets the stored result of the first call. If its
/// amount differs, it fails with `Error::KeyReused`. Each parameter must appear in `key`, `same` or `skip`.
///
/// ```rust,no_run
/// use zklock::{sqlx::PgConnection, zk_lock};
///
/// #[zk_lock(path = "/accounts/{id}", transactional, once(name = "pay", key = "{id} {key}", same = "{cents}"))]
/// async fn pay(id: i64, key: &str, cents: u32, #[tx] tx: &mut PgConnection) -> anyhow::Result<i64> {
///     todo!("insert the payment, and return its id")
/// }
/// ```
///
/// ## A transaction that the caller commits
///
/// With `until_commit = tx`, other calls with that option or with `transactional` wait until the caller's
/// transaction has ended. [A plain lock may not wait](../zklock/manual/guides/other_libraries/index.html#plain-locks-on-the-same-path).
///
/// ```rust,no_run
/// use zklock::{sqlx::{PgConnection, PgPool}, zk_lock};
///
/// #[zk_lock(path = "/stock/{item}", until_commit = tx, timeout = "30s")]
/// async fn reserve(tx: &mut PgConnection, item: i64) -> anyhow::Result<()> {
///     todo!("read and write through `tx`")
/// }
///
/// async fn check_out(pool: &PgPool) -> anyhow::Result<()> {
///     let mut tx = pool.begin().await?;
///     reserve(&mut tx, 7).await?;
///     Ok(tx.commit().await?) // the next call of `reserve` can now run
/// }
/// ```
///
/// ## A scheduled job
///
/// Every instance calls this function from its own scheduler, and one of them runs the body.
///
/// ```rust,no_run
/// #[zklock::zk_lock(path = "/jobs/report", once_per = "5m", timeout = "4m")]
/// async fn report() -> anyhow::Result<()> {
///     todo!("build and send the report")
/// }
/// ```
///
/// ## Locks with several holders
///
/// ```rust,no_run
/// use zklock::zk_lock;
///
/// #[zk_lock(path = "/prices/{list}", read)]
/// async fn quote(list: u32) -> anyhow::Result<i64> {
///     todo!("read beside other readers, while no `write` call runs")
/// }
///
/// #[zk_lock(path = "/exports", permits = 3, timeout = "10m")]
/// async fn export() -> anyhow::Result<()> {
///     todo!("run beside at most two other exports")
/// }
/// ```
///
/// ## Synchronous code
///
/// zklock cannot stop a thread, so this function keeps its lock until it returns.
///
/// ```rust,no_run
/// #[zklock::zk_lock(path = "/images/{id}", timeout = "none", blocking)]
/// fn resize(id: u64) -> anyhow::Result<()> {
///     todo!("work on the calling thread")
/// }
/// ```
///
/// ## A method with its own `Locks` and return type
///
/// ```rust,no_run
/// use zklock::{Error, Locks, zk_lock};
///
/// struct Cache {
///     locks: Locks,
/// }
///
/// impl Cache {
///     #[zk_lock(path = "/cache", wait = "0s", locks = self.locks, on_error = log)]
///     async fn refresh(&self) {}
/// }
///
/// fn log(error: Error) {
///     eprintln!("the cache was not refreshed: {error}");
/// }
/// ```
///
/// # Transactions
///
/// One parameter is marked `#[tx]`, and callers do not pass it. Its type selects the database:
/// `&mut PgConnection`, `&mut MySqlConnection`, `&mut SqliteConnection`, `&mut Transaction<'_, DB>` or
/// [`SeaOrmTx<'_, DB>`](../zklock/manual/guides/sea_orm/index.html) behind `&` or `&mut`.
///
/// | option of `transactional(..)` | meaning |
/// |---|---|
/// | `pool = self.db` | Uses this pool, or this SeaORM `DatabaseConnection`, instead of the pool of the `Locks`. |
/// | `pool = outer` | [Joins the transaction](../zklock/manual/guides/nested_locks/index.html#joining-a-transaction) of `outer`, which is a `&mut` connection, transaction or `SeaOrmTx`. |
/// | `pool = db` | Accepts a pool or a transaction to join, if the parameter is `db: impl zklock::Source<'_, Postgres>`. |
/// | `isolation = "serializable"` | Sets the isolation level. The others are `"repeatable read"`, `"read committed"` and `"read uncommitted"`. SQLite is always serializable. |
/// | `unfenced` | Skips the fence row, so a call that has lost its lock without noticing can still commit. |
/// | `requires_new` | Begins a separate transaction although the caller has one open in the same database. The call fails on SQLite. A fenced call also fails on a path that the outer call has locked. |
/// | `commit_if = function` | Decides from the return value whether to commit, with a `fn(&R) -> bool`. Without it, only `Ok` commits. `once` can [store a committed `Err`](../zklock/manual/guides/once/index.html#stored-results). |
///
/// A call gets the faster [transaction lock](../zklock/manual/concepts/how_it_works/index.html#two-forms-of-lock-in-a-database)
/// only for a mutex on up to 16 paths, and not inside another lock. Another pool, an `isolation` other
/// than `"read committed"`, `unfenced` and `requires_new` all make the call wait in the
/// store's queue instead. So does a computed pool,
/// such as `pool = self.shard(id)` or `self.pool()`, which is evaluated under the lock.
///
/// # Further details
///
/// The manual continues with [paths](../zklock/manual/reference/attribute/index.html#paths), [the guard](../zklock/manual/reference/attribute/index.html#the-guard), [return types](../zklock/manual/reference/attribute/index.html#return-types)
/// and [the supported functions](../zklock/manual/reference/attribute/index.html#supported-functions).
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

    // This check must come first, because `Injected::take` removes the `#[tx]` parameters.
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
