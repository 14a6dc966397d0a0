//! Passes a lock with a TTL from one process to another.

use std::{fmt, str::FromStr, time::Duration};

use uuid::Uuid;

use crate::{
    call::acquire,
    error::{Error, LostReason},
    handle::{guard::Guard, locks::Locks},
    kind::Kind,
    options::LockOptions,
    path::LockPath,
};

/// Names a held lock with a [`ttl`](crate::Lock::ttl), for [`Locks::resume`]. Store it with `to_string`, read it with `parse`.
///
/// It stays the same however often the lock is resumed, and is useless once the lock is released or has expired. It is no
/// secret: whoever may list the lock's nodes can derive it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ResumeToken {
    id: Uuid,
    millis: u32,
    path: LockPath,
}

impl ResumeToken {
    /// The path that is locked.
    pub fn path(&self) -> &LockPath {
        &self.path
    }
}

impl fmt::Display for ResumeToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ttl1:{}:{}:{}", self.id, self.millis, self.path)
    }
}

/// Errors: [`Error::Config`] for any text that is not a token.
impl FromStr for ResumeToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let read = || {
            let (id, rest) = text.strip_prefix("ttl1:")?.split_once(':')?;
            let (millis, path) = rest.split_once(':')?;
            Some(Self { id: id.parse().ok()?, millis: millis.parse().ok()?, path: LockPath::new(path).ok()? })
        };
        read().ok_or_else(|| Error::Config {
            reason: format!(
                "{:?} is not a resume token, which reads `ttl1:<uuid>:<milliseconds>:<path>`; pass the unchanged text of \
                 `Guard::resume_token` or `Guard::detach`",
                text.chars().take(100).collect::<String>()
            ),
        })
    }
}

impl Guard {
    /// The token with which another process can [`resume`](Locks::resume) this lock. Store it before the work starts, so that
    /// the lock can be resumed after a crash too.
    ///
    /// Errors: [`Error::Config`] unless this is the outermost guard of one path with a [`ttl`](crate::Lock::ttl);
    /// [`Error::Overrun`] or [`Error::Lost`] if it is not held any more.
    pub fn resume_token(&self) -> Result<ResumeToken, Error> {
        let (id, path) = (self.hold().resume_id(), self.path().clone());
        self.check()?;
        match (id, self.hold().kind()) {
            (Some(id), Kind::Ttl(millis)) => Ok(ResumeToken { id, millis, path }),
            _ => Err(Error::Config {
                reason: format!(
                    "lock \"{path}\" cannot be detached or resumed: that takes the outermost guard of a single path that was \
                     locked with a `ttl`, on ZooKeeper"
                ),
            }),
        }
    }

    /// Gives up the guard and leaves the lock taken, until it is [resumed](Locks::resume) or its TTL is over.
    ///
    /// The TTL starts again now. If no server answers within the session timeout, this returns anyway, and the TTL may count
    /// from the last renewal.
    ///
    /// Errors: as [`resume_token`](Self::resume_token); the lock is released then. Cancel-safe once polled: it is detached
    /// all the same.
    pub async fn detach(self) -> Result<ResumeToken, Error> {
        // Before the check: a hold that is still held afterwards cannot have been released.
        self.hold().detach_on_release(true);
        let token = self.resume_token().inspect_err(|_| self.hold().detach_on_release(false))?;
        let hold = self.hold().clone();
        drop(self);
        hold.released().await;
        if hold.was_not_detached() {
            return Err(hold.error(LostReason::NodeGone));
        }
        Ok(token)
    }
}

impl Locks {
    /// Takes over a lock with a [`ttl`](crate::Lock::ttl), ahead of all who wait for it. Only ZooKeeper has such locks.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # async fn restart(before: zklock::Locks, after: zklock::Locks) -> Result<(), zklock::Error> {
    /// let guard = before.mutex("/imports/7").ttl(std::time::Duration::from_mins(5)).acquire().await?;
    /// let text = guard.detach().await?.to_string();
    /// // In another process, within five minutes:
    /// let guard = after.resume(&text.parse()?).timeout(None).acquire().await?;
    /// guard.release().await?;
    /// # Ok(()) }
    /// ```
    pub fn resume(&self, token: &ResumeToken) -> Resume {
        let (kind, defaults) = (Kind::Ttl(token.millis), self.defaults());
        let options =
            LockOptions { kind, timeout: defaults.timeout, wait: defaults.wait, function: "resume" };
        Resume { locks: self.clone(), token: token.clone(), options }
    }
}

/// How a lock is to be resumed: made by [`Locks::resume`], taken by [`acquire`](Self::acquire).
#[must_use = "nothing is resumed until `acquire` is awaited"]
#[derive(Clone, Debug)]
pub struct Resume {
    locks: Locks,
    token: ResumeToken,
    options: LockOptions,
}

impl Resume {
    /// How long the lock may be held from now on, as [`Lock::timeout`](crate::Lock::timeout). Default: that of the `Locks` (5 s).
    pub fn timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.options.timeout = timeout.into();
        self
    }

    /// How long to wait while another guard may hold the lock; zero tries once, `None` is no limit. Default: that of the
    /// `Locks` (30 s).
    pub fn wait(mut self, wait: impl Into<Option<Duration>>) -> Self {
        self.options.wait = wait.into();
        self
    }

    /// Gives a guard that renews the lock, with a higher fencing token than the guard before it.
    ///
    /// A detached lock is resumed at once. Otherwise this waits until the last guard has not renewed it for two thirds of the
    /// TTL, 20 s at most: that guard does not hold any more by then (G1).
    ///
    /// Errors: [`Error::Lost`] with [`Expired`](crate::LostReason::Expired) if the lock was released or its TTL is over,
    /// [`Error::Busy`] if another guard still holds it after `wait`, [`Error::Config`] on other stores, [`Error::Unavailable`],
    /// [`Error::Refused`], [`Error::Closed`]. Cancel-safe: the lock stays taken, and the token valid.
    pub async fn acquire(self) -> Result<Guard, Error> {
        let guard = acquire::resume(self.locks, self.token.path, self.options, self.token.id).await?;
        guard.hold().detach_on_release(false);
        Ok(guard)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn a_token_is_read_as_it_was_written(id: u128, millis: u32, segment in "[:/% ]?\\PC{1,12}") {
            let path = LockPath::from_segments(["jobs", &segment]).unwrap();
            let token = ResumeToken { id: Uuid::from_u128(id), millis, path };
            prop_assert_eq!(token.to_string().parse::<ResumeToken>().unwrap(), token);
        }

        #[test]
        fn other_text_is_refused(text in "(ttl1:)?([0-9a-f]{32}:)?([0-9]{0,12}:)?[^/]{0,200}") {
            prop_assert!(text.parse::<ResumeToken>().unwrap_err().to_string().contains("not a resume token"));
        }
    }
}
