//! One round: calls on a healthy server, calls under one fault, and the recovery.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::database::{Database, Server};
use super::journal::{Journal, Outcome, SharedJournal, Success};
use super::plan::{ACCOUNTS, Form, Plan};
use super::service::Service;
use super::{calls, checks, faults};
use crate::error::Error;
use crate::proxy::Direction;
use crate::torture::args::Fault;
use crate::torture::random::Random;

/// The function that plans the calls of one task.
type Planner = fn(&mut Random) -> Plan;

pub(super) struct Round {
    services: Vec<Arc<Service>>,
    database: Database,
    fault: Fault,
    /// The time of a round trip on a slow link.
    latency: Duration,
    journal: SharedJournal,
}

impl Round {
    pub(super) async fn start(
        server: &Server,
        store: Option<&str>,
        fault: Fault,
        latency: Duration,
    ) -> Result<Self, Error> {
        let database = Database::create(server).await?;
        let journal = SharedJournal::default();
        let mut services = Vec::new();
        for isolation in ["READ COMMITTED", "READ COMMITTED", "REPEATABLE READ"] {
            let service = Service::connect(&database, store, isolation, fault, journal.clone()).await?;
            services.push(Arc::new(service));
        }
        Ok(Self { services, database, fault, latency, journal })
    }

    /// Keeps up the fault for `time`, and returns the checked journal.
    pub(super) async fn run(self, time: Duration, random: &mut Random) -> Result<Journal, Error> {
        self.check_pools().await?;
        self.check_every_form(random).await?;
        if self.fault == Fault::SlowLink {
            self.check_slow_rollbacks(random).await?;
        }

        // After a hang or a leak, the later checks would only wait for the same lock.
        if self.make_traffic(time, random).await? && self.check_leftovers().await? {
            self.check_pools().await?;
            self.check_every_form(random).await?;
        }
        for service in &self.services {
            self.expect("`close` hangs", async || {
                service.locks.close().await;
                Ok(())
            })
            .await?;
        }

        let stored = self.database.stored().await?;
        let mut journal = std::mem::take(&mut *self.journal.lock());
        checks::check(&mut journal, &stored);
        Ok(journal)
    }

    /// Checks that no form cancels its rollback or replaces its connection on a slow link. A stall of the
    /// machine can cost a connection too, so only a cost that recurs in every attempt is a violation.
    async fn check_slow_rollbacks(&self, random: &mut Random) -> Result<(), Error> {
        const ATTEMPTS: usize = 8;

        // The first call on a path may open a connection to create its fence row.
        self.database.wait_for(self.decline_every_form(random)).await?;

        let proxy = &self.database.proxy;
        let mut counts = Vec::new();
        for _ in 0..ATTEMPTS {
            let accepted = proxy.accepted();
            proxy.delay(self.latency / 2, Direction::Both);
            // A call that hangs stays in the journal as running, which `checks` reports.
            self.database.wait_for(self.decline_every_form(random)).await?;
            proxy.heal()?;
            self.check_pools().await?;

            match proxy.accepted() - accepted {
                0 => return Ok(()),
                opened => counts.push(opened),
            }
        }

        let details = format!("at {:?} per round trip, the attempts opened {counts:?}", self.latency);
        self.journal.lock().report("a slow link makes the calls open connections", details);
        Ok(())
    }

    async fn decline_every_form(&self, random: &mut Random) {
        let mut tasks = JoinSet::new();
        for (index, form) in Form::ALL.into_iter().enumerate() {
            let service = self.services[index % self.services.len()].clone();
            let plan = Plan { account: 2 * index as u64, is_declined: true, ..Plan::calm(form, random) };
            tasks.spawn(async move { calls::run(&service, plan).await });
        }
        tasks.join_all().await;
    }

