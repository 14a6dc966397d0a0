//! What the attribute expands to. Not for use by hand: it changes with any release.

use std::{
    fmt,
    fmt::Display,
    future::Future,
    mem,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

#[cfg(feature = "sqlx")]
mod handed;
#[cfg(feature = "sqlx")]
mod once;
#[cfg(feature = "sqlx")]
mod transaction;

pub use core;

#[cfg(feature = "sqlx")]
pub use self::{
    handed::{AnythingElse, Argument, Connection, Kept, Nothing, Snapshot, Unwatched},
    once::{
        Answers, Once, OnceSpec, Replay, answers, begin_once, earlier, note, once, once_all, path_of,
        paths_of,
    },
    transaction::{
        Connections, Installed, Isolation, Tx, TxParam, TxSpec, Verdict, abandon, begin, close, finish, open,
        param,
    },
};

pub use crate::{
    api::outcome::{Commits, FromLockError},
    call::run_body::{Interrupted, Run},
    handle::locks::Locks,
    kind::Kind,
    path::{IntoLockPath, Part, list::Paths},
};
use crate::{
    call::{
        acquire::{self, Asked, By},
        chain::{Frame, Own},
    },
    error::Error,
    handle::guard::Guard,
    observe,
    options::LockOptions,
    path::{self, LockPath},
    store::BoxFuture,
};

/// What an annotation says: in a constant, unless a limit is an expression.
#[derive(Debug)]
pub struct Spec {
    /// Module and name of the function.
    pub function: &'static str,
    /// `fair`.
    pub fair: bool,
    /// `timeout`.
    pub timeout: Limit,
    /// `wait`.
    pub wait: Limit,
}

/// A duration in an annotation.
#[derive(Clone, Copy, Debug)]
pub enum Limit {
    /// Not given: the default of the `Locks`.
    Default,
    /// `"none"`.
    None,
    /// Given.
    Some(Duration),
}

/// An expression behind `timeout = ..` or `wait = ..`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not say how long",
    label = "neither a `Duration` nor an `Option<Duration>`",
    note = "write a duration as a literal, such as `\"5s\"`, or make one: `Duration::from_secs(seconds)`",
    note = "`None` stands for no limit"
)]
pub trait IntoLimit {
    /// The limit that it means.
    fn into_limit(self) -> Limit;
}

#[diagnostic::do_not_recommend]
impl IntoLimit for Duration {
    fn into_limit(self) -> Limit {
        Limit::Some(self)
    }
}

#[diagnostic::do_not_recommend]
impl IntoLimit for Option<Duration> {
    fn into_limit(self) -> Limit {
        self.map_or(Limit::None, Limit::Some)
    }
}

/// The limit of one call where the annotation holds an expression.
pub fn limit(limit: impl IntoLimit) -> Limit {
    limit.into_limit()
}

/// The path of one call. `template` holds segments of parts, `values` one value for each `Part::Value`.
pub fn path(template: &'static [&'static [Part]], values: &[&dyn Display]) -> Result<LockPath, Error> {
    path::fill(template, values)
}

/// The path of one call where the annotation holds an expression.
pub fn ready_path(path: impl IntoLockPath) -> Result<LockPath, Error> {
    path.into_lock_path()
}

/// What a call locks where the annotation lists several paths.
pub fn paths(paths: impl IntoIterator<Item = Result<LockPath, Error>>) -> Result<Paths, Error> {
    Paths::new(paths)
}

/// Stands for an injected parameter where an annotation is wrong, so that the rest of the function still fits. Such code
/// is not compiled, so it does not run.
pub fn missing<T>() -> T {
    unreachable!("the annotation does not compile")
}

/// A call that has its lock.
pub struct Call {
    guard: Guard,
    /// The step that the body is in the call chain.
    frame: Own,
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("guard", &self.guard).field("frame", &self.frame).finish()
    }
}

#[cfg(feature = "sqlx")]
pub(crate) use self::transaction::{begin_with, judge};

#[cfg(feature = "sqlx")]
type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Takes the lock.
pub fn enter<'a>(spec: &'a Spec, locks: Option<&'a Locks>, path: Result<LockPath, Error>) -> Enter<'a> {
    Enter(Entering::Starts { spec, locks, path, by: By::Us })
}

/// Takes the locks of several paths, or none.
pub fn enter_all(
    spec: &Spec,
    locks: Option<&Locks>,
    paths: Result<Paths, Error>,
) -> impl Future<Output = Result<Call, Error>> {
    enter_as(Kind::mutex(spec.fair), spec, locks, paths)
}

/// Takes locks of any kind, on one path or several.
pub async fn enter_as(
    kind: Kind,
    spec: &Spec,
    locks: Option<&Locks>,
    paths: Result<impl Into<Paths>, Error>,
) -> Result<Call, Error> {
    let paths = paths?.into();
    let (locks, options) = options(spec, locks)?;
    let options = LockOptions { kind, ..options };
    let (guard, just_now) = match acquire::ask_all(locks, paths, options, spec.has_default_wait()) {
        Asked::Answered(answer) => (answer?, true),
        Asked::Waits(waits) => (waits.await?, false),
    };
    Ok(Call::new(guard, just_now))
}

