//! The attribute of zklock. Use the crate `zklock`, which re-exports it.
mod args;
mod boxed;
mod duration;
mod errors;
mod expand;
mod function;
#[cfg(test)]
mod golden;
mod handed;
mod injected;
mod kind;
mod once;
mod plan;
mod template;
mod unmarked;
mod values;

use proc_macro2::TokenStream;

use crate::{args::Args, errors::Errors, function::Function, injected::Injected, plan::Plan};

/// Runs an async function under a lock, and in a transaction if asked to.
///
/// ```
/// use zklock::{Error, Locks, zk_lock};
///
/// #[zk_lock(path = "/reports/{day}", timeout = "30s", wait = "2s")]
/// async fn build_report(day: u32) -> Result<u32, Error> {
///     // One process at a time gets here for one `day`.
///     Ok(day)
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Error> {
/// Locks::memory().install();
/// assert_eq!(build_report(365).await?, 365);
/// # Ok(()) }
/// ```
///
/// A call takes the lock, begins the transaction, runs the body, commits, gives the lock back, and returns what the
/// body returned. Never in another order, and the last two steps on every way out: also when the body fails,
/// panics, or is dropped half-way. If the lock is not granted, the body does not run.
///
/// # Arguments
///
/// All but `path` may be left out.
///
/// | argument | meaning | default |
/// |---|---|---|
/// | `path = "/orders/{id}"` | what is locked, see below; `path = ["/a/{x}", "/b/{y}"]` for several paths | |
/// | `fair`, `fair = false` | first come, first served among all processes, or whoever is quickest. On ZooKeeper and in memory the same for a path everywhere, and nothing can be locked below an unfair one | `true` |
/// | `read`, `write` | readers hold the path together, a writer alone, in the order of asking. A reader's transaction must be `unfenced` | one holder |
/// | `permits = 3` | so many hold the path at a time: 1 to 10,000, or an expression of type `u32`. Their transactions must be `unfenced` | one holder |
/// | `ttl = "30s"` | on ZooKeeper: the lock outlives its process by this long, 1 s to 30 days | it ends with the session |
/// | `timeout = "5s"` | how long the lock may be held before the body is stopped; `"none"` for no limit | that of the `Locks`: 5 s |
/// | `wait = "2s"` | how long it may take to get the lock, connecting included; `"0s"` to try once, `"none"` for no limit | that of the `Locks`: 30 s |
/// | `transactional`, `transactional(..)` | run in a database transaction, see below | none |
/// | `once`, `once = "{key}"` | let the call have its effect once for each path or key, see below | each time |
/// | `locks = self.locks` | the `Locks` to use: an expression that is one, or a reference or an `Arc` of one | the one installed, or that of `Locks::scope` |
/// | `on_error = path` | a function that makes the return value of a lock error, see below | `FromLockError` |
/// | `crate = path` | where this crate is, for macros that re-export it | `::zklock` |
///
/// Durations are made of `ms`, `s`, `m`, `h` and `d`: `"250ms"`, `"0.5s"`, `"1m 30s"`. The quotes may be left out where there
/// is one unit: `timeout = 5s`. Or `timeout` and `wait` are expressions of type `Duration` or `Option<Duration>`, where `None` is
/// no limit. They are evaluated at each call, after the path, and may use the arguments:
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
/// Inside of another locked call, a `wait` that would outlast the outer lock, or a default one, ends earlier: the caller gets
/// `Busy` in time to roll back and to release what it holds. That is also how calls that take locks in opposite orders come
/// apart.
///
/// # The path
///
/// In a string, `{..}` holds an argument of the function, a field of one, or a method of one that takes nothing; it is
/// checked at compile time and shown by its `Display`. A path has no braces of its own.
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
/// Each value is encoded so that it stays in its segment and that different values give different paths, whatever is in
/// them; `LockPath` says how. A value that is empty or blank makes the call fail with `Error::InvalidPath`.
///
/// Any other expression is a path that is made already: a `LockPath`, a reference to one, or a `Result` with one.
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
/// A list of these locks several paths at once, as `Locks::all` does: in an order that all processes share, so that transfers in both
/// directions never wait for each other in a circle, and all of them or none. `wait` is for all together, `timeout` counts from the last
/// grant, and a transaction is fenced on every path.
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
/// The path is evaluated once, before anything else is done.
///
/// # The transaction
///
/// With `transactional`, one parameter is marked `#[tx]`. It is a `&mut` of the connection of your database, or of
/// sqlx's `Transaction<'_, ..>`: its type says which database is meant. Callers do not see it, and do not pass it.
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
/// `Ok` commits, `Err` rolls back. Once a newer holder's fenced transaction has begun, no older one can commit, and `Ok`
/// is returned only if the commit is known to have happened.
///
/// Some errors end the whole transaction on the spot, on MySQL a deadlock does; statements that the body runs after that take
/// effect one by one, and `Err` cannot undo them. So pass the errors of statements on, and begin anew with another call.
///
/// | option of `transactional(..)` | meaning |
/// |---|---|
/// | `pool = self.db` | the pool to take the connection from; else the one that the `Locks` has for the database. A parameter that is a `&mut` of a connection or a transaction, or any `&mut ..`, is a transaction to join, in a savepoint. The lock is then kept until that one is committed, if this attribute began it; else it is free on return, and only the fence row holds back the next fenced transaction. On MySQL, the first calls that join on neighbouring new paths may wait for each other's outer transactions |
/// | `isolation = "serializable"` | the level: also `"repeatable read"`, `"read committed"`, `"read uncommitted"`. Default: that of the database. Where that is `serializable` on PostgreSQL, say it here too: only then are calls on different paths kept from being taken for a conflict |
/// | `unfenced` | without the row of the fence table that keeps superseded holders from committing |
/// | `requires_new` | a transaction of its own where the caller has one open in the same database, which is an error else |
/// | `commit_if = path` | a function from `&R` to `bool`, for a return type `R` that is no `Result`, or to overrule it |
///
/// The same database means: one pool, or pools with the same address, database and user (on SQLite: the same file). That is
/// checked before BEGIN. One database behind two addresses, or with two users, is noticed after BEGIN. If both calls
/// also lock the same path, it is not: the inner one waits for the fence row of the outer one, and fails at its `timeout`.
///
/// Never noticed are tables that another database shows through views or links, and transactions begun by hand.
///
/// # Once
///
/// With `once = "{key}"` and `transactional`, the effect of a call on the database happens exactly once for each key, also across
/// instances, crashes and retries. A repeat does not run the body and returns what the first call did; one that comes while
/// the first runs waits for it. An `Err` leaves no record. After any error the call may be repeated, `Error::CommitUnknown` included.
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
/// | argument | meaning | default |
/// |---|---|---|
/// | `once = "{key}"` | what tells one effect from the next, as in a path. It counts within the template of the path, here `/accounts/{}`: the same key from another account is the same payment | |
/// | `once` | once for each path | |
/// | `same = "{from} {cents}"` | what a repeat must agree in with the first call, else it gets `Error::KeyReused` | nothing |
/// | `keep = "24h"` | how long a key is remembered | for ever |
///
/// What is in `Ok` is kept by serde, as `Replay` says; `()` needs nothing. The page
/// [once](https://github.com/zklock/zklock/blob/main/docs/once.md) has an `Idempotency-Key`, a scheduled job and a migration.
///
/// # The guard
///
/// A parameter `#[guard] guard: &Guard` gets the lock itself: to read its fencing token, to see what time is left, and to
/// extend it, which is refused where the function has a transaction of its own. Callers do not see it either.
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
/// # The return type
///
/// The lock may fail, so the function returns something that can say so: a `Result<T, E>` where `E: From<zklock::Error>`,
/// under whatever name, or a type of yours with `FromLockError`. For any other, `on_error` names a function from
/// `zklock::Error` to it:
///
/// ```
/// use zklock::{Error, zk_lock};
///
/// fn log(error: Error) {
///     eprintln!("not today: {error}");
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
/// Beside those of the body, all variants of `zklock::Error`, as its documentation says: `Busy` where `wait` was over,
/// `Overrun` where `timeout` was, `Lost`, `InvalidPath`, `NotInstalled`, and with a transaction `Fenced`, `NotCommitted`,
/// `CommitUnknown` and `TransactionEnded` among others.
///
/// # Cancel safety
///
/// A call may be dropped at any await: a place in the queue is given up, a transaction is rolled back, the lock is
/// released in the background. A COMMIT that is on its way when the call is dropped may still happen; so may the joining
/// of an outer transaction, and the lock is then kept until that one has ended.
///
/// A program that the body started runs on when the body is stopped, unless it is started with
/// `tokio::process::Command::kill_on_drop(true)`.
///
/// # What it goes on
///
/// Functions, methods with every receiver, methods in an `impl` of a trait, methods with a body in a trait; generic, with
/// lifetimes, patterns, and `impl Trait` in and out; also made by `macro_rules!`. `?` and `return` are as without the
/// attribute, the body's variables are dropped before the arguments that it uses, these before the transaction, and that
/// before the lock. Arguments, and fields of them, that the body does not use are dropped when the lock is free. No bound is
/// added: the future is `Send` if what is kept over an await is; with a transaction, that includes what the body returns. It
/// is at most 512 bytes larger than without the attribute, besides arguments that are `Copy`, or that the path is made of, by
/// value: they are kept twice.
///
/// Together with other attributes:
///
/// - `#[async_trait]` stands on the `impl` or the `trait` as always. It renames arguments that are taken apart by a
///   pattern, so their parts cannot be in the path; the fields of an argument can.
/// - `#[instrument]` may be above or below. Below, its span begins with the call and contains the wait for the lock. Above, it
///   begins once the lock is held, and it sees the injected parameters, so skip `tx`.
/// - `#[axum::debug_handler]` goes below: above, it sees the injected parameters and asks why `tx` is no extractor.
/// - `#[tokio::test]` and `#[tokio::main]` go below, since they turn the function into one that is not `async`.
#[proc_macro_attribute]
pub fn zk_lock(args: proc_macro::TokenStream, item: proc_macro::TokenStream) -> proc_macro::TokenStream {
    expand(args.into(), item.into()).into()
}

/// The attribute as tests can call it.
fn expand(args: TokenStream, item: TokenStream) -> TokenStream {
    let mut errors = Errors::default();
    let args = Args::parse(args, &mut errors);
    let mut function: Function = match syn::parse2(item.clone()) {
        Ok(function) => function,
        Err(error) => {
            errors.push(not_a_function(&item).unwrap_or(error));
            return errors.beside(item);
        }
    };
    unmarked::mark_forgotten(&mut function.sig, &args, &mut errors);
    let tokens = function.body.as_ref().map(|body| body.tokens.clone()).unwrap_or_default();
    let injected = Injected::take(&mut function.sig, &tokens, &mut errors);
    let krate = args.krate.clone();
    match (Plan::new(args, &function, &injected, &mut errors), &function.body) {
        (Some(plan), Some(body)) => expand::expand(&plan, &function, body),
        _ => errors.beside(expand::untouched(krate.as_ref(), &function, &injected)),
    }
}

/// What to say about an item that is no function at all.
fn not_a_function(item: &TokenStream) -> Option<syn::Error> {
    let is_function = item.clone().into_iter().any(|token| token.to_string() == "fn");
    let message = "`#[zk_lock]` goes on an `async fn`: in an `impl` or a `trait`, on the method itself";
    (!is_function).then(|| syn::Error::new_spanned(item, message))
}
