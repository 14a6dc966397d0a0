//! The outermost calls that aim at one situation. Their other steps are as random as those of any call.

use std::time::Duration;

use super::Generator;
use super::mix::Theme;
use crate::exclusions::Position;
use crate::language::{Account, Call, FIRST_PRIVATE, Form, Isolation, Kind, LONG_LIST, Spelling, Step};
use crate::victim;

impl Generator {
    /// Lets the guest run inside `call`, either between its snapshot and its inner locks, or just before its end.
    pub(super) fn invite_guest(&mut self, call: &mut Call) {
        let locks_of = |call: &Call| Vec::from_iter(call.paths.iter().map(|account| (call.kind, *account)));
        let last_inner_locks = call.body.iter().rev().find_map(|step| match step {
            Step::AcquireKept(kind, account) => Some(vec![(*kind, *account)]),
            Step::Call(inner) if inner.form.keeps_lock() => Some(locks_of(inner)),
            _ => None,
        });
        let locks =
            last_inner_locks.filter(|_| call.paths.len() < LONG_LIST).unwrap_or_else(|| locks_of(call));
        self.lock_for_guest = (!locks.is_empty()).then(|| self.random.pick(&locks));

        if self.mix.theme != Theme::KeptGuards && self.random.percent(40) {
            call.body.splice(0..0, [Step::Read(0), Step::Invite(Duration::from_secs(1))]);
        } else {
            // The longer limit outlasts the guest's `wait`.
            call.body.push(Step::Invite(Duration::from_millis(self.random.pick(&[150, 500]))));
        }
    }

    pub(super) fn transaction_with_inner_lock(&mut self, position: &Position) -> Option<Call> {
        let is_of_application = self.random.percent(if self.setup.has_takeover() { 50 } else { 10 });
        let form = if is_of_application { Form::Begin } else { Form::Transactional };
        let mut call = self.call_from(&[form], position, 0)?;
        self.maybe_shorten(&mut call);

        let forms = [Form::Joined, Form::UntilCommit, Form::Unnamed];
        if let Some(mut inner) = self.call_from(&forms, &position.inside(&call), 1) {
            // Only a patient call gets the lock of a killed holder.
            if inner.can_set_limits() && self.random.percent(70) {
                inner.wait = Some(victim::SESSION * 3);
            }
            // In the application's transaction, zklock must refuse this plain lock unless it only re-enters.
            if self.random.percent(25) {
                let account = self.mutex();
                inner
                    .body
                    .insert(0, Step::Call(Call::new(Form::Unnamed, vec![account], vec![Step::Pay(account)])));
            }
            call.body.push(Step::Call(inner));
        }
        Some(call)
    }

    /// Returns a plain lock of the service, or of another `Locks`.
    pub(super) fn plain_holder(&mut self, position: &Position) -> Option<Call> {
        self.call_from(&[Form::Standalone, Form::Outsider, Form::Killed], position, 0)
    }

    /// Returns a transaction that takes its snapshot, lets the guest run, and then pays under the guest's lock.
    pub(super) fn payment_after_kill(&mut self) -> Call {
        let account = self.mix.shared_mutexes[0];
        let form = self.random.pick(&[Form::Joined, Form::UntilCommit, Form::Unnamed]);
        let mut inner = Call::new(form, vec![account], vec![Step::Pay(account)]);
        inner.wait = Some(victim::SESSION * 3);
        let body = vec![Step::Read(account), Step::Invite(Duration::from_secs(1)), Step::Call(inner)];

        if self.setup.has_takeover() && form != Form::Unnamed && self.random.percent(40) {
            return Call::new(Form::Begin, Vec::new(), body);
        }
        let paths = Vec::from_iter(self.random.percent(50).then(|| self.private_mutex()));
        let isolation = self.random.percent(self.mix.read_committed).then_some(Isolation::ReadCommitted);
        Call { isolation, ..Call::new(Form::Transactional, paths, body) }
    }

    pub(super) fn killed_payment(&self) -> Call {
        let account = self.mix.shared_mutexes[0];
        let payment = Call::new(Form::Begin, Vec::new(), vec![Step::Pay(account)]);
        Call::new(Form::Killed, vec![account], vec![Step::Call(payment)])
    }

    pub(super) fn transaction_with_guard(&mut self, position: &Position) -> Option<Call> {
        let mut call = self.call_from(&[Form::Transactional], position, 0)?;
        self.maybe_shorten(&mut call);
        let account = self.random.pick(&self.mix.shared_mutexes);
        call.body.extend([Step::AcquireKept(Kind::Mutex, account), Step::Pay(account), Step::Release]);
        Some(call)
    }

    /// About half of the random bodies fail, and never reach a step that is appended to them.
    fn maybe_shorten(&mut self, call: &mut Call) {
        if self.random.percent(60) {
            call.body.clear();
        }
    }

    /// Returns a call with `retry` whose inner locks are likely to meet those of another program.
    pub(super) fn checkout(&mut self, position: &Position) -> Call {
        let mut call = Call::new(Form::Transactional, vec![self.private_mutex()], Vec::new());
        call.has_retry = true;
        if self.random.percent(self.mix.keys) {
            // The programs of one instance make the same request, whose key the inner calls of others may have too.
            call.key = Some(self.random.pick(&[0, 3]) + self.program % 2);
            call.paths = vec![FIRST_PRIVATE + 3 * Account::from(self.program % 2)];
        }
        if self.random.percent(self.mix.without_lock) {
            call.paths.clear();
        }
        if self.setup.default_level().has_snapshot() {
            call.isolation = Some(Isolation::ReadCommitted);
        }

        // The functions have only some combinations of options.
        let has_more_options = call.takes_lock() && call.isolation.is_none();
        if has_more_options && self.random.percent(25) {
            call.spelling = Spelling::TxJoin;
        } else {
            call.is_unfenced = has_more_options && self.random.percent(self.mix.unfenced);
            call.wait = Some(Duration::from_secs(2));
        }

        let inside = position.inside(&call);
        call.body = self.body(&inside, 1);
        for _ in 0..2 {
            if let Some(inner) = self.call(&inside, 1) {
                self.insert(&mut call.body, Step::Call(inner));
            }
        }

        // The pause keeps the inner locks taken while other programs ask for them.
        let pause = Step::Pause(self.time(200));
        self.insert(&mut call.body, pause);
        self.insert(&mut call.body, Step::Meet);
        self.add_typical_steps(&mut call);
        self.add_trouble(&mut call);
        call
    }

    /// Returns a call with `once` and `retry` whose connection breaks under a statement of its first attempt.
    pub(super) fn payment_during_switchover(&mut self, position: &Position) -> Call {
        self.program = 0;
        let mut call = Call::new(Form::Transactional, vec![self.mutex()], Vec::new());
        call.has_retry = true;
        call.is_unfenced = self.random.percent(self.mix.unfenced);
        call.key = Some(0);
        call.wait = Some(Duration::from_secs(3));
        call.body = self.body(&position.inside(&call), 1);
        self.add_typical_steps(&mut call);

        let cut = Step::CutStatement(self.loss());
        self.insert(&mut call.body, cut);
        call
    }
}
