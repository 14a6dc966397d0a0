//! What the programs of a round have done and were told. The interpreter writes it, and the checks read it.
//!
//! The checks compare [ticks](Tick) instead of times, so they do not depend on the machine's speed.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use crate::language::{Account, Form, Kind};
use crate::rules::{Prediction, Refusal};

/// A position in the order of a round's events.
pub(crate) type Tick = u64;
/// An index into [`History::scopes`].
pub(crate) type ScopeId = usize;
/// An index into [`History::effects`], which the effect also stores in the database.
pub(crate) type Tag = usize;

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) scopes: Vec<Scope>,
    pub(crate) effects: Vec<Effect>,
    pub(crate) holds: Vec<Hold>,
    pub(crate) replays: Vec<Replay>,
    pub(crate) requests: Vec<Request>,
    /// The accounts with a payment that no fence has protected.
    pub(crate) accounts_with_unfenced_payments: BTreeSet<Account>,
    /// The account of each killed holder that has not confirmed its lock after its body.
    pub(crate) accounts_of_unconfirmed_victims: Vec<Account>,
    /// The lists of paths with which the calls have used each key.
    pub(crate) paths_of_keys: BTreeMap<u8, BTreeSet<Vec<Account>>>,
    /// The keys for which a call has got `KeyReused`.
    pub(crate) reused_keys: Vec<u8>,
    /// The paths of each fenced `requires_new` call that has asked for a path of an enclosing `unfenced` call.
    pub(crate) paths_fenced_in_unfenced_calls: BTreeSet<String>,
    /// The kind and the message of each error of zklock.
    pub(crate) errors: Vec<(&'static str, String)>,
    /// How many cuts the programs have asked the proxies for.
    pub(crate) cuts: usize,
    /// How often each of the rarer situations has occurred.
    pub(crate) situations: BTreeMap<Situation, usize>,
    /// A line for each event, for the person who reads a failure.
    pub(crate) log: Vec<String>,
}

/// Something that the summary counts, because the checks prove nothing about it unless it occurs.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Situation {
    /// A body has started with a `#[tx(join)]` parameter that got the pool.
    TxJoin,
    /// A body has started under a long list.
    LongList,
    /// A body has started under a list of 17 to 250 paths.
    VeryLongList,
    /// A body has acquired a guard as an inner lock.
    KeptGuard,
    /// A body has gone on after a failed statement.
    IgnoredError,
    /// A body has started in `#[zklock::transactional]` or `Locks::transaction`.
    WithoutLock,
    /// A body has started under a lock that the application's transaction has taken over.
    Takeover,
    /// A body has started under an inner lock above READ COMMITTED, because its path was held at BEGIN.
    HeldAtBegin,
    Refused(Refusal),
    /// A body has started to pay without a fence.
    UnfencedPayment,
    /// A plain lock of the service was requested while an open transaction kept its path.
    PlainLockBesideTransaction,
    /// The same has happened to a lock in another `Locks`.
    OutsiderBesideTransaction,
    /// A process was killed while it held its lock.
    KilledHolder,
    /// A body has started under an inner lock whose earlier holder in this round was killed.
    InnerLockAfterKill,
    /// The ignored error of a joined call has stopped admitting a commit after the outer rollback.
    InnerErrorUndone,
}

/// A call or a guard, with what the rules predict for it and what zklock has done.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) program: usize,
    pub(crate) call: String,
    pub(crate) prediction: Prediction,
    pub(crate) answer: Answer,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Answer {
    /// The body has started, or the call has succeeded.
    Admitted,
    Refused(Refusal),
    /// The call has failed for another reason, or was dropped, before its body could start.
    Missing,
}

