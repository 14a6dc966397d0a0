//! Refuses a lock that would not wait for a transaction of the application on the same template (G15).
//!
//! Between the return of a joined or `until_commit` call and the application's commit, only the fence row is locked,
//! unless `until_commit` runs in the PostgreSQL database that stores the locks. A plain lock ignores that row, so it
//! can lose an update. A reader whose connection may not check that row can see the data change.
//!
//! zklock does not learn when the application's transaction ends, so a template stays refused for the life of
//! the `Locks`. That also makes the mistake fail every time, and not only when two calls overlap.

use std::sync::{Arc, OnceLock};

use crate::{error::Error, hold::Hold, kind::Kind};

/// The functions of one `Locks` that have left a lock to a fence row.
#[derive(Default)]
pub(crate) struct MixedUse {
    /// The start of a linked list, which has at most one entry for each attribute in the program. Calls read the
    /// list without a mutex.
    first: OnceLock<Box<Function>>,
}

struct Function {
    name: &'static str,
    template: &'static str,
    next: OnceLock<Box<Self>>,
}

impl MixedUse {
    /// Records that only the fence rows will keep `hold` until the commit. Call this method before the queue
    /// entries of `hold` are released, so that the next holder finds the record.
    pub(crate) fn on_fence_only(&self, hold: &Arc<Hold>, template: Option<&'static str>) {
        let Some(template) = template.filter(|_| has_own_grant(hold)) else { return };

        let name = hold.function();
        let new = || Box::new(Function { name, template, next: OnceLock::new() });
        let mut entry = self.first.get_or_init(new);
        while entry.template != template {
            entry = entry.next.get_or_init(new);
        }
    }

    /// Fails if the open transaction of another function may still own a path of the plain lock `hold`.
    pub(crate) fn check(&self, hold: &Arc<Hold>, template: Option<&str>) -> Result<(), Error> {
        self.rival_of(hold, template).map_or(Ok(()), |fenced| Err(refusal(hold, fenced)))
    }

    /// Does the same for a `transactional` reader or permit holder that could not check its fence rows. Without a
    /// known rival such a call runs, because a reader on a replica is a correct program.
    pub(crate) fn check_reader(&self, hold: &Arc<Hold>, template: Option<&str>) -> Result<(), Error> {
        self.rival_of(hold, template).map_or(Ok(()), |fenced| Err(reader_refusal(hold, fenced)))
    }

    /// Returns the name of a function whose open transaction may own a path of `hold`.
    fn rival_of(&self, hold: &Arc<Hold>, template: Option<&str>) -> Option<&'static str> {
        let template = template?;
        let mut functions = std::iter::successors(self.first.get(), |function| function.next.get());
        let fenced = functions.find(|function| share_a_template(function.template, template))?;
        has_own_grant(hold).then_some(fenced.name)
    }
}

/// Returns `false` if `hold` has only re-entered the locks of enclosing calls, which are checked themselves.
fn has_own_grant(hold: &Arc<Hold>) -> bool {
    hold.parts().iter().any(|part| !part.is_nested())
}

fn refusal(hold: &Hold, fenced: &str) -> Error {
    let (harm, cure) = if hold.kind() == Kind::Read {
        ("see the data change under its read lock", "`transactional(unfenced)`")
    } else {
        ("overwrite that transaction's update", "`until_commit = tx` or `transactional`")
    };
    Error::config(format!(
        "`{plain}` cannot lock \"{path}\", because `{fenced}` locks the same template in a transaction that the \
         application commits. A plain lock does not wait for that transaction, so `{plain}` could {harm}; give it \
         {cure}, or `until_commit = false` if it does not use that data itself",
        plain = hold.function(),
        path = hold.path(),
    ))
}

fn reader_refusal(hold: &Hold, fenced: &str) -> Error {
    Error::config(format!(
        "`{reader}` cannot lock \"{path}\", because `{fenced}` locks the same template in a transaction that the \
         application commits, and `{reader}` cannot wait for that transaction; give `{reader}` a writable connection \
         with SELECT and INSERT on `zklock_fence`, or let a `transactional` function begin the transaction of \
         `{fenced}`",
        reader = hold.function(),
        path = hold.path(),
    ))
}

/// Compares the literal parts of the templates in two lists, so that the names of placeholders do not matter.
fn share_a_template(ours: &str, theirs: &str) -> bool {
    templates(ours).any(|our| templates(theirs).any(|their| literals(our).eq(literals(their))))
}

fn templates(list: &str) -> impl Iterator<Item = &str> {
    list.trim_start_matches('/').split(",/")
}

fn literals(template: &str) -> impl Iterator<Item = &str> {
    template.split(['{', '}']).step_by(2)
}
