//! The functions and error types that the option `retry` accepts, and its time limits.

use std::{
    cell::Cell,
    fmt::Display,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::post,
};
use futures_util::FutureExt as _;
use tracing::{Level, instrument};
use zklock::{
    Commits, Error, Guard, LockPath, Locks, TestClock, TestTransaction,
    sqlx::{SqliteConnection, SqlitePool},
    zk_lock,
};
use zklock_fixtures::{Failure, Outcome, SOON, alone, empty, log, patient, queued, soon};

const HOUR: Duration = Duration::from_hours(1);

/// A service whose bodies fail twice with a retryable error, and then succeed.
#[derive(Clone, Debug)]
struct FlakyShop {
    locks: Locks,
    pool: SqlitePool,
    clock: TestClock,
    runs: Arc<AtomicU32>,
    notes: Vec<String>,
    _owner: Arc<empty::Owner>,
}

impl FlakyShop {
    async fn open() -> Outcome<Self> {
        let ((url, owner), clock) = (empty::sqlite().await?, TestClock::new());
        let pool = SqlitePool::connect(&url).await?;
        let locks = patient("memory:").pool(pool.clone()).test_clock(&clock).await?;
        Ok(Self { locks, pool, clock, runs: Arc::default(), notes: Vec::new(), _owner: owner.into() })
    }

    fn work(&self) -> Result<(), Error> {
        let is_third = self.runs.fetch_add(1, Ordering::Relaxed) % 3 == 2;
        if is_third { Ok(()) } else { Err(Error::for_test("fenced")) }
    }

    fn runs(&self) -> u32 {
        self.runs.load(Ordering::Relaxed)
    }

    #[instrument(skip_all)]
    #[zk_lock(path = "/a", locks = self.locks, retry = 2, transactional(pool = self.pool))]
    async fn by_reference(
        &mut self,
        mut note: String,
        #[tx] _tx: &mut SqliteConnection,
    ) -> Result<(), Error> {
        use std::fmt::{self, Write as _};

        struct Mark(char);

        impl Display for Mark {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_char(self.0)
            }
        }

        write!(note, "{}", Mark('!')).unwrap();
        self.notes.push(note);
        self::FlakyShop::work(self)
    }

    #[zk_lock(path = "/a", locks = self.locks, retry = 2, transactional)]
    #[instrument(skip_all)]
    async fn by_value(mut self, #[tx] _tx: &mut SqliteConnection) -> Result<Self, Error> {
        self.notes.push("value".into());
        self.work().map(|()| self)
    }

    #[zk_lock(path = "/a", locks = self.locks, retry = 2, transactional)]
    async fn by_arc(self: Arc<Self>, #[tx] _tx: &mut SqliteConnection) -> Result<Arc<Self>, Error> {
        self.work().map(|()| self)
    }
}

#[async_trait]
trait Ledger {
    async fn book(&mut self, note: String, pair: (u32, String)) -> anyhow::Result<String>;
}

#[async_trait]
impl Ledger for FlakyShop {
    #[zk_lock(
        path = "/a/{note}",
        locks = self.locks,
        once(name = "book", key = "{note}", skip(text)),
        retry = 2,
        transactional
    )]
    async fn book(
        &mut self,
        note: String,
        (_, mut text): (u32, String),
        #[tx] _tx: &mut SqliteConnection,
    ) -> anyhow::Result<String> {
        text.push_str(&note);
        self.work()?;
        Ok(text)
    }
}

#[tokio::test]
async fn a_method_can_take_self_in_any_way() -> Outcome {
    let mut shop = FlakyShop::open().await?;
    // Spawning proves that the futures are `Send`.
    let calls = tokio::spawn(async move {
        shop.by_reference("a".into()).await?;
        assert_eq!(shop.book("b".into(), (1, "a".into())).await?, "ab");
        anyhow::Ok(Arc::new(shop.by_value().await?).by_arc().await?)
    });
    let shop = calls.await??;
    assert_eq!(shop.notes, ["a!", "a!", "a!", "value"]);
    assert_eq!(shop.runs(), 12);
    Ok(())
}

/// This type is not `Clone`, which only an argument that the body uses has to be.
struct Login;