/// One run of a body whose writes are committed or undone together: a transaction or a savepoint.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "these facts are independent of each other")]
pub(crate) struct Scope {
    pub(crate) form: Form,
    pub(crate) is_fenced: bool,
    pub(crate) has_retry: bool,
    /// Whether the call has a shared lock and no key. PostgreSQL then does not refuse a COMMIT in its transaction.
    pub(crate) may_only_read: bool,
    /// For a transaction, whether the program has failed to set a savepoint in it.
    pub(crate) has_failed_savepoint: bool,
    pub(crate) key: Option<u8>,
    pub(crate) paths: Vec<Account>,
    /// The scope in which the call was made. For `requires_new`, it belongs to another transaction.
    pub(crate) caller: Option<ScopeId>,
    /// The scope that has begun this scope's transaction.
    pub(crate) transaction: ScopeId,
    pub(crate) outcome: Outcome,
    pub(crate) failure: Option<Failure>,
    /// What the error says at the end of its program, if the caller has ignored it.
    pub(crate) final_failure: Option<Failure>,
    pub(crate) body_ended: Option<Tick>,
    /// How often the same call has run its body before.
    pub(crate) earlier_attempts: usize,
    /// Whether `retry` has run the body again.
    pub(crate) is_repeated: bool,
    /// Whether the connection broke under the body, and nothing stood against another attempt.
    pub(crate) deserves_repeat: bool,
    /// Whether the commit took so long that zklock may have taken the locks back meanwhile.
    pub(crate) has_slow_commit: bool,
    /// For a transaction, whether a body has gone on after an error that may have ended it.
    pub(crate) has_ignored_error: bool,
    /// For a transaction, whether a body has committed it.
    pub(crate) early_commit: Option<EarlyEnd>,
    /// For a transaction, whether a body has rolled it back.
    pub(crate) early_rollback: Option<EarlyEnd>,
}

impl Scope {
    /// Returns `true` if a body may have ended this transaction, so that its later statements run outside it.
    pub(crate) fn has_ended_early(&self) -> bool {
        self.early_commit.is_some() || self.early_rollback.is_some()
    }

    /// Returns `true` if a body has rolled this transaction back, and no body has tried to commit it.
    pub(crate) fn is_rolled_back_by_body(&self) -> bool {
        self.early_rollback == Some(EarlyEnd::Confirmed) && self.early_commit.is_none()
    }

    /// Returns `true` if the caller may not know whether, or when, this transaction has committed.
    ///
    /// A call with `once` and `retry` can hide an unknown outcome, because its next attempt returns the stored result.
    pub(crate) fn may_have_unknown_outcome(&self) -> bool {
        self.outcome == Outcome::Unknown || (self.has_retry && self.key.is_some())
    }
}

/// What the caller knows about the writes of a scope. A savepoint's writes also need the commit of its callers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Outcome {
    Committed,
    Undone,
    /// The caller may only assume that all writes or none were committed.
    Unknown,
}

/// What an error of zklock has told the caller.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    pub(crate) kind: &'static str,
    pub(crate) is_retryable: bool,
    pub(crate) may_have_committed: bool,
    /// Whether the body has returned this error of an inner call.
    pub(crate) is_passed_on: bool,
}

/// How far a body's own COMMIT, DDL or ROLLBACK has got.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum EarlyEnd {
    Sent,
    Confirmed,
}

#[derive(Debug)]
pub(crate) struct Effect {
    pub(crate) scope: ScopeId,
    pub(crate) kind: EffectKind,
    /// Whether a body had already sent ROLLBACK in the effect's transaction.
    pub(crate) follows_rollback: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum EffectKind {
    LedgerRow,
    MyIsamRow,
    AfterCommit,
}

/// The time for which a body or a guard has had a lock.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) program: usize,
    pub(crate) account: Account,
    pub(crate) kind: Kind,
    /// The index of the outermost hold on this path among the callers. Holds with one root are one holder.
    pub(crate) root: usize,
    /// For a kept lock, this is the scope of the caller, because the lock outlasts the savepoint of its call.
    pub(crate) scope: Option<ScopeId>,
    pub(crate) from: Tick,
    /// The last tick at which zklock has confirmed the lock.
    pub(crate) until: Tick,
    /// Whether the transaction keeps the lock until its own end.
    pub(crate) is_kept: bool,
}

