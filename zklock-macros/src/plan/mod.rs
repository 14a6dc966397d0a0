//! The second step, which checks the options against each other and against the function.
//!
//! `conflicts` has the combinations of options that are refused. `path`, `once`, `transaction` and
//! `until_commit` resolve their options to the function's parameters, and `template` does so for
//! placeholders. `shape` and `boxed` find the body to lock, and `unmarked` diagnoses connections
//! that lack `#[tx]` or `until_commit`. `parameters` and `instance` find what tells the calls and the
//! instances of a function with a record apart.

pub(crate) mod boxed;
mod conflicts;
mod instance;
mod once;
mod parameters;
mod path;
mod shape;
pub(crate) mod template;
mod transaction;
pub(crate) mod unmarked;
mod until_commit;

use syn::{Expr, ExprPath, PatType};

pub(crate) use self::{
    instance::Instance,
    once::Once,
    path::Path,
    shape::Shape,
    transaction::{Source, Transaction},
    until_commit::{Given, Passing, UntilCommit},
};
use crate::{
    errors::Errors,
    parse::{
        args::{Args, Macro},
        blocking::Blocking,
        function::Function,
        injected::{Injected, Param},
        job::Period,
        kind::Kind,
        values::Limit,
    },
};

/// The validated input of the code generator. Only errors that need type information remain, and
/// the compiler reports those.
pub(crate) struct Plan<'a> {
    pub(crate) krate: Option<syn::Path>,
    pub(crate) path: Path,
    pub(crate) fair: bool,
    /// The lock kind, or `None` for a mutex.
    pub(crate) kind: Option<Kind>,
    pub(crate) timeout: Limit,
    pub(crate) wait: Limit,
    pub(crate) at_least: Option<Limit>,
    pub(crate) job: Option<Job>,
    pub(crate) blocking: Option<Blocking>,
    pub(crate) locks: Option<Expr>,
    pub(crate) on_error: Option<ExprPath>,
    pub(crate) guard: Option<&'a Param>,
    pub(crate) due: Option<&'a Param>,
    pub(crate) transaction: Option<Transaction<'a>>,
    pub(crate) retry: Option<Retry>,
    pub(crate) until_commit: Option<UntilCommit>,
    pub(crate) once: Option<Once>,
    pub(crate) instance: Instance,
    pub(crate) shape: Shape,
    /// The parameters whose types the compiler must check, because the function does not say how long its lock lasts.
    pub(crate) possible_connections: Vec<PatType>,
}

pub(crate) struct Job {
    pub(crate) period: Period,
    pub(crate) attempts: Option<Expr>,
    /// The name under which a transactional job stores its periods, if that is not its path.
    pub(crate) once_name: Option<String>,
}

pub(crate) struct Retry {
    /// The number of attempts that may follow the first one.
    pub(crate) limit: Expr,
    /// The value of `retry_if`.
    pub(crate) predicate: Option<ExprPath>,
}

impl<'a> Plan<'a> {
    /// Builds the plan, or adds every problem to `errors` and returns `None`.
    pub(crate) fn new(
        mut args: Args,
        function: &Function,
        injected: &'a Injected,
        errors: &mut Errors,
    ) -> Option<Self> {
        if !conflicts::job(&args, injected, errors) || !conflicts::blocking(&args, errors) {
            return None;
        }

        let sig = &function.sig;
        let path = match args.attribute {
            Macro::Lock => {
                conflicts::missing_path(&args, errors);
                args.path.take().map(|path| Path::new(path, None, sig, injected, errors))
            }
            Macro::Transactional => {
                conflicts::without_lock(&args, injected, errors);
                Some(Path::NoLock)
            }
        };

        conflicts::at_least(&args, errors);
        let until_commit = if conflicts::until_commit(&args, errors) {
            until_commit::plan(&args, sig, errors)
        } else {
            None
        };

        parameters::check_job(&args, path.as_ref(), function, injected, errors);
        let once_name = once::take_name_of_job(&mut args, path.as_ref(), errors);
        conflicts::once(&args, errors);
        let once = once::plan(&args, path.as_ref(), function, injected, errors);

        conflicts::kind(&args, errors);
        let shape = shape::plan(function, &args, errors);

        let transaction = transaction::plan(args.transactional.as_ref(), injected, errors);
        let has_commit_if = transaction.as_ref().is_some_and(|transaction| transaction.commit_if.is_some());
        conflicts::retry(&args, has_commit_if, errors);

        // A function without a lock need not say how long a lock lasts. After an error about `transactional`, any
        // parameter may be meant for the transaction.
        let is_exempt =
            args.attribute == Macro::Transactional || (args.transactional.is_some() && transaction.is_none());
        let possible_connections =
            if is_exempt { Vec::new() } else { unmarked::check(sig, &args, injected, errors) };

        let instance = Instance::new(&args, sig, injected);
        let predicate = args.retry.predicate.map(|(_, path)| path);
        let attempts = args.job.attempts.map(|(_, attempts)| attempts);
        let plan = Self {
            krate: args.krate,
            path: path?,
            fair: args.fair.unwrap_or(true),
            kind: args.kind.map(|option| option.kind),
            timeout: args.timeout,
            wait: args.wait,
            at_least: args.at_least.map(|(_, period)| period),
            job: args.job.period.map(|period| Job { period, attempts, once_name }),
            blocking: args.blocking,
            locks: args.locks,
            on_error: args.on_error,
            guard: injected.guard.as_ref(),
            due: injected.due.as_ref(),
            transaction,
            retry: args.retry.limit.map(|limit| Retry { limit, predicate }),
            until_commit,
            once,
            instance,
            shape: shape?,
            possible_connections,
        };

        errors.is_empty().then_some(plan)
    }

    /// Returns the `name` of the option `once`.
    pub(crate) fn once_name(&self) -> Option<&str> {
        self.once.as_ref().map(|once| &*once.name).or_else(|| self.job.as_ref()?.once_name.as_deref())
    }
}
