//! Turns a seed into a round of programs.
//!
//! Each round first draws a [`Mix`], which leaves most features out. The remaining ones then meet each
//! other far more often than they would if every round used everything. Some rounds also aim at one of the `themes`.

mod mix;
mod themes;

use std::time::Duration;

use self::mix::{Mix, Theme};
use crate::exclusions::{Position, RoundFeatures};
use crate::interpreter::functions::can_run;
use crate::language::{
    Account, Call, Cancel, CommitIf, FIRST_PRIVATE, Form, GUEST, HOST, Isolation, Kind, LONG_LIST, Loss,
    OnError, READ_WRITE, Round, SEMAPHORES, Spelling, Step, UNFAIR,
};
use crate::random::Random;
use crate::setups::{LOCK_WAIT_TIMEOUT, Setup};

/// How many calls and other blocks can enclose a step.
const MAX_DEPTH: usize = 3;

pub(crate) fn generate(setup: &'static Setup, seed: u64) -> Round {
    let mut random = Random::new(seed);
    let mix = Mix::draw(setup, &mut random);
    let features = RoundFeatures {
        has_application_transactions: mix.forms.contains(&Form::Begin),
        has_dirty_reads: mix.isolation > 0,
    };
    let position = Position::outermost(setup, features);
    let count = random.pick(&[2, 2, 3, 3, 4]);

    let mut generator = Generator { setup, random, mix, program: 0, latest_lock: None, lock_for_guest: None };
    let mut programs: Vec<_> = (0..count).map(|number| generator.program(number, &position)).collect();
    if generator.mix.has_switchover {
        programs[0] = vec![Step::Call(generator.payment_during_switchover(&position))];
    }
    Round { programs }
}

struct Generator {
    setup: &'static Setup,
    random: Random,
    mix: Mix,
    program: u8,
    /// The program's latest lock. Calls often ask for it again, which tests re-entry and kept locks.
    latest_lock: Option<(Kind, Account)>,
    /// A lock of the host, for which the guest's first locked call asks.
    lock_for_guest: Option<(Kind, Account)>,
}

impl Generator {
    fn program(&mut self, number: u8, position: &Position) -> Vec<Step> {
        self.program = number;
        self.latest_lock = None;
        let is_host = self.mix.has_guest && usize::from(number) == HOST;
        let is_guest = self.mix.has_guest && usize::from(number) == GUEST;

        let mut steps = Vec::new();
        if is_guest {
            steps.push(Step::AwaitInvitation);
        } else if self.random.percent(30) {
            steps.push(Step::Pause(self.time(20)));
        }
        if self.random.percent(self.mix.cuts) {
            steps.push(self.cut_of_request());
        }
        if !is_guest && self.random.percent(self.mix.guards) {
            steps.extend(self.guard(position, 0));
        }
        let mut call = match self.mix.theme {
            Theme::Checkouts if self.random.percent(80) => Some(self.checkout(position)),
            Theme::PlainLocks if is_host => self.transaction_with_inner_lock(position),
            Theme::PlainLocks if is_guest => self.plain_holder(position),
            Theme::KilledHolder if is_host => Some(self.payment_after_kill()),
            Theme::KilledHolder if is_guest => Some(self.killed_payment()),
            Theme::KeptGuards if is_host => self.transaction_with_guard(position),
            _ => self.call(position, 0),
        };
        if let Some(call) = call.as_mut().filter(|_| is_host && self.mix.theme != Theme::KilledHolder) {
            self.invite_guest(call);
        }
        steps.extend(call.map(Step::Call));
        steps
    }