#[zk_lock(path = [path for path in paths], locks = shop.locks, retry = shop.runs() + 2, transactional)]
async fn with_arguments<'a>(
    shop: &FlakyShop,
    paths: Vec<LockPath>,
    _login: Login,
    (label, borrowed): (impl Display + Clone, &'a str),
    (attempts, _): &mut (u32, u32),
    not_sync: Cell<u32>,
    #[cfg(any())] absent: &mut u32,
    #[guard] guard: &Guard,
    #[tx] _tx: &mut SqliteConnection,
) -> Result<(impl Display, &'a str), Error> {
    guard.check()?;
    *attempts += 1;
    assert_eq!(not_sync.replace(1), 0);
    shop.work().map(|()| (format!("{label}"), borrowed))
}

#[tokio::test]
async fn values_are_cloned_and_references_are_shared() -> Outcome {
    let (shop, mut attempts, paths) = (FlakyShop::open().await?, (0, 0), vec![LockPath::new("/a")?]);
    let call = with_arguments(&shop, paths, Login, (String::from("a"), "b"), &mut attempts, Cell::new(0));
    assert_eq!(call.boxed().await.map(|(label, borrowed)| format!("{label}{borrowed}"))?, "ab");
    assert_eq!(attempts.0, 3);
    Ok(())
}

#[derive(Debug, thiserror::Error)]
enum AppError {
    #[error(transparent)]
    Lock(#[from] Error),
}

/// This is the usual error of an axum service. It implements neither `Display` nor `std::error::Error`.
struct Rejection(anyhow::Error);

impl Rejection {
    fn is_conflict(&self) -> bool {
        zklock::is_retryable(&*self.0)
    }
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        StatusCode::INTERNAL_SERVER_ERROR.into_response()
    }
}

#[zk_lock(path = "/a/{id}", locks = shop.locks, retry = 2, retry_if = Rejection::is_conflict, transactional)]
#[axum::debug_handler]
async fn handler(
    State(shop): State<FlakyShop>,
    Path(id): Path<u32>,
    Json(note): Json<String>,
    #[tx] _tx: &mut SqliteConnection,
) -> Result<String, Rejection> {
    shop.work()?;
    Ok(note)
}

#[derive(Debug)]
enum Answer {
    Done,
    Failed(Error),
}

impl Answer {
    fn is_conflict(&self) -> bool {
        matches!(self, Self::Failed(error) if error.is_retryable())
    }
}

impl Commits for Answer {
    fn commits(&self) -> bool {
        matches!(self, Self::Done)
    }
}

#[zk_lock(path = "/a", retry = 2, retry_if = Answer::is_conflict, on_error = Answer::Failed, transactional)]
async fn answer(shop: &FlakyShop, #[tx] _tx: &mut SqliteConnection) -> Answer {
    shop.work().map_or_else(Answer::Failed, |()| Answer::Done)
}

#[tokio::test]
async fn the_usual_error_types_are_judged() -> Outcome {
    let shop = FlakyShop::open().await?;
    macro_rules! succeeds {
        ($($error:ty),*) => {$({
            #[zk_lock(path = "/a", locks = shop.locks, retry = 2, transactional)]
            async fn pay(shop: &FlakyShop, #[tx] _tx: &mut SqliteConnection) -> Result<(), $error> {
                Ok(shop.work()?)
            }
            pay(&shop).await.unwrap();
        })*};
    }
    succeeds!(AppError, anyhow::Error, Box<dyn std::error::Error>, Failure, Box<Error>);
    assert!(shop.locks.scope(answer(&shop)).await.commits());
    drop(Router::<FlakyShop>::new().route("/a/{id}", post(handler)));
    assert!(handler(State(shop.clone()), Path(1), Json("a".into())).await.is_ok_and(|note| note == "a"));
    assert_eq!(shop.runs(), 21);
    Ok(())
}

fn never(_: &Error) -> bool {
    false
}

impl FlakyShop {
    #[zk_lock(path = "/a", locks = self.locks, retry = 2, retry_if = never, transactional)]
    async fn give_up(&self, #[tx] _tx: &mut SqliteConnection) -> Result<(), Error> {
        self.work()
    }

