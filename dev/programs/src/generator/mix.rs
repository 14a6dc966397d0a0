//! Chooses the features of a round, and how often its programs use each.

use std::ops::Range;

use crate::language::{Account, FIRST_COUNTER, Form, Kind, LISTED, MOST_PATHS, Step};
use crate::random::Random;
use crate::setups::{Dialect, Setup};

/// The features of one round. The numbers are chances in percent.
pub(super) struct Mix {
    pub(super) theme: Theme,
    pub(super) forms: Vec<Form>,
    pub(super) kinds: Vec<Kind>,
    /// The steps without a body, other than those that every round has.
    pub(super) steps: Vec<Step>,
    pub(super) shared_mutexes: Vec<Account>,
    /// The chance that a mutex belongs to one program. Such programs meet at rows and keys instead.
    pub(super) private_paths: u64,
    pub(super) keys: u64,
    pub(super) retries: u64,
    /// The chance that an inner function has neither a `wait` nor a `timeout`.
    pub(super) default_waits: u64,
    /// The accounts from which the long lists are drawn. The range is empty if the round has no such lists.
    pub(super) listed: Range<Account>,
    /// Whether one program starts in the middle of another's body, and asks for one of its locks.
    pub(super) has_guest: bool,
    /// The chance that an exclusive lock has `transactional(unfenced)`.
    pub(super) unfenced: u64,
    /// The chance that a call sets its own isolation level.
    pub(super) isolation: u64,
    /// The chance that a transaction asks for READ COMMITTED instead of a default that would refuse its inner locks.
    pub(super) read_committed: u64,
    /// The chance that the generator may choose a call that zklock must refuse.
    pub(super) refusals: u64,
    /// The chance that a transaction has no lock of its own.
    pub(super) without_lock: u64,
    /// The chance that a `requires_new` call uses the keys, counters and paths of its caller.
    pub(super) sharing: u64,
    pub(super) guards: u64,
    pub(super) cuts: u64,
    /// Whether the only cut of the round hits the body of a call with `once` and `retry`.
    pub(super) has_switchover: bool,
    /// The chance that a transaction begins by locking a counter that another program wants later.
    pub(super) deadlocks: u64,
    /// The chance that a transaction stays open for longer than InnoDB waits for a row.
    pub(super) stalls: u64,
    /// The chance of each failure, short limit and cancellation.
    pub(super) trouble: u64,
}

/// A situation that the programs of a round aim at, because they would seldom meet it by chance.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Theme {
    None,
    /// Calls with `retry` compete for inner locks, which they take in any order.
    Checkouts,
    /// Plain locks, of the service and outside it, compete with the inner locks of open transactions.
    PlainLocks,
    /// A body releases a guard, and another program asks for that lock before the commit.
    KeptGuards,
    /// A holder pays and is killed, after a transaction has read the account and before it takes the same lock.
    KilledHolder,
}

impl Mix {
    pub(super) fn draw(setup: &Setup, random: &mut Random) -> Self {
        let mut mix = Self::without_theme(setup, random);
        match random.below(100) {
            0..15 => mix.aim_at_checkouts(random),
            15..35 => mix.aim_at_plain_locks(random),
            35..45 => mix.aim_at_kept_guards(),
            45..50 if !setup.has_locks_in_memory() => mix.aim_at_killed_holder(),
            _ => {}
        }

        // In a long list, the contended paths can have any position.
        if !mix.listed.is_empty() {
            if mix.forms.contains(&Form::Begin) {
                // The application's transaction must also have room for the paths that no list has.
                mix.listed.end = mix.listed.end.min(LISTED.end - FIRST_COUNTER);
            }
            let listed = Vec::from_iter(mix.listed.clone());
            mix.shared_mutexes.iter_mut().for_each(|account| *account = random.pick(&listed));
        }
        mix
    }

    fn aim_at_checkouts(&mut self, random: &mut Random) {
        self.theme = Theme::Checkouts;
        self.shared_mutexes = (0..random.pick(&[2, 3, 4])).collect();
        self.private_paths = 10;
        self.default_waits = 85;
    }