    fn body(&mut self, position: &Position, depth: usize) -> Vec<Step> {
        let mut position = position.clone();
        let mut steps = Vec::new();
        for _ in 0..=self.random.below(if depth == 1 { 4 } else { 2 }) {
            if depth < MAX_DEPTH && self.random.percent(self.mix.guards) {
                steps.extend(self.guard(&position, depth));
                continue;
            }
            let Some(step) = self.step(&position, depth).filter(|step| position.allows(step)) else {
                continue;
            };
            if let Step::Call(call) = &step
                && call.form.keeps_lock()
            {
                position.add_locks_of(call);
            }
            steps.push(step);
        }

        if position.has_connection && self.random.percent(self.mix.cuts / depth as u64) {
            let cut = self.cut_in_body();
            self.insert(&mut steps, cut);
        }
        if self.random.percent(self.mix.trouble * 2) {
            steps.push(self.random.pick(&[
                Step::Fail,
                Step::Fail,
                Step::FailOnce,
                Step::FailOnce,
                Step::Panic,
            ]));
        }
        steps
    }

    fn step(&mut self, position: &Position, depth: usize) -> Option<Step> {
        match self.random.below(100) {
            0..50 if depth < MAX_DEPTH => self.call(position, depth).map(Step::Call),
            50..55 if depth < MAX_DEPTH => Some(self.join(position, depth)),
            55..60 => Some(Step::Pause(self.time(20))),
            _ if !position.has_connection => Some(Step::Pause(self.time(5))),
            _ if self.random.percent(self.mix.deadlocks / 2) => {
                let counter = 1 - self.program % 2;
                let goes_on = Step::TryCount(counter);
                Some(if position.allows(&goes_on) && self.random.percent(30) {
                    goes_on
                } else {
                    Step::Count(counter)
                })
            }
            60..70 if !position.payable.is_empty() => Some(Step::Pay(self.random.pick(&position.payable).0)),
            _ => Some(self.random.pick(&self.mix.steps)),
        }
    }

    fn join(&mut self, position: &Position, depth: usize) -> Step {
        let mut inner = position.clone();
        inner.is_concurrent = true;
        let mut beside = inner.clone();
        beside.has_connection = false;

        let first = self.call(&inner, depth).map(Step::Call);
        let second = self.call(&beside, depth).map(Step::Call);
        Step::Join(Vec::from_iter(first), Vec::from_iter(second))
    }

    /// Returns steps that acquire a guard, and may use and release it. Otherwise the guard outlives its caller.
    fn guard(&mut self, position: &Position, depth: usize) -> Vec<Step> {
        let (kind, account) = self.lock(60);
        let kept = Step::AcquireKept(kind, account);
        let is_refused = position.predict(&Call::like_kept_guard(kind, account)).is_refusal();
        let is_kept =
            position.allows(&kept) && self.random.percent(if is_refused { self.mix.refusals } else { 60 });
        let mut steps = vec![if is_kept { kept } else { Step::Acquire(kind, account) }];
        if self.random.percent(60) {
            steps.push(Step::UnderGuard(Vec::from_iter(self.call(position, depth).map(Step::Call))));
        }
        if self.random.percent(50) {
            steps.extend(self.call(position, depth).map(Step::Call));
        }
        if self.random.percent(if depth == 0 { 90 } else { 50 }) {
            steps.push(Step::Release);
        }
        if is_kept && kind.is_exclusive() {
            steps.insert(1 + self.random.index(steps.len()), Step::Pay(account));
        }
        steps
    }

    fn call(&mut self, position: &Position, depth: usize) -> Option<Call> {
        self.call_from(&self.mix.forms.clone(), position, depth)
    }