/// A call with `once` has returned `Ok` without a commit of its own.
#[derive(Debug)]
pub(crate) struct Replay {
    pub(crate) key: u8,
    pub(crate) paths: Vec<Account>,
    /// The scope whose result the call has returned, or `None` for a record that has no result.
    pub(crate) author: Option<ScopeId>,
    /// The transaction in which the call has read the record, unless the call has begun its own.
    pub(crate) transaction: Option<ScopeId>,
}

/// What the database and the `after_commit` work show once a round has ended.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// The rows of the ledger and of the non-transactional table. The row of a payment names its account.
    pub(crate) rows: Vec<(Tag, Option<Account>)>,
    /// The balances other than zero.
    pub(crate) balances: BTreeMap<Account, usize>,
    /// The `after_commit` work that has run, and when it ran.
    pub(crate) work: Vec<(Tag, Tick)>,
}

impl History {
    /// Adds a scope whose body is about to run. Its writes count as undone until that body has succeeded.
    pub(crate) fn begin_scope(
        &mut self,
        form: Form,
        is_fenced: bool,
        key: Option<u8>,
        caller: Option<ScopeId>,
    ) -> ScopeId {
        let id = self.scopes.len();
        let joined = caller.filter(|_| !form.begins_transaction());
        self.scopes.push(Scope {
            form,
            is_fenced,
            has_retry: false,
            may_only_read: false,
            has_failed_savepoint: false,
            key,
            paths: Vec::new(),
            caller,
            transaction: joined.map_or(id, |caller| self.scopes[caller].transaction),
            outcome: Outcome::Undone,
            failure: None,
            final_failure: None,
            body_ended: None,
            earlier_attempts: 0,
            is_repeated: false,
            deserves_repeat: false,
            has_slow_commit: false,
            has_ignored_error: false,
            early_commit: None,
            early_rollback: None,
        });
        id
    }

    pub(crate) fn add_effect(&mut self, scope: ScopeId, kind: EffectKind) -> Tag {
        let follows_rollback = self.transaction_of(scope).early_rollback.is_some();
        self.effects.push(Effect { scope, kind, follows_rollback });
        self.effects.len() - 1
    }

    /// Records the first answer to a request. A later error is one that the body has passed on.
    pub(crate) fn answer(&mut self, request: usize, answer: Answer) {
        if self.requests[request].answer != Answer::Missing {
            return;
        }
        self.requests[request].answer = answer;
        if let Answer::Refused(refusal) = answer {
            self.count(Situation::Refused(refusal));
        }
    }

    pub(crate) fn count(&mut self, situation: Situation) {
        *self.situations.entry(situation).or_default() += 1;
    }

    pub(crate) fn transaction_of(&self, scope: ScopeId) -> &Scope {
        &self.scopes[self.scopes[scope].transaction]
    }

    /// Returns `scope` and all scopes around it, including those of other transactions.
    pub(crate) fn enclosing(&self, scope: ScopeId) -> impl Iterator<Item = ScopeId> {
        successors(Some(scope), |scope| self.scopes[*scope].caller)
    }

    /// Returns the effects of `scope` and of all calls inside it, including their separate transactions.
    pub(crate) fn effects_inside(&self, scope: ScopeId) -> impl Iterator<Item = (Tag, &Effect)> {
        let effects = self.effects.iter().enumerate();
        effects.filter(move |(_, effect)| self.enclosing(effect.scope).any(|outer| outer == scope))
    }

    pub(crate) fn is_same_transaction(&self, first: ScopeId, second: ScopeId) -> bool {
        self.scopes[first].transaction == self.scopes[second].transaction
    }
}

impl Answer {
    pub(crate) fn of_error(kind: &str, message: &str) -> Self {
        Refusal::of(kind, message).map_or(Self::Missing, Self::Refused)
    }
}

impl Facts {
    /// Returns how often an effect has taken place.
    pub(crate) fn count(&self, tag: Tag) -> usize {
        let rows = self.rows.iter().filter(|(other, _)| *other == tag);
        let work = self.work.iter().filter(|(other, _)| *other == tag);
        rows.count() + work.count()
    }
}