    fn aim_at_plain_locks(&mut self, random: &mut Random) {
        self.theme = Theme::PlainLocks;
        self.forms.extend([Form::Standalone, Form::Outsider, Form::Begin, Form::UntilCommit]);
        self.shared_mutexes = (0..random.pick(&[1, 2])).collect();
        self.private_paths = 15;
        self.isolation = 0;
        self.refusals = 50;
        self.has_guest = true;
    }

    fn aim_at_kept_guards(&mut self) {
        self.theme = Theme::KeptGuards;
        self.guards = 25;
        self.has_guest = true;
    }

    fn aim_at_killed_holder(&mut self) {
        self.theme = Theme::KilledHolder;
        self.has_guest = true;
    }

    fn without_theme(setup: &Setup, random: &mut Random) -> Self {
        let mut forms = vec![Form::Transactional, Form::Joined];
        let optional_forms = [
            Form::RequiresNew,
            Form::Joined,
            Form::UntilCommit,
            Form::Unnamed,
            Form::Plain,
            Form::Begin,
            Form::Savepoint,
        ];
        forms.extend(optional_forms.into_iter().filter(|_| random.percent(50)));
        // A plain lock pays in a transaction of the application.
        if forms.contains(&Form::Begin) && random.percent(40) {
            forms.push(random.pick(&[Form::Standalone, Form::Standalone, Form::Outsider, Form::Killed]));
        }

        let mut steps = vec![Step::Write, Step::Read(0), Step::Read(1), Step::AfterCommit];
        let optional_steps = [
            (Step::Commit, 10),
            (Step::Rollback, 10),
            (Step::Ddl, 10),
            (Step::WriteMyIsam, 70),
            (Step::Migrate, 50),
        ];
        steps.extend(
            optional_steps.into_iter().filter_map(|(step, chance)| random.percent(chance).then_some(step)),
        );

        // SQLite runs one transaction at a time, so its programs cannot meet at rows.
        let meets_at_rows = setup.dialect() != Dialect::Sqlite && random.percent(45);
        let deadlocks = if meets_at_rows { random.pick(&[0, 80]) } else { 0 };
        let can_stall = meets_at_rows && deadlocks == 0 && setup.dialect() == Dialect::MySql;
        let has_switchover = setup.has_proxy && random.percent(15);
        let kinds: [&[Kind]; 7] = [
            &[Kind::Mutex],
            &[Kind::Mutex],
            &[Kind::Mutex],
            &[Kind::Mutex, Kind::Write, Kind::Read],
            &[Kind::Write, Kind::Write, Kind::Read],
            &[Kind::Mutex, Kind::Permit],
            &[Kind::Mutex, Kind::Unfair, Kind::Unfair],
        ];
        // Programs that wait for each other's locks seldom meet at rows, and only mutexes have private paths.
        let has_only_mutexes = meets_at_rows && random.percent(75);
        let listed = if random.percent(15) { random.pick(&[24, 24, 60, MOST_PATHS]) } else { 0 };

        Self {
            theme: Theme::None,
            forms,
            kinds: if has_only_mutexes { vec![Kind::Mutex] } else { random.pick(&kinds).to_vec() },
            steps,
            shared_mutexes: (0..random.pick(&[1, 2, 3, 4])).collect(),
            private_paths: if meets_at_rows { 85 } else { 25 },
            keys: if meets_at_rows { random.pick(&[30, 70]) } else { random.pick(&[0, 30, 70]) },
            retries: random.pick(&[0, 60]),
            default_waits: random.pick(&[0, 40]),
            listed: LISTED.start..LISTED.start + listed,
            has_guest: random.percent(25),
            unfenced: random.pick(&[0, 0, 50]),
            isolation: random.pick(&[0, 0, 0, 70]),
            read_committed: if setup.default_level().has_snapshot() { random.pick(&[0, 90, 90]) } else { 0 },
            refusals: random.pick(&[0, 15, 50]),
            without_lock: random.pick(&[0, 20, 50]),
            sharing: random.pick(&[0, 60]),
            guards: if has_only_mutexes { 0 } else { random.pick(&[0, 0, 25]) },
            cuts: if setup.has_proxy && !has_switchover { random.pick(&[15, 30]) } else { 0 },
            has_switchover,
            deadlocks,
            stalls: if can_stall { random.pick(&[0, 40]) } else { 0 },
            trouble: random.pick(&[0, 4, 8, 16]),
        }
    }
}
