//! Gives meaning to the words in the table of [`functions`](super::functions).
//!
//! The first word of a row is the form of a call, and the other words are its options in any order. [`row_of`]
//! finds the words for a call, and the macros write a function whose attribute has the matching options.

use crate::language::{Call, Form, Isolation, Kind, Spelling};

/// Returns the words of the row that `call` needs.
pub(super) fn row_of(call: &Call) -> Vec<&'static str> {
    let form = match call.form {
        Form::Transactional => Some("transactional"),
        Form::RequiresNew => Some("requires_new"),
        Form::Joined => Some("joined"),
        Form::UntilCommit => Some("until_commit"),
        Form::Unnamed => Some("unnamed"),
        Form::Plain => Some("plain"),
        Form::Standalone => Some("standalone"),
        Form::Outsider => Some("outsider"),
        Form::Killed | Form::Begin | Form::Savepoint => None,
    };
    let spelling = match call.spelling {
        Spelling::Attribute | Spelling::Method => None,
        Spelling::Bare => Some("bare"),
        Spelling::TxJoin => Some("tx_join"),
    };
    let kind = match call.kind {
        Kind::Mutex => None,
        Kind::Unfair => Some("unfair"),
        Kind::Write => Some("write"),
        Kind::Read => Some("read"),
        Kind::Permit => Some("permit"),
    };
    let isolation = call.isolation.map(|level| match level {
        Isolation::ReadUncommitted => "read_uncommitted",
        Isolation::ReadCommitted => "read_committed",
        Isolation::RepeatableRead => "repeatable_read",
        Isolation::Serializable => "serializable",
    });

    let words = [
        form,
        spelling,
        kind,
        isolation,
        (!call.takes_lock()).then_some("no_lock"),
        call.is_unfenced.then_some("unfenced"),
        call.has_retry.then_some("retry"),
        call.commit_if.map(|_| "commit_if"),
        call.key.map(|_| "once"),
    ];
    words.into_iter().flatten().collect()
}

/// Defines a list of `Function`s for each driver, and one for the calls that need no driver.
macro_rules! functions {
    (
        without_driver: { $($plain:tt)* }
        every_driver: { $($common:tt)* }
        postgres_and_mysql: { $($server:tt)* }
        postgres: { $($postgres:tt)* }
    ) => {
        static WITHOUT_DRIVER: LazyLock<Vec<Function>> = functions!(() $($plain)*);
        static POSTGRES: LazyLock<Vec<Function>> = functions!((Postgres PgConnection) $($common)* $($server)* $($postgres)*);
        static MYSQL: LazyLock<Vec<Function>> = functions!((MySql MySqlConnection) $($common)* $($server)*);
        static SQLITE: LazyLock<Vec<Function>> = functions!((Sqlite SqliteConnection) $($common)*);
    };
    ($driver:tt $($entry:tt)*) => {
        LazyLock::new(|| {
            let mut list = Vec::new();
            $(add_rows!(list $driver [] $entry);)*
            list
        })
    };
}

/// Adds a function to `$list` for each row that begins with these words, and has one alternative of each line.
macro_rules! add_rows {
    ($list:ident $driver:tt [$form:ident $($word:ident)*] {}) => {
        $list.extend([Function {
            row: &[stringify!($form), $(stringify!($word)),*],
            start: translate!($form $driver [] [] [] [locked wait timeout] $($word)*),
        }]);
    };
    ($list:ident $driver:tt $words:tt { ($($line:tt)*) $($lines:tt)* }) => {
        add_rows!(@line $list $driver $words $words { $($lines)* } $($line)*);
    };

    // These rules read a line. `$start` has the words of the earlier lines, and the next list adds those of the
    // current alternative.
    (@line $list:ident $driver:tt $start:tt [$($word:ident)*] $lines:tt $next:ident $($rest:tt)*) => {
        add_rows!(@line $list $driver $start [$($word)* $next] $lines $($rest)*);
    };
    (@line $list:ident $driver:tt $start:tt $words:tt $lines:tt $(| $($rest:tt)*)?) => {
        add_rows!($list $driver $words $lines);
        $(add_rows!(@line $list $driver $start $start $lines $($rest)*);)?
    };
}