/// Whatever else may stand in for [`Enter`], as in tests: there is nothing to be said to it.
#[cfg(feature = "sqlx")]
pub trait Entrance: Future + Sized {
    /// Where `Enter::within` is not meant.
    #[must_use]
    fn within(self) -> Self {
        self
    }

    /// Where `Enter::within_once` is not meant.
    #[must_use]
    fn within_once(self, _: &Result<std::sync::Arc<Once>, Error>) -> Self {
        self
    }
}

#[cfg(feature = "sqlx")]
impl<F: Future> Entrance for F {}

#[cfg(any(feature = "postgres", feature = "mysql"))]
impl Enter<'_> {
    /// For a call whose transaction may take the lock: it is in the installed pool, and has its own isolation.
    pub fn within(mut self) -> Self {
        if let Entering::Starts { by, .. } = &mut self.0 {
            *by = By::Transaction(None);
        }
        self
    }

    /// The same for a call that happens once.
    pub fn within_once(mut self, once: &Result<std::sync::Arc<Once>, Error>) -> Self {
        if let (Entering::Starts { by, .. }, Ok(once)) = (&mut self.0, once) {
            *by = By::Transaction(Some(once.clone()));
        }
        self
    }
}

/// A call on its way to its lock.
///
/// A hand-written future: a lock that is free is taken without a box, and the size of the queue's futures is not the
/// caller's.
#[must_use = "futures do nothing unless polled"]
pub struct Enter<'a>(Entering<'a>);

enum Entering<'a> {
    Starts { spec: &'a Spec, locks: Option<&'a Locks>, path: Result<LockPath, Error>, by: By },
    Waits(BoxFuture<Result<Guard, Error>>),
    Over,
}

impl Future for Enter<'_> {
    type Output = Result<Call, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut waits = match mem::replace(&mut self.0, Entering::Over) {
            Entering::Starts { spec, locks, path, by } => match ask(spec, locks, path, by) {
                Asked::Answered(answer) => return Poll::Ready(answer.map(|guard| Call::new(guard, true))),
                Asked::Waits(waits) => waits,
            },
            Entering::Waits(waits) => waits,
            Entering::Over => panic!("polled after it was ready"),
        };
        let answer = waits.as_mut().poll(context);
        if answer.is_pending() {
            self.0 = Entering::Waits(waits);
        }
        answer.map(|answer| answer.map(|guard| Call::new(guard, false)))
    }
}

impl fmt::Debug for Enter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Enter").finish_non_exhaustive()
    }
}

fn ask(spec: &Spec, locks: Option<&Locks>, path: Result<LockPath, Error>, by: By) -> Asked {
    match path.and_then(|path| Ok((path, options(spec, locks)?))) {
        Ok((path, (locks, options))) => acquire::ask(locks, path, options, spec.has_default_wait(), by),
        Err(error) => Asked::Answered(Err(error)),
    }
}

fn options(spec: &Spec, locks: Option<&Locks>) -> Result<(Locks, LockOptions), Error> {
    let locks = locks.cloned().map_or_else(Locks::default_of_call, Ok)?;
    let defaults = locks.defaults();
    let options = LockOptions {
        kind: Kind::mutex(spec.fair),
        timeout: spec.timeout.or(defaults.timeout),
        wait: spec.wait.or(defaults.wait),
        function: spec.function,
    };
    Ok((locks, options))
}

impl Spec {
    fn has_default_wait(&self) -> bool {
        matches!(self.wait, Limit::Default)
    }
}

impl Call {
    pub(crate) fn new(guard: Guard, just_now: bool) -> Self {
        // In its chain at once: BEGIN looks at the calls around it, before the body runs.
        let frame = Frame::call(guard.locks().id(), guard.hold().clone(), just_now);
        Self { guard, frame: Own(frame) }
    }
}

/// The guard of a call, for `#[guard]`.
pub fn guard(call: &Call) -> &Guard {
    &call.guard
}

/// Runs the body under the lock, in place.
pub fn run<F: Future>(call: &Call, body: F) -> Run<'_, F> {
    call.guard.supervise_in(call.frame.clone(), body)
}

/// Gives the lock back after a body without a transaction.
pub fn leave<R>(
    call: Call,
    output: Result<R, Interrupted>,
) -> Result<R, Pin<Box<dyn Future<Output = Error> + Send>>> {
    let hold = call.guard.hold();
    // A body that came to its end after the lock had gone, though nobody had noticed yet, did not do it under the lock.
    let checked = output.map_err(|interrupted| interrupted.error(hold)).and_then(|output| {
        hold.check().map_err(|reason| hold.error(reason))?;
        Ok(output)
    });
    match checked {
        Ok(output) => {
            observe::outcome(call.guard.span(), "released");
            Ok(output)
        }
        // Boxed: it is rare, and its size would be that of every call.
        Err(error) => Err(Box::pin(end(call, error))),
    }
}

/// Something went wrong under the lock: it is free before the caller is told.
async fn end(call: Call, error: Error) -> Error {
    let hold = call.guard.hold().clone();
    let locks = call.guard.locks().clone();
    observe::outcome(call.guard.span(), error.kind());
    drop(call);
    locks.let_go_of(&hold).await;
    error
}

impl Limit {
    fn or(self, default: Option<Duration>) -> Option<Duration> {
        match self {
            Self::Default => default,
            Self::None => None,
            Self::Some(limit) => Some(limit),
        }
    }
}