    /// Returns a call with one of `forms`.
    fn call_from(&mut self, forms: &[Form], position: &Position, depth: usize) -> Option<Call> {
        const TRIES: usize = 12;

        let may_be_refused = self.random.percent(self.mix.refusals);

        // Each form gets several tries, or the forms with many possible options would be rare.
        let mut call = (0..TRIES).find_map(|_| {
            let form = self.random.pick(forms);
            (0..TRIES).find_map(|_| {
                let call = self.call_without_body(form);
                let is_possible =
                    position.allows(&Step::Call(call.clone())) && can_run(self.setup.dialect(), &call);
                let is_wanted = may_be_refused || !position.predict(&call).is_refusal();
                (is_possible && is_wanted).then_some(call)
            })
        })?;
        self.latest_lock = call.paths.first().map(|account| (call.kind, *account)).or(self.latest_lock);
        if call.takes_lock() {
            self.lock_for_guest = None;
        }

        call.body = self.body(&position.inside(&call), depth + 1);
        self.add_typical_steps(&mut call);
        self.add_trouble(&mut call);
        if depth > 0 {
            call.on_error = self.random.pick(&[OnError::Return, OnError::Ignore, OnError::ReturnLater]);
        }
        Some(call)
    }

    /// Chooses a lock and options, which may be forbidden or lack a function.
    fn call_without_body(&mut self, form: Form) -> Call {
        let mut call = Call::new(form, Vec::new(), Vec::new());
        call.isolation = self.isolation(form);
        if !form.calls_zklock() {
            return call;
        }

        call.shares_with_caller = form == Form::RequiresNew && self.random.percent(self.mix.sharing);
        let without_lock =
            if form == Form::Joined { self.mix.without_lock / 3 } else { self.mix.without_lock };
        if !form.is_transactional() || !self.random.percent(without_lock) {
            self.add_lock(&mut call);
        }

        call.spelling = self.spelling(form);
        if form.is_transactional() || form == Form::UntilCommit {
            call.key = self.random.percent(self.mix.keys).then(|| self.random.pick(&[0, 0, 0, 1, 2]));
        }
        if form.is_transactional() {
            let decision = self.random.pick(&[CommitIf::CommitsOk, CommitIf::RollsBackOk]);
            call.commit_if = self.random.percent(15).then_some(decision);
            call.is_unfenced =
                !call.kind.is_exclusive() || (call.takes_lock() && self.random.percent(self.mix.unfenced));
        }
        if form.begins_transaction() {
            call.has_retry = self.random.percent(self.mix.retries);
        }
        // A function that can also begin a transaction often has `retry`, which must do nothing when it joins.
        call.has_retry |= form == Form::Joined && call.spelling == Spelling::Bare && self.random.percent(40);
        call
    }

    fn add_lock(&mut self, call: &mut Call) {
        let repeats = match call.form {
            Form::RequiresNew if call.shares_with_caller => 50,
            Form::RequiresNew => 0,
            _ => 15 + 2 * self.mix.guards,
        };
        let (kind, account) = self.lock(repeats);
        call.kind = kind;
        call.paths.push(account);
        if !self.mix.listed.is_empty()
            && matches!(kind, Kind::Mutex | Kind::Unfair)
            && self.random.percent(40)
        {
            self.lengthen(&mut call.paths);
        } else if self.random.percent(15) {
            call.paths.push(self.path(kind));
            call.paths.dedup();
        }
    }

    fn isolation(&mut self, form: Form) -> Option<Isolation> {
        let chance = match form {
            Form::Transactional | Form::RequiresNew => self.mix.isolation,
            Form::Begin | Form::Joined => self.mix.isolation / 2,
            _ => return None,
        };
        if self.random.percent(chance) {
            return Some(self.random.pick(&[
                Isolation::ReadUncommitted,
                Isolation::ReadCommitted,
                Isolation::RepeatableRead,
                Isolation::Serializable,
            ]));
        }

        let can_choose = form.is_transactional() && form.begins_transaction();
        (can_choose && self.random.percent(self.mix.read_committed)).then_some(Isolation::ReadCommitted)
    }

    fn spelling(&mut self, form: Form) -> Spelling {
        if form.keeps_lock() && self.random.percent(self.mix.default_waits) {
            return Spelling::Bare;
        }
        match self.random.below(100) {
            0..20 => Spelling::Method,
            20..30 if form == Form::Transactional => Spelling::TxJoin,
            _ => Spelling::Attribute,
        }
    }