    /// Each body takes `time` on the test's clock, after `waiters` other calls have queued up behind it.
    #[zk_lock(path = "/a/{id}", locks = self.locks, wait = "3h", timeout = "5h", retry = 2, transactional)]
    async fn take(
        &self,
        id: &str,
        time: Duration,
        waiters: usize,
        #[tx] _tx: &mut SqliteConnection,
    ) -> Result<(), Error> {
        let result = self.work();
        queued(&self.locks, "/a/1", 1 + waiters).await.unwrap();
        self.clock.advance(time);
        result
    }
}

#[tokio::test]
async fn a_predicate_replaces_the_default() -> Outcome {
    let shop = FlakyShop::open().await?;
    assert_eq!((shop.give_up().await.unwrap_err().kind(), shop.runs()), ("fenced", 1));
    Ok(())
}

#[tokio::test]
async fn each_attempt_has_its_own_timeout_and_an_overrun_is_final() -> Outcome {
    let shop = FlakyShop::open().await?;
    shop.take("1", 4 * HOUR, 0).await?;
    assert_eq!((shop.take("1", 6 * HOUR, 0).await.unwrap_err().kind(), shop.runs()), ("overrun", 4));
    assert_eq!((shop.take("", HOUR, 0).await.unwrap_err().kind(), shop.runs()), ("invalid path", 4));
    Ok(())
}

#[tokio::test]
async fn g13_the_attempts_share_one_wait_which_counts_only_waiting() -> Outcome {
    let shop = FlakyShop::open().await?;
    let first = shop.locks.mutex("/a/1").acquire().await?;
    let mut call = pin!(shop.take("1", 4 * HOUR, 1));
    let rivals = async {
        queued(&shop.locks, "/a/1", 2).await?;
        shop.clock.advance(2 * HOUR);
        drop(first);
        // This rival gets the lock between the attempts. The second attempt has one hour left.
        let second = shop.locks.mutex("/a/1").acquire().await?;
        queued(&shop.locks, "/a/1", 2).await?;
        Outcome::Ok(second)
    };
    let _second = tokio::select! {
        second = rivals => second?,
        result = &mut call => panic!("the second attempt has not waited: {result:?}"),
    };
    shop.clock.advance(HOUR);
    assert_eq!((soon("the wait to end", call).await.unwrap_err().kind(), shop.runs()), ("busy", 1));
    Ok(())
}

#[zk_lock(path = "/a", locks = shop.locks, retry = 300, transactional)]
async fn keep_failing(shop: FlakyShop, #[tx] _tx: &mut SqliteConnection) -> Result<(), Error> {
    shop.work().and_then(|()| shop.work())
}

#[tokio::test]
async fn the_pauses_follow_a_test_clock_and_a_test_transaction_allows_retries() -> Outcome {
    let mut shop = FlakyShop::open().await?;
    let test = TestTransaction::begin(&shop.pool).await?;
    shop.locks = patient("memory:").test_transaction(&test).test_clock(&shop.clock).await?;

    // Paused time stands still while a blocking task runs, so a slow rollback cannot time out and end the
    // retries. In real time, the pauses would take about three minutes.
    tokio::time::pause();
    let call = tokio::spawn(keep_failing(shop.clone()));
    let clock = shop.clock.clone();
    let advancing = tokio::task::spawn_blocking(move || {
        let start = Instant::now();
        while !call.is_finished() {
            assert!(start.elapsed() < 4 * SOON, "the pauses do not follow the clock");
            clock.advance(Duration::from_millis(1280));
            thread::sleep(Duration::from_millis(1));
        }
        call
    });
    let call = advancing.await?;
    tokio::time::resume();

    assert!(call.await?.is_err() && shop.runs() > 300, "{}", shop.runs());
    Ok(())
}

#[tokio::test]
async fn each_repeat_is_logged_with_its_number_and_cause() -> Outcome {
    if alone() {
        log::start_at(Level::INFO);
        FlakyShop::open().await?.take("1", Duration::ZERO, 0).await?;
        let cause = "newer holder";
        let count = |number| log::count(&["retrying", "/a/1", "::take", cause, number]);
        assert_eq!(["retry=1", "retry=2", "retry=3"].map(count), [1, 1, 0]);
    }
    Ok(())
}