/// Translates one word after another, and then the form.
///
/// The four lists have the options inside `transactional(..)`, the other options, the `name` of `once`, and the word
/// `locked` or `no_lock` followed by the limits.
#[rustfmt::skip]
macro_rules! translate {
    ($form:ident $driver:tt $inner:tt $outer:tt $name:tt $limits:tt once $($rest:ident)*) => {
        // All functions have one name, so they share their keys. zklock takes them for one function, because they
        // have the same Rust path and come from one invocation of `functions!`.
        translate!($form $driver $inner $outer ["pay"] $limits $($rest)*)
    };
    ($form:ident $driver:tt $inner:tt $outer:tt $name:tt [$lock:ident $($limit:ident)*] bare $($rest:ident)*) => {
        translate!($form $driver $inner $outer $name [$lock] $($rest)*)
    };
    ($form:ident $driver:tt $inner:tt $outer:tt $name:tt [locked $($limit:ident)*] no_lock $($rest:ident)*) => {
        translate!($form $driver $inner $outer $name [no_lock $($limit)*] $($rest)*)
    };
    (transactional $driver:tt $inner:tt $outer:tt $name:tt $limits:tt tx_join $($rest:ident)*) => {
        translate!(tx_join_with_pool $driver $inner $outer $name $limits bare $($rest)*)
    };
    ($form:ident $driver:tt $inner:tt $outer:tt $name:tt $limits:tt $word:ident $($rest:ident)*) => {
        translate!(@word $word ($form $driver $inner $outer $name $limits $($rest)*))
    };

    (@word unfenced $state:tt)         => { translate!(@inner $state unfenced) };
    (@word commit_if $state:tt)        => { translate!(@inner $state commit_if = should_commit) };
    (@word read_uncommitted $state:tt) => { translate!(@inner $state isolation = "read uncommitted") };
    (@word read_committed $state:tt)   => { translate!(@inner $state isolation = "read committed") };
    (@word repeatable_read $state:tt)  => { translate!(@inner $state isolation = "repeatable read") };
    (@word serializable $state:tt)     => { translate!(@inner $state isolation = "serializable") };
    (@word retry $state:tt)            => { translate!(@outer $state retry = 2, retry_if = should_retry) };
    (@word unfair $state:tt)           => { translate!(@outer $state fair = false) };
    (@word write $state:tt)            => { translate!(@outer $state write) };
    (@word read $state:tt)             => { translate!(@outer $state read) };
    (@word permit $state:tt)           => { translate!(@outer $state permits = PERMITS) };

    (@inner ($form:ident $driver:tt [$($inner:tt)*] $($rest:tt)*) $($option:tt)*) => {
        translate!($form $driver [$($inner)* $($option)*,] $($rest)*)
    };
    (@outer ($form:ident $driver:tt $inner:tt [$($outer:tt)*] $($rest:tt)*) $($option:tt)*) => {
        translate!($form $driver $inner [$($outer)* $($option)*,] $($rest)*)
    };

    (transactional ($driver:ident $connection:ident) $inner:tt $outer:tt $name:tt $limits:tt) => {
        translate!(@transaction (#[tx] tx: &mut $connection) tx $driver [] $inner $outer $name $limits)
    };
    (requires_new $driver:tt [$($inner:tt)*] $outer:tt $name:tt $limits:tt) => {
        translate!(transactional $driver [$($inner)* requires_new,] $outer $name $limits)
    };
    (joined ($driver:ident $connection:ident) $inner:tt $outer:tt $name:tt $limits:tt) => {
        translate!(@transaction (#[tx(join)] tx: &mut $connection) tx $driver [connection $driver]
            $inner $outer $name $limits)
    };
    (tx_join_with_pool ($driver:ident $connection:ident) $inner:tt $outer:tt $name:tt $limits:tt) => {
        translate!(@transaction (#[tx(join)] tx: &mut $connection) tx $driver [pool $driver]
            $inner $outer $name $limits)
    };
    (
        @transaction $parameter:tt $tx:ident $driver:ident $argument:tt
        [$($inner:tt)*] [$($outer:tt)*] $name:tt [locked $($limit:ident)*]
    ) => {
        define!($parameter, Some(Connection::$driver($tx)), $argument, $name, [locked $($limit)*],
            $($outer)* transactional($($inner)*))
    };
    (
        @transaction $parameter:tt $tx:ident $driver:ident $argument:tt
        [$($inner:tt)*] [$($outer:tt)*] $name:tt [no_lock $($limit:ident)*]
    ) => {
        define!($parameter, Some(Connection::$driver($tx)), $argument, $name, [no_lock $($limit)*],
            $($outer)* $($inner)*)
    };

    (until_commit ($driver:ident $connection:ident) [] [$($outer:tt)*] $name:tt $limits:tt) => {
        define!((tx: &mut $connection), Some(Connection::$driver(tx)), [connection $driver], $name, $limits,
            $($outer)* until_commit = tx)
    };
    (unnamed ($driver:ident $connection:ident) [] [$($outer:tt)*] [] $limits:tt) => {
        define!((tx: Hidden<'_, $connection>), Some(Connection::$driver(tx.0)), [hidden $driver], [], $limits,
            $($outer)*)
    };
    (plain () [] [$($outer:tt)*] [] $limits:tt) => {
        define!((), None, [], [], $limits, $($outer)* ignore_transactions)
    };
    (standalone () [] [$($outer:tt)*] [] $limits:tt) => {
        define!((), None, [], [], $limits, $($outer)*)
    };
    (outsider () [] $outer:tt [] $limits:tt) => {
        translate!(standalone () [] $outer [] $limits)
    };
}

/// Defines an annotated function, and returns a function that starts it.
///
/// The arguments are its further parameters, the connection of its body, the [`argument`] that the caller passes, the
/// `name` of `once` if it has a key, `locked` or `no_lock` with the names of its limits, and its further options.
macro_rules! define {
    (
        ($($parameter:tt)*), $connection:expr, $argument:tt, [$($name:tt)?],
        [locked $($limit:ident)*], $($option:tt)*
    ) => {{
        #[zk_lock(
            path = ["/accounts/{segment}" for segment in running.segments()],
            locks = running.locks(),
            $($limit = running.$limit(),)*
            $(once(name = $name, key = "{running.key_text()}"),)?
            $($option)*
        )]
        async fn function(running: &Running, #[guard] guard: &Guard, $($parameter)*) -> Result<Reply> {
            running.body($connection, Some(guard)).await
        }
        define!(@start $argument)
    }};
    (
        ($($parameter:tt)*), $connection:expr, $argument:tt, [$($name:tt)?],
        [no_lock $($limit:ident)*], $($option:tt)*
    ) => {{
        #[zklock::transactional(
            locks = running.locks(),
            $($limit = running.$limit(),)*
            $(once(name = $name, key = "{running.key_text()}"),)?
            $($option)*
        )]
        async fn function(running: &Running, $($parameter)*) -> Result<Reply> {
            running.body($connection, None).await
        }
        define!(@start $argument)
    }};

    (@start [$($argument:ident $driver:ident)?]) => {{
        #[allow(unused_variables, reason = "only some forms use the caller's connection")]
        fn start<'a>(running: &'a Running, given: Option<Connection<'a>>) -> Started<'a> {
            Box::pin(function(running, $(argument!($argument $driver running given))?))
        }
        start
    }};
}

/// Returns the last argument of an annotated function.
macro_rules! argument {
    (connection $driver:ident $running:ident $given:ident) => {{
        let Some(Connection::$driver(outer)) = $given else { unreachable!("the call needs a connection") };
        outer
    }};
    (hidden $driver:ident $running:ident $given:ident) => {
        Hidden(argument!(connection $driver $running $given))
    };
    (pool $driver:ident $running:ident $given:ident) => {{
        let Pool::$driver(pool) = $running.pool() else { unreachable!("the pool has the function's driver") };
        pool
    }};
}

pub(super) use {add_rows, argument, define, functions, translate};
