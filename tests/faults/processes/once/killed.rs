use std::{
    collections::HashMap,
    env,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::task::JoinSet;
use zklock::{
    Locks,
    sqlx::{self, AssertSqlSafe},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Problem, Random,
    child::{Child, say},
    process::DATABASE,
};
use zklock_testkit::{Signal, ZooKeeper};

use super::{Connection, Database, INTEGER, payments::open, pool};
use crate::once::{FENCED, KEYS, LOCKS};

/// The deadline for a child's reply. It only catches hangs, so it is long enough for any machine.
const WATCHDOG: Duration = Duration::from_mins(5);

/// Returns the number of processes and of keys. Set `ZKLOCK_ONCE=10x2000` for a larger run.
fn size() -> Outcome<(usize, usize)> {
    let Ok(size) = env::var("ZKLOCK_ONCE") else { return Ok((3, 20)) };
    let (processes, keys) = size.split_once('x').ok_or("ZKLOCK_ONCE is as 10x2000")?;
    Ok((processes.parse()?, keys.parse()?))
}

#[tokio::test(flavor = "multi_thread")]
async fn g14_killed_processes_without_a_common_lock_have_one_effect_for_each_key() -> Outcome {
    for is_fenced in [true, false] {
        kill(Some("memory:"), is_fenced).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g14_killed_processes_with_locks_on_zookeeper_have_one_effect_for_each_key() -> Outcome {
    let chroot = ZooKeeper::shared().await?.chroot("once").await?;
    for is_fenced in [true, false] {
        kill(Some(&chroot.url()), is_fenced).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g14_killed_processes_with_locks_in_the_database_have_one_effect_for_each_key() -> Outcome {
    kill(None, true).await?;
    kill(None, false).await
}

/// Starts several processes that each request every key once, and as many others that are killed
/// midway. `locks` is the address of the lock store, or `None` to store the locks in the database
/// of the transactions.
async fn kill(locks: Option<&str>, is_fenced: bool) -> Outcome {
    let (processes, keys) = size()?;
    let processes = processes.max(3);
    let shop = open().await?;
    shop.run("CREATE TABLE effects (name VARCHAR(100) NOT NULL, number BIGINT NOT NULL)").await?;
    let (number, fenced) = (keys.to_string(), is_fenced.to_string());
    let locks = locks.unwrap_or(&shop.url);
    let settings = [(LOCKS, locks), (DATABASE, &shop.url), (KEYS, &number), (FENCED, &fenced)];
    let start = || Child::start(super::ROLE, &settings);
    let survivors = (0..processes).map(|_| start()).collect::<Outcome<Vec<_>>>()?;
    let mut random = Random::new();
    let victims =
        (0..processes).map(|_| Ok((start()?, random.below(keys as u64 / 2)))).collect::<Outcome<Vec<_>>>()?;
    let replies = tokio::task::spawn_blocking(move || {
        let mut replies = Vec::new();
        for (victim, answers) in victims {
            for _ in 0..answers {
                replies.push(victim.says_within(WATCHDOG, "answer")?);
            }
            victim.signal(Signal::Kill)?;
        }
        for survivor in survivors {
            for _ in 0..keys {
                replies.push(survivor.says_within(WATCHDOG, "answer")?);
            }
            survivor.ends()?;
        }
        Outcome::Ok(replies)
    })
    .await??;

    let effects = format!("SELECT name, CAST(number AS {INTEGER}) FROM effects");
    let effects = sqlx::raw_sql(AssertSqlSafe(effects)).fetch_all(&shop.pool).await?;
    let effects: Vec<(String, i64)> =
        effects.iter().map(sqlx::FromRow::from_row).collect::<Result<_, _>>()?;
    assert_eq!(effects.len(), keys, "one effect for each key");
    let effects: HashMap<_, _> = effects.into_iter().collect();
    assert_eq!(effects.len(), keys, "one effect for each key");
    let mut asked: HashMap<&str, usize> = HashMap::new();
    for answer in &replies {
        let (key, number) = answer.split_once(' ').ok_or("a key and a number")?;
        assert_eq!(effects.get(key), Some(&number.parse()?), "{key}: not the first answer");
        *asked.entry(key).or_default() += 1;
    }
    assert!(asked.len() == keys && asked.values().all(|&times| times >= processes));
    Ok(())
}

struct Payer {
    locks: Locks,
    /// The source of payment numbers. It starts at a random value, so that processes do not
    /// collide.
    next: AtomicU64,
}

impl Payer {
    #[zk_lock(
        path = "/accounts/{account}",
        once(name = "pay", key = "{key}", skip(account)),
        timeout = "60s",
        locks = self.locks,
        transactional
    )]
    async fn pay(&self, account: usize, key: &str, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
        self.write(key, tx).await
    }

    #[zk_lock(
        path = "/accounts/{account}",
        once(name = "pay", key = "{key}", skip(account)),
        timeout = "60s",
        locks = self.locks,
        transactional(unfenced)
    )]
    async fn pay_unfenced(
        &self,
        account: usize,
        key: &str,
        #[tx] tx: &mut Connection,
    ) -> Result<i64, Problem> {
        self.write(key, tx).await
    }

    /// Inserts and returns a number that no other call uses.
    async fn write(&self, key: &str, tx: &mut Connection) -> Result<i64, Problem> {
        let number = (self.next.fetch_add(2, Ordering::Relaxed) >> 1).cast_signed();
        let text = format!("INSERT INTO effects (name, number) VALUES ('{key}', {number})");
        sqlx::query(AssertSqlSafe(text)).execute(&mut *tx).await?;
        Ok(number)
    }
}

/// Runs in a child process. It requests every key in random order, and retries each request until
/// it gets a result.
pub(crate) async fn child() -> Outcome {
    let keys: usize = env::var(KEYS)?.parse()?;
    let is_fenced: bool = env::var(FENCED)?.parse()?;
    let pool: sqlx::Pool<Database> = pool(&env::var(DATABASE)?, 4).await?;
    let url = env::var(LOCKS)?;
    let locks =
        if url == env::var(DATABASE)? { Locks::database(pool) } else { Locks::builder(&url).pool(pool) };
    let locks = locks.session_timeout(Duration::from_secs(3)).default_wait(None);
    let mut random = Random::new();
    let payer = Arc::new(Payer { locks: locks.connect().await?, next: random.below(u64::MAX).into() });
    let mut order: Vec<usize> = (0..keys).collect();
    for index in (1..keys).rev() {
        order.swap(index, usize::try_from(random.below(index as u64 + 1))?);
    }
    let mut tasks = JoinSet::new();
    for share in order.chunks(keys.div_ceil(4)) {
        let (payer, share) = (payer.clone(), share.to_vec());
        tasks.spawn(async move {
            for key in share {
                let name = format!("key-{key}");
                let answer = loop {
                    let answer = if is_fenced {
                        payer.pay(key % 7, &name).await
                    } else {
                        payer.pay_unfenced(key % 7, &name).await
                    };
                    match answer {
                        Err(Problem::Lock(error)) if error.is_retryable() => {}
                        // A call with `once` is safe to retry even if its outcome is unknown.
                        Err(Problem::Lock(
                            zklock::Error::Lost { .. } | zklock::Error::CommitUnknown { .. },
                        )) => {}
                        answer => break answer?,
                    }
                };
                say(&format!("answer {name} {answer}"));
            }
            Outcome::Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    payer.locks.close().await;
    Ok(())
}
