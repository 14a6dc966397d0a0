//! Which calls get `Deadlock`.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::{sync::Barrier, time::sleep};
use zklock::{
    Error, LockPath, Locks,
    sqlx::{self, MySql, PgPool, Postgres, mysql::MySqlPoolOptions},
};
use zklock_fixtures::{Outcome, SOON, World, queued, soon};

use super::{at, lock_inside, processes};

/// Checks that exactly one call has failed, and that its error names the whole cycle. The call with the index `i` has
/// held `paths[i]`, and has waited for the next path.
fn expect_one_victim(results: &[Result<(), Error>], paths: &[&str]) {
    let failures: Vec<_> = results.iter().enumerate().filter(|(_, result)| result.is_err()).collect();
    let [(victim, Err(error @ Error::Deadlock { path, cycle, .. }))] = failures[..] else {
        panic!("{results:?}");
    };

    let mut expected = paths.to_vec();
    expected.rotate_left(victim + 1);
    assert_eq!(cycle.iter().map(LockPath::as_str).collect::<Vec<_>>(), expected);
    assert_eq!(*path, cycle[0]);
    assert!(error.is_retryable() && error.to_string().contains("one list"), "{error}");
}

/// Lets one process for each of `paths` hold that path, and then wait for the next one at the same time as the others.
async fn cycle_of_plain_locks<const N: usize>(world: &World, paths: [&str; N]) -> Outcome {
    let processes = processes::<N>(world).await?;
    for _ in 0..world.rounds(3, 20) {
        let mut calls = Vec::new();
        for (index, locks) in processes.iter().enumerate() {
            let outer = locks.mutex(paths[index]).acquire().await?;
            calls.push(lock_inside(outer, locks.mutex(paths[(index + 1) % N])));
        }
        expect_one_victim(&soon("the end of the deadlock", join_all(calls)).await, &paths);
    }
    Ok(())
}

async fn g10_a_cycle_of_two_processes_has_one_victim(world: World) -> Outcome {
    cycle_of_plain_locks(&world, ["/a", "/b"]).await
}

async fn g10_a_cycle_of_three_processes_has_one_victim(world: World) -> Outcome {
    cycle_of_plain_locks(&world, ["/a", "/shop/Müller & Söhne", "/b"]).await
}

async fn g10_a_cycle_of_the_longest_paths_has_one_victim(world: World) -> Outcome {
    let start = "x".repeat(478);
    cycle_of_plain_locks(&world, [&format!("/{start}a"), &format!("/{start}b")]).await
}

/// The list has more locks than one round of notes covers, and the cycle passes through the oldest of them.
async fn g10_a_cycle_with_a_long_list_has_one_victim(world: World) -> Outcome {
    let [one, other] = processes(&world).await?;
    let holder = one.mutex("/99").acquire().await?;
    let list = tokio::spawn(other.all((60..100).map(|number| format!("/{number}"))).acquire());
    queued(&one, "/99", 2).await?;

    let single = soon("the end of the deadlock", lock_inside(holder, one.mutex("/60")));
    let list = async { soon("the end of the list", list).await.unwrap().map(drop) };
    let results: [_; 2] = tokio::join!(single, list).into();
    expect_one_victim(&results, &["/99", "/60"]);
    Ok(())
}

/// Lets one transaction for each of `$paths` join a call on that path, and then a call on the next path. The call that
/// begins the transaction locks the first of these paths with `$outer_prefix` in front.
macro_rules! cycle_of_transactions {
    ($database:ty, $pool:expr, $url:expr, $outer_prefix:expr, $paths:expr) => {{
        let paths: &[&str] = $paths;
        let barrier = Barrier::new(paths.len());
        let transfer = async |locks: &Locks, index: usize| {
            let outer = locks.mutex(format!("{}{}", $outer_prefix, paths[index]));
            let body = async |tx: &mut <$database as sqlx::Database>::Connection| {
                let first = locks.mutex(paths[index]);
                Box::pin(first.transaction_on::<$database, _, Error>(&mut *tx, async |_| Ok(()))).await?;
                barrier.wait().await;
                let second = locks.mutex(paths[(index + 1) % paths.len()]);
                Box::pin(second.transaction_on::<$database, _, Error>(tx, async |_| Ok(()))).await
            };
            Box::pin(outer.transaction_on::<$database, _, Error>(&$pool, body)).await
        };

        let processes = try_join_all(paths.iter().map(|_| at($url).pool($pool.clone()).connect())).await?;
        let calls = processes.iter().enumerate().map(|(index, locks)| transfer(locks, index));
        expect_one_victim(&soon("the end of the deadlock", join_all(calls)).await, paths);
    }};
}

/// The transactions run in the store's database if they can. SQLite has only one transaction at a time.
async fn g10_a_cycle_of_joined_calls_has_one_victim(world: World) -> Outcome {
    let url = &world.url();
    // Without a prefix, the cycle passes through the outer locks, which can be transaction locks.
    let cycles: [(&str, &[&str]); 3] =
        [("/transfers", &["/a", "/b"]), ("/transfers", &["/a", "/b", "/c"]), ("", &["/x", "/y"])];

    if url.starts_with("mysql") || url.starts_with("mariadb") {
        let options = MySqlPoolOptions::new().after_connect(|connection, _| {
            let level = sqlx::raw_sql("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED");
            Box::pin(async { level.execute(connection).await.map(drop) })
        });
        let pool = options.acquire_timeout(SOON).connect(url).await?;
        for (outer_prefix, paths) in cycles {
            cycle_of_transactions!(MySql, pool, url, outer_prefix, paths);
        }
    } else {
        let database = if url.starts_with("postgres") { url.clone() } else { World::postgres().await?.url() };
        let pool = PgPool::connect(&database).await?;
        for (outer_prefix, paths) in cycles {
            cycle_of_transactions!(Postgres, pool, url, outer_prefix, paths);
        }
    }
    Ok(())
}

async fn g10_calls_with_one_lock_order_never_get_deadlock(world: World) -> Outcome {
    let processes = processes::<3>(&world).await?;
    let rounds = world.rounds(3, 30);

    let task = async |locks: &Locks, number: usize| {
        for round in 0..rounds {
            let first = (number + round) % 3;
            let second = first + 1 + number % (3 - first);
            let outer = locks.mutex(format!("/{first}")).acquire().await?;
            let inner = outer.run(locks.mutex(format!("/{second}")).acquire()).await??;
            // The work lasts long enough for the waiters to leave notes.
            inner.run(sleep(Duration::from_millis(150))).await?;
        }
        Ok::<_, Error>(())
    };

    let tasks = processes.iter().cycle().take(6).enumerate().map(|(number, locks)| task(locks, number));
    try_join_all(tasks).await?;
    Ok(())
}

on_shared_stores! {
    g10_a_cycle_of_two_processes_has_one_victim
    g10_a_cycle_of_three_processes_has_one_victim
    g10_a_cycle_of_the_longest_paths_has_one_victim
    g10_a_cycle_with_a_long_list_has_one_victim
    g10_a_cycle_of_joined_calls_has_one_victim
    g10_calls_with_one_lock_order_never_get_deadlock
}
