//! Finds out whether a call of `zklock_until_commit_v2` should log a warning about the set-up,
//! without a further round trip.

use super::{Context, function::Arguments};
use crate::transaction::pool::caveats::Caveat;

/// What the transaction was like before the call. All fields are false if the call did not query
/// them, because they could not lead to a warning.
#[derive(Clone, Copy, Default)]
pub(super) struct Facts {
    /// Whether the transaction had no lock yet. Only its first lock applies a default `timeout`.
    is_first_lock: bool,
    /// Whether the transaction's database has the name of the store's database, and has lock tables.
    is_store_database: bool,
    offers_tls: bool,
}

impl Facts {
    /// Returns whether the facts could still lead to a warning for the call with `arguments`.
    pub(super) fn are_needed(arguments: &Arguments<'_>, context: &Context) -> bool {
        let is_queued = arguments.targets[0].token.is_some();
        arguments.timeout_is_default && context.caveats.is_open(Caveat::DefaultTimeout)
            || is_queued && arguments.session.is_some() && context.caveats.is_open(Caveat::HiddenLockTables)
            || context.caveats.is_open(Caveat::Unencrypted)
    }

    /// Returns a statement that yields the facts in front of the result of the expression `call`. Its
    /// parameter `$20` is the name of the store's database. `OFFSET` makes the server read the facts first.
    pub(super) fn statement(call: &str) -> String {
        format!(
            "SELECT concat(is_first_lock, is_store_database, offers_tls, {call}) AS value FROM (SELECT \
             concat(current_setting('zklock.highest', true)) = '' AS is_first_lock, current_database() = $20::text \
             AND EXISTS (SELECT FROM pg_class WHERE relname = 'zklock_server') AS is_store_database, \
             concat(current_setting('ssl', true)) = 'on' AS offers_tls OFFSET 0) facts"
        )
    }

    /// Splits the result of [`statement`](Self::statement) into the facts and the result of the call.
    pub(super) fn split(reply: &str) -> Option<(Self, &str)> {
        let (flags, rest) = reply.split_at_checked(3)?;
        let [is_first_lock, is_store_database, offers_tls] =
            [0, 1, 2].map(|nth| flags.as_bytes()[nth] == b't');
        Some((Self { is_first_lock, is_store_database, offers_tls }, rest))
    }

    /// Logs the warnings for a call that has got its locks. `is_local` says whether its transaction has
    /// found the lock tables.
    pub(super) fn warn(self, arguments: &Arguments<'_>, is_local: bool, context: &Context) {
        let Arguments { has_room, session, timeout_is_default, .. } = arguments;
        for (caveat, applies) in [
            (Caveat::DefaultTimeout, *timeout_is_default && self.is_first_lock),
            (Caveat::TooManyPaths, is_local && !has_room),
            (Caveat::HiddenLockTables, !is_local && session.is_some() && self.is_store_database),
            (Caveat::Unencrypted, self.offers_tls),
        ] {
            if applies {
                context.caveats.warn(caveat, arguments.targets[0].path);
            }
        }
        context.caveats.settle(Caveat::Unencrypted);
    }
}
