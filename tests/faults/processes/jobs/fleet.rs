//! Controls three child processes, and records what they report.

use std::{
    mem,
    time::{Duration, Instant},
};

use zklock::Locks;
use zklock_fixtures::{Outcome, PATIENCE, child::Child, process::URL, queued};
use zklock_testkit::until_answered;

use super::history::{Call, History, Run, millis, now};

/// A period that outlasts any test, in milliseconds.
pub(super) const YEAR: u64 = 366 * 86_400_000;

pub(super) struct Fleet {
    pub(super) instances: [Instance; 3],
    /// The job's period in milliseconds.
    pub(super) period: u64,
    pub(super) attempts: usize,
    path: String,
    history: History,
    observer: Locks,
}

pub(super) struct Instance {
    pub(super) child: Child,
    url: String,
    called: u64,
    /// The result of the latest call, once that call has returned.
    result: Option<String>,
}

impl Fleet {
    pub(super) async fn start(url: &str) -> Outcome<Self> {
        Self::start_with_first_at(url, url).await
    }

    /// Starts a fleet whose instance 0 connects to `first_url`, which may lead through a proxy.
    pub(super) async fn start_with_first_at(first_url: &str, url: &str) -> Outcome<Self> {
        Ok(Self {
            observer: Locks::builder(url).connect_timeout(PATIENCE).await?,
            instances: [Instance::start(first_url)?, Instance::start(url)?, Instance::start(url)?],
            period: YEAR,
            attempts: 1,
            path: "/jobs/report".to_owned(),
            history: History::default(),
        })
    }

    /// Makes the following calls use a job that has never run.
    pub(super) fn switch_job(&mut self, name: &str) {
        self.path = format!("/jobs/{name}");
        self.history = History::default();
    }

    /// Starts a new process as `instance`, and returns the old one.
    pub(super) fn replace(&mut self, instance: usize) -> Outcome<Child> {
        let new = Instance::start(&self.instances[instance].url)?;
        Ok(mem::replace(&mut self.instances[instance], new).child)
    }

    /// Makes `instance` call the job, without waiting for the call.
    pub(super) fn call(&mut self, instance: usize) -> Outcome {
        let instance = &mut self.instances[instance];
        (instance.called, instance.result) = (now(), None);
        instance.child.tell(&format!("call {} {} {}", self.path, self.period, self.attempts))
    }

    /// Returns when instance 0 is in the body, and the other two wait for the lock. The body runs until
    /// the test calls [`Self::finish_run`].
    pub(super) async fn start_run_with_standbys(&mut self) -> Outcome {
        self.call(0)?;
        let line = self.instances[0].child.says("")?;
        assert!(line.ends_with("started"), "the job was due, but the instance said {line:?}");
        self.record(0, &line).await?;
        self.call(1)?;
        self.call(2)?;
        queued(&self.observer, &self.path, 3).await
    }

    pub(super) fn finish_run(&mut self) -> Outcome {
        self.instances[0].child.tell("finish")
    }

    /// Makes `instances` call the job together, and returns their [results](Self::results).
    pub(super) async fn run(&mut self, instances: &[usize]) -> Outcome<Vec<String>> {
        instances.iter().try_for_each(|&instance| self.call(instance))?;
        self.results(instances).await
    }

    /// Waits for the calls of `instances`, checks the history, and returns their results in
    /// alphabetical order.
    pub(super) async fn results(&mut self, instances: &[usize]) -> Outcome<Vec<String>> {
        let deadline = Instant::now() + 2 * PATIENCE;
        while !instances.iter().all(|&instance| self.has_returned(instance)) {
            assert!(Instant::now() < deadline, "a call has not returned: {:#?}", self.history);
            self.poll().await?;
        }
        // Another instance may have reported its success just before one of these calls returned.
        self.poll().await?;
        self.history.check(self.period);
        let mut results: Vec<_> =
            instances.iter().filter_map(|&at| self.instances[at].result.clone()).collect();
        results.sort();
        Ok(results)
    }

    pub(super) fn has_returned(&self, instance: usize) -> bool {
        self.instances[instance].result.is_some()
    }

    /// Records what the instances have reported, and lets each body that has started succeed.
    pub(super) async fn poll(&mut self) -> Outcome {
        tokio::time::sleep(Duration::from_millis(10)).await;
        for instance in 0..self.instances.len() {
            while let Ok(line) = self.instances[instance].child.says_within(Duration::ZERO, "") {
                self.record(instance, &line).await?;
                if line.ends_with("started") {
                    self.instances[instance].child.tell("finish")?;
                }
            }
        }
        Ok(())
    }

    async fn record(&mut self, instance: usize, line: &str) -> Outcome {
        let (time, event) = line.split_once(' ').ok_or("the line has no time")?;
        let (time, called) = (time.parse()?, self.instances[instance].called);
        match event {
            "started" => {
                let started = self.start_between(called, time).await?;
                self.history.runs.push(Run {
                    instance,
                    allowed_attempts: self.attempts,
                    started,
                    succeeded: None,
                });
            }
            "succeeded" => {
                let run = self.history.runs.iter_mut().rfind(|run| run.instance == instance);
                run.ok_or("the run has not started")?.succeeded = Some(time);
            }
            result => {
                if matches!(result, "ran" | "skipped") {
                    self.history.successful_calls.push(Call { made: called, returned: time });
                }
                self.instances[instance].result = Some(result.to_owned());
            }
        }
        Ok(())
    }

    /// Returns the start of the current run. If a period has begun between the call and the first line
    /// of its body, only the record shows to which period the run belongs.
    async fn start_between(&self, called: u64, entered: u64) -> Outcome<u64> {
        if called / self.period == entered / self.period {
            return Ok(entered);
        }
        let record = until_answered(async || self.observer.admin().job(self.path.as_str()).await).await?;
        Ok(millis(record.ok_or("the run has no record")?.started).clamp(called, entered))
    }
}

impl Instance {
    fn start(url: &str) -> Outcome<Self> {
        let child = Child::start("job", &[(URL, url)])?;
        child.says_within(PATIENCE, "ready")?;
        Ok(Self { child, url: url.to_owned(), called: 0, result: None })
    }
}
