//! A schedule keeps one pattern, and logs when its job runs.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::sleep;
use tracing::subscriber::DefaultGuard;
use zklock::{Due, Error, TestClock, zk_lock};
use zklock_fixtures::{Outcome, on_clock};

const HOUR: Duration = Duration::from_hours(1);

type Shared<T> = Arc<Mutex<T>>;

#[zk_lock(path = "/job", cron = pattern, zone = "Asia/Tokyo", timeout = "1m", skip(pattern, dates))]
async fn job(pattern: &str, dates: Shared<Vec<String>>, #[due] due: Due) -> Result<(), Error> {
    dates.lock().unwrap().push(due.date());
    Ok(())
}

/// The log of the current thread. The shared log of the fixtures may lack the level INFO.
#[derive(Clone, Default)]
struct Log(Shared<Vec<u8>>);

impl Log {
    fn start() -> (Self, DefaultGuard) {
        let log = Self::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).finish();
        (log, tracing::subscriber::set_default(subscriber))
    }

    fn count(&self, texts: &[&str]) -> usize {
        let log = String::from_utf8(self.0.lock().unwrap().clone()).unwrap();
        log.lines().filter(|line| texts.iter().all(|text| line.contains(text))).count()
    }
}

impl std::io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_has_the_next_times_and_each_late_or_skipped_run() -> Outcome {
    let clock = TestClock::new();
    let locks = on_clock(&clock).await?;
    let (log, _default) = Log::start();
    locks.schedule(|| job("0 3 * * *", Shared::default()))?;

    sleep(HOUR).await;
    let next = "Fri 1970-01-02 03:00:00 Asia/Tokyo, Sat 1970-01-03 03:00:00 Asia/Tokyo";
    assert_eq!(log.count(&["/job", next]), 1);
    assert_eq!(log.count(&["skips its current period", "Thu 1970-01-01 03:00:00"]), 1);

    // The first jump passes the first time of all, and the second follows a run.
    for (first, last, late) in [("01-02", "01-03", "01-04"), ("01-05", "01-06", "01-07")] {
        clock.advance(72 * HOUR);
        sleep(HOUR).await;
        assert_eq!(log.count(&["WARN", "skipped periods", first, last]), 1);
        assert_eq!(log.count(&["WARN", "starts late", late]), 1);
    }

    sleep(72 * HOUR).await;
    assert_eq!(log.count(&["WARN"]), 4);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_job_keeps_the_pattern_with_which_it_was_scheduled() -> Outcome {
    let locks = on_clock(&TestClock::new()).await?;
    let (log, _default) = Log::start();
    let pattern = Arc::new(Mutex::new("0 3 * * *"));
    let dates = Shared::default();
    let (read, noted) = (pattern.clone(), dates.clone());
    locks.schedule(move || job(*read.lock().unwrap(), noted.clone()))?;

    let error = locks.schedule(|| job("0 15 * * *", Shared::default())).unwrap_err();
    assert!(error.to_string().contains("already scheduled with `0 3 * * *` in Asia/Tokyo"), "{error}");

    for reloaded in ["0 4 * * *", "0 4 * * *", "no pattern"] {
        *pattern.lock().unwrap() = reloaded;
        sleep(24 * HOUR).await;
        locks.scope(job(reloaded, dates.clone())).await?;
    }
    assert_eq!(*dates.lock().unwrap(), ["1970-01-02", "1970-01-03", "1970-01-04"]);
    assert_eq!(log.count(&["keeps the times", "0 4 * * *"]), 1);
    Ok(())
}
