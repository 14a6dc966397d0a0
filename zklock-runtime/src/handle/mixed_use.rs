//! Warns if one function locks a template with `until_commit`, and another one with a plain lock.
//!
//! Unless the transaction's PostgreSQL database stores the locks, only the fence row is locked between the
//! return of an `until_commit` call and its commit. A plain lock ignores that row, so it can lose an update.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use crate::{hold::Hold, kind::Kind, observe::log, sync::Mutex};

/// What a `Locks` knows about its annotated functions. Only the first call of each function takes a mutex or
/// allocates.
#[derive(Default)]
pub(crate) struct MixedUse {
    /// The start of a linked list, which has at most one entry for each attribute in the program.
    first: OnceLock<Box<Function>>,
    /// Makes sure that one of two concurrent first calls sees the other.
    comparing: Mutex<()>,
}

struct Function {
    name: &'static str,
    template: &'static str,
    is_plain: bool,
    /// Whether the function can overlap with one of the other sort. The first call that shows this decides.
    is_at_risk: OnceLock<bool>,
    has_warned: AtomicBool,
    next: OnceLock<Box<Self>>,
}

impl MixedUse {
    /// Records that a function asks for a plain lock.
    pub(crate) fn on_plain_request(&self, function: &'static str, template: &'static str) {
        self.entry(function, template, true);
    }

    /// Records that a fenced call has re-entered the lock `outer`. That call waits for open transactions.
    pub(crate) fn on_fenced_reentry(&self, outer: &Hold) {
        self.undecided(outer).for_each(|function| _ = function.is_at_risk.set(false));
    }

    /// Records that the body under the plain lock `hold` has returned.
    pub(crate) fn on_plain_return(&self, hold: &Arc<Hold>) {
        // A reader overwrites nothing, and `until_commit` has its own warning about readers.
        if hold.kind() == Kind::Read {
            return;
        }
        // An enclosing call answers for a lock that is re-entered, or that its transaction keeps.
        let is_own = || hold.parts().iter().any(|part| !part.is_nested() && part.transaction().is_none());
        for function in self.undecided(hold) {
            if is_own() {
                self.compare(function, hold);
            }
        }
    }

    /// Records that a transaction keeps the plain lock `hold`, whose call has not waited for an open writer.
    pub(crate) fn on_unchecked_call(&self, hold: &Hold) {
        if hold.kind() != Kind::Read {
            self.undecided(hold).for_each(|function| self.compare(function, hold));
        }
    }

    /// Records that only the fence rows will keep `hold` until the commit.
    pub(crate) fn on_fence_only(&self, hold: &Arc<Hold>, template: Option<&'static str>) {
        let is_own = hold.parts().iter().any(|part| !part.is_nested());
        if !is_own {
            return;
        }
        let Some(template) = template else { return };

        let function = self.entry(hold.function(), template, false);
        if function.is_at_risk.get().is_none() {
            self.compare(function, hold);
        }
    }

    /// Marks `function` as at risk, and warns about each function of the other sort that shares a template.
    fn compare(&self, function: &Function, hold: &Hold) {
        {
            let _comparing = self.comparing.lock();
            if function.is_at_risk.set(true).is_err() {
                return;
            }
        }

        let is_rival =
            |other: &&Function| other.is_plain != function.is_plain && other.is_at_risk.get() == Some(&true);
        for other in self.functions().filter(is_rival) {
            let (plain, fenced) = if function.is_plain { (function, other) } else { (other, function) };
            if shapes(plain.template).any(|shape| shapes(fenced.template).any(|each| each == shape))
                && !plain.has_warned.swap(true, Ordering::Relaxed)
            {
                log!(warn: path = %hold.path(), plain = plain.name, until_commit = fenced.name,
                    "two functions lock the same template, but the plain lock does not wait for a transaction \
                    that has `until_commit`, so it can overwrite that transaction's update; use `until_commit = tx` or \
                    `transactional` in both functions");
            }
        }
    }

    fn entry(&self, name: &'static str, template: &'static str, is_plain: bool) -> &Function {
        let new = || {
            let (is_at_risk, has_warned, next) = Default::default();
            Box::new(Function { name, template, is_plain, is_at_risk, has_warned, next })
        };
        let mut entry = self.first.get_or_init(new);
        while (entry.is_plain, entry.name, entry.template) != (is_plain, name, template) {
            entry = entry.next.get_or_init(new);
        }
        entry
    }

    /// Returns the plain function of `hold`, unless its risk is known. Methods of one module can share a name.
    fn undecided(&self, hold: &Hold) -> impl Iterator<Item = &Function> {
        let name = hold.function();
        self.functions()
            .filter(move |each| each.is_at_risk.get().is_none() && each.is_plain && each.name == name)
    }

    fn functions(&self) -> impl Iterator<Item = &Function> {
        std::iter::successors(self.first.get(), |function| function.next.get()).map(|function| &**function)
    }
}

/// Returns the literal parts of each template in a list, so that the names of placeholders do not matter.
fn shapes(templates: &str) -> impl Iterator<Item = Vec<&str>> {
    let list = templates.trim_start_matches('/').split(",/");
    list.map(|template| template.split(['{', '}']).step_by(2).collect())
}