    /// Makes calls during the fault, and returns whether all of them have ended.
    async fn make_traffic(&self, time: Duration, random: &mut Random) -> Result<bool, Error> {
        let is_over = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for (index, service) in self.services.iter().enumerate() {
            let planners: [Planner; 4] = match (self.fault, index) {
                (Fault::SlowLink, _) => [Plan::draw, Plan::draw, Plan::draw, Plan::draw_patient],
                (Fault::Split, _) => {
                    [Plan::draw, Plan::draw_long_read, Plan::draw_long_read, Plan::draw_long_read]
                }
                (_, 0) => [Plan::draw, Plan::draw, Plan::draw, Plan::hold_occupied],
                _ => [Plan::draw, Plan::draw, Plan::draw, Plan::try_occupied],
            };
            for planner in planners {
                tasks.spawn(keep_calling(service.clone(), planner, random.split(), is_over.clone()));
            }
        }

        let accepted = self.database.proxy.accepted();
        faults::inject(self.fault, &self.database, time, self.latency, random.split()).await?;
        self.journal.lock().new_connections = self.database.proxy.accepted() - accepted;
        is_over.store(true, Ordering::Relaxed);

        let have_ended = self.expect("a task hangs after the fault", async || {
            // A task can only fail with a panic, which `panics` reports.
            while tasks.join_next().await.is_some() {}
            Ok(())
        });
        let have_ended = have_ended.await;
        tasks.shutdown().await;
        have_ended
    }

    /// Returns whether the idle services give back all connections, transactions and locks.
    async fn check_leftovers(&self) -> Result<bool, Error> {
        self.expect("the calls have left something behind", async || {
            let mut left = self.database.leftovers().await.map_err(|error| error.to_string())?;
            if !self.services.iter().all(|service| service.pool.is_idle()) {
                left.push("a connection that has not returned to its pool".into());
            }
            for account in ACCOUNTS {
                let queue = self.services[0].locks.inspect(format!("/accounts/{account}")).await;
                left.extend(
                    queue.map_err(|error| error.to_string())?.iter().map(|entry| format!("{entry:?}")),
                );
            }
            if left.is_empty() { Ok(()) } else { Err(left.join("; ")) }
        })
        .await
    }

    async fn check_pools(&self) -> Result<(), Error> {
        for service in &self.services {
            let check = async || service.check_pool().await.map_err(|error| error.to_string());
            self.expect("a pool is unusable", check).await?;
        }
        Ok(())
    }

    /// Checks that each account and each form works, so that a run cannot pass by failing every call.
    async fn check_every_form(&self, random: &mut Random) -> Result<(), Error> {
        let payment = Plan::calm(Form::Transactional, random);
        let payments = ACCOUNTS.map(|account| Plan { account, ..payment });
        let plans = payments.chain(Form::ALL.map(|form| Plan::calm(form, random)));

        for (plan, service) in plans.zip(self.services.iter().cycle()) {
            let call = async || match calls::run(service, plan).await {
                Outcome::Ok(Success::ResultOf(_)) => Ok(()),
                outcome => Err(format!("{plan:?}: {outcome:?}")),
            };
            if !self.expect("a call keeps failing on a healthy server", call).await? {
                break;
            }
        }
        Ok(())
    }

    /// Repeats `attempt` until it succeeds. At the deadline, reports `violation` and returns `false`.
    async fn expect(
        &self,
        violation: &str,
        mut attempt: impl AsyncFnMut() -> Result<(), String>,
    ) -> Result<bool, Error> {
        /// InnoDB refreshes its list of transactions only if the list has not been read for 100 ms.
        const PAUSE: Duration = Duration::from_millis(150);

        let mut details = "no result before the deadline".to_owned();
        let attempts = async {
            while let Err(error) = attempt().await {
                details = error;
                sleep(PAUSE).await;
            }
        };

        let has_succeeded = self.database.wait_for(attempts).await?.is_some();
        if !has_succeeded {
            self.journal.lock().report(violation, details);
        }
        Ok(has_succeeded)
    }
}

async fn keep_calling(service: Arc<Service>, planner: Planner, mut random: Random, is_over: Arc<AtomicBool>) {
    while !is_over.load(Ordering::Relaxed) {
        let plan = planner(&mut random);
        calls::run(&service, plan).await;
        if plan.form.has_once() {
            calls::run(&service, Plan { is_declined: false, long_read: None, ..plan }).await;
        }

        // A later call could repair a connection, so the check cannot wait for the end of the round.
        if random.percent(25) {
            // The fault can interrupt the check too.
            let _ = service.check_connection().await;
        }
        sleep(Duration::from_millis(1)).await;
    }
}