    /// Makes `paths` a long list in a random order.
    fn lengthen(&mut self, paths: &mut Vec<Account>) {
        let longest = self.mix.listed.len();
        let any_length = LONG_LIST + self.random.index(longest - LONG_LIST);
        let length = if self.random.percent(10) { longest } else { any_length };
        let mut others: Vec<_> = self.mix.listed.clone().filter(|account| !paths.contains(account)).collect();
        while paths.len() < length {
            let account = others.swap_remove(self.random.index(others.len()));
            paths.insert(self.random.index(paths.len() + 1), account);
        }
    }

    /// Chooses a lock, which is the program's latest one with a chance of `repeats` percent.
    fn lock(&mut self, repeats: u64) -> (Kind, Account) {
        if let Some(lock) = self.lock_for_guest {
            return lock;
        }
        if let Some(lock) = self.latest_lock.filter(|_| self.random.percent(repeats)) {
            return lock;
        }
        let kind = self.random.pick(&self.mix.kinds);
        (kind, self.path(kind))
    }

    fn path(&mut self, kind: Kind) -> Account {
        match kind {
            Kind::Mutex => self.mutex(),
            Kind::Unfair if self.setup.mixes_fair_and_unfair() && self.random.percent(50) => self.mutex(),
            Kind::Unfair => self.random.pick(&UNFAIR),
            Kind::Write | Kind::Read => self.random.pick(&READ_WRITE),
            // Most permits belong to one semaphore, so that it gets more requests than it can grant.
            Kind::Permit => SEMAPHORES[usize::from(self.random.percent(25))],
        }
    }

    fn mutex(&mut self) -> Account {
        if self.random.percent(self.mix.private_paths) {
            self.private_mutex()
        } else {
            self.random.pick(&self.mix.shared_mutexes)
        }
    }

    fn private_mutex(&mut self) -> Account {
        FIRST_PRIVATE + 3 * Account::from(self.program) + self.random.pick(&[0, 1, 2])
    }

    /// Makes most bodies use their lock, and adds the conflicts in the database that the mix asks for.
    fn add_typical_steps(&mut self, call: &mut Call) {
        if call.takes_lock() && call.form != Form::Plain && self.random.percent(75) {
            let step =
                |account| if call.kind.is_exclusive() { Step::Pay(account) } else { Step::Read(account) };
            let mut steps = vec![step(self.random.pick(&call.paths))];
            if call.paths.len() >= LONG_LIST {
                // Other programs seldom use the one path that was picked.
                let shared = self.mix.shared_mutexes.iter().filter(|account| call.paths.contains(account));
                steps.extend(shared.map(|account| step(*account)));
            }
            if call.form.is_plain() {
                steps = vec![Step::Call(Call::new(Form::Begin, Vec::new(), steps))];
            }
            for step in steps {
                self.insert(&mut call.body, step);
            }
        }
        if call.commit_if.is_some() && self.random.percent(35) {
            call.body.push(Step::Decline);
        }

        if call.form.begins_transaction() {
            if self.random.percent(self.mix.deadlocks) {
                let index = self.random.index(2).min(call.body.len());
                let goes_on = call.form != Form::Begin && self.random.percent(35);
                let second = goes_on.then_some(Step::TryCount(1 - self.program % 2));
                call.body.splice(
                    index..index,
                    [Step::Count(self.program % 2), Step::Meet].into_iter().chain(second),
                );
            }
            if call.form != Form::RequiresNew && self.random.percent(self.mix.stalls) {
                call.body.push(Step::Pause(LOCK_WAIT_TIMEOUT + Duration::from_millis(300)));
            }
        }
    }

