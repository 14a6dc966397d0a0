//! The kinds of lock, and the rule for who may hold.

use std::{fmt, ops::RangeInclusive, time::Duration};

use crate::{error::Error, path::LockPath};

/// How many permits a path can have.
const PERMITS: RangeInclusive<u32> = 1..=10_000;

/// How long a TTL can be, in milliseconds.
const TTL: RangeInclusive<u32> = 1000..=30 * 24 * 60 * 60 * 1000;

/// Packed kinds from this one on have a TTL.
const FIRST_TTL: u32 = 4 + *PERMITS.end();

/// What a contender asks for. All kinds stand in one line for each path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One holder; first come, first served.
    Fair,
    /// One holder; the tasks of a process may go ahead of other processes.
    Unfair,
    /// Any number of holders.
    Read,
    /// One holder, which may go on as a reader.
    Write,
    /// Up to this many holders.
    Permit(u32),
    /// One holder, whose lock outlives its process by this many milliseconds.
    Ttl(u32),
}

impl Kind {
    pub(crate) fn mutex(fair: bool) -> Self {
        if fair { Self::Fair } else { Self::Unfair }
    }

    /// One that is out of range is refused when it is asked for.
    pub fn ttl(ttl: Duration) -> Self {
        Self::Ttl(u32::try_from(ttl.as_millis()).unwrap_or(u32::MAX))
    }

    /// Whether it holds the lock with `ahead` contenders before it. `all_share`: it [shares](Self::shares_with) with each of them.
    pub(crate) fn may_hold(self, ahead: usize, all_share: bool) -> bool {
        match self {
            _ if ahead == 0 => true,
            Self::Read => all_share,
            Self::Permit(permits) => all_share && ahead < permits as usize,
            Self::Fair | Self::Unfair | Self::Write | Self::Ttl(_) => false,
        }
    }

    /// Whether both can hold one path at the same time.
    pub(crate) fn shares_with(self, other: Self) -> bool {
        matches!((self, other), (Self::Read, Self::Read) | (Self::Permit(_), Self::Permit(_)))
    }

    pub(crate) fn is_shared(self) -> bool {
        self.shares_with(self)
    }

    pub(crate) fn is_fair(self) -> bool {
        self != Self::Unfair
    }

    /// With the number of permits that is stored for the path, which overrides the declared one.
    pub(crate) fn with_permits(self, stored: Option<u32>) -> Self {
        match (self, stored) {
            (Self::Permit(_), Some(permits)) => Self::Permit(permits),
            _ => self,
        }
    }

    /// Whether a call chain that holds this kind has all that `inner` asks for.
    pub(crate) fn covers(self, inner: Self) -> bool {
        match (self, inner) {
            (Self::Ttl(_), Self::Ttl(_)) => true,
            (_, Self::Ttl(_)) => false,
            _ if self.is_shared() => self.shares_with(inner),
            _ => self.is_fair() == inner.is_fair(),
        }
    }

    /// Refuses numbers that are out of range.
    pub(crate) fn check(self, path: &LockPath) -> Result<(), Error> {
        let reason = match self {
            Self::Permit(permits) if !PERMITS.contains(&permits) => {
                format!("lock \"{path}\" cannot have {permits} permits; give it 1 to {}", PERMITS.end())
            }
            Self::Ttl(millis) if !TTL.contains(&millis) => {
                format!("the `ttl` of lock \"{path}\" must be between 1 second and 30 days")
            }
            _ => return Ok(()),
        };
        Err(Error::Config { reason })
    }

    /// In one word, for a kind that has passed [`check`](Self::check).
    pub(crate) fn pack(self) -> u32 {
        match self {
            Self::Fair => 0,
            Self::Unfair => 1,
            Self::Read => 2,
            Self::Write => 3,
            Self::Permit(permits) => 3 + permits,
            Self::Ttl(millis) => FIRST_TTL + millis,
        }
    }

    pub(crate) fn unpack(word: u32) -> Self {
        match word {
            0 => Self::Fair,
            1 => Self::Unfair,
            2 => Self::Read,
            3 => Self::Write,
            4..FIRST_TTL => Self::Permit(word - 3),
            _ => Self::Ttl(word - FIRST_TTL),
        }
    }

    /// In spans.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Fair => "fair",
            Self::Unfair => "unfair",
            Self::Read => "read",
            Self::Write => "write",
            Self::Permit(_) => "permit",
            Self::Ttl(_) => "ttl",
        }
    }
}

/// For a contender that finds others in the line who declare `theirs` as the number of permits.
pub(crate) fn other_permits(path: &LockPath, theirs: u32) -> Error {
    let found = format!(
        "others declare `permits = {theirs}` (`Locks::set_permits` changes the number for all of them)"
    );
    Error::WrongKind { path: path.clone(), found }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fair => f.write_str("a fair lock"),
            Self::Unfair => f.write_str("an unfair lock (`fair = false`)"),
            Self::Read => f.write_str("a read lock"),
            Self::Write => f.write_str("a write lock"),
            Self::Permit(permits) => write!(f, "one of {permits} permits"),
            Self::Ttl(_) => f.write_str("a lock with a `ttl`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Kind::*, *};

    #[test]
    fn every_kind_fits_into_a_word() {
        for kind in
            [Fair, Unfair, Read, Write, Permit(1), Permit(*PERMITS.end()), Ttl(*TTL.start()), Ttl(*TTL.end())]
        {
            assert_eq!(Kind::unpack(kind.pack()), kind);
        }
    }
}