    fn add_trouble(&mut self, call: &mut Call) {
        if self.random.percent(self.mix.trouble) {
            let polls = Cancel::AfterPolls(self.random.below(25));
            let time = Cancel::After(self.time(30));
            call.cancel = Some(self.random.pick(&[polls, polls, time]));
        }
        if !call.can_set_limits() {
            return;
        }

        if call.shares_with_caller {
            // The caller cannot free its rows while it awaits this call, so only a time limit ends a wait for them.
            call.timeout = Some(self.time(200) + Duration::from_millis(100));
        }
        if self.random.percent(self.mix.trouble + 10) {
            call.wait = Some(Duration::from_millis(self.random.pick(&[0, 0, 20, 70])));
        }
        if call.form != Form::Killed && self.random.percent(self.mix.trouble / 2) {
            let timeout = self.time(100) + Duration::from_millis(5);
            call.timeout = Some(timeout);
            if self.random.percent(50) {
                call.body.push(Step::Pause(timeout));
            }
        }
    }

    fn cut_in_body(&mut self) -> Step {
        match self.random.below(3) {
            0 => Step::CutCommit(self.loss()),
            1 => Step::CutStatement(self.loss()),
            _ => self.cut_of_request(),
        }
    }

    fn cut_of_request(&mut self) -> Step {
        Step::CutRequest { nth: 1 + self.random.below(12), loss: self.loss() }
    }

    fn loss(&mut self) -> Loss {
        self.random.pick(&[Loss::Request, Loss::Reply])
    }

    fn insert(&mut self, steps: &mut Vec<Step>, step: Step) {
        steps.insert(self.random.index(steps.len() + 1), step);
    }

    fn time(&mut self, longest_millis: u64) -> Duration {
        Duration::from_millis(self.random.below(longest_millis + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interpreter::functions::{all_functions, function_for};
    use crate::setups::SETUPS;

    #[test]
    fn a_seed_determines_its_round() {
        let setup = &SETUPS[0];
        assert_eq!(generate(setup, 7), generate(setup, 7));
        assert_ne!(generate(setup, 7), generate(setup, 8));
    }

    #[test]
    fn the_setups_together_use_every_step() {
        let rounds = SETUPS.iter().flat_map(|setup| (0..100).map(move |seed| generate(setup, seed)));
        let text: String = rounds.map(|round| round.to_string()).collect();

        let words = "Pay Read Write Count WriteMyIsam AfterCommit Commit Ddl Migrate Pause Meet Fail FailOnce Decline \
            Panic CutRequest CutCommit CutStatement Acquire Guard Release join Transactional retry RequiresNew Joined \
            UntilCommit Unnamed Plain Begin Savepoint Permit Method once CommitsOk RollsBackOk AfterPolls \
            Bare TxJoin Standalone Outsider Killed without TryCount Invite AwaitInvitation \
            AcquireKept Rollback Unfair unfenced sharing ReadUncommitted ReadCommitted RepeatableRead Serializable";
        let used: std::collections::BTreeSet<_> =
            text.split(|letter: char| !letter.is_alphabetic()).collect();
        let unused: Vec<_> = words.split(' ').filter(|word| !used.contains(word)).collect();
        assert_eq!(unused, [""; 0]);
    }

    #[test]
    fn each_driver_calls_all_of_its_functions() {
        for name in ["postgres", "mariadb", "sqlite"] {
            let setup = Setup::named(name).unwrap();
            let mut unused: Vec<_> = all_functions(setup.dialect()).map(|function| function.row).collect();

            let mut rounds = (0..30_000).map(|seed| generate(setup, seed));
            let mut steps = Vec::new();
            while !unused.is_empty() {
                let Some(step) = steps.pop() else {
                    let round = rounds.next().unwrap_or_else(|| panic!("{name} never calls {unused:?}"));
                    steps = round.programs.concat();
                    continue;
                };
                let Step::Call(call) = step else { continue };
                if let Some(function) = function_for(setup.dialect(), &call).filter(|_| !call.is_method()) {
                    unused.retain(|row| *row != function.row);
                }
                steps.extend(call.body);
            }
        }
    }
}
