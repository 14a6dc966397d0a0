//! Deadlocks across processes, for which separate `Locks` with one identity stand in.
//!
//! Unless a test sets a limit, its calls wait without one. A deadlock that zklock misses therefore fails the test at its deadline.

/// Does the same as `on_every_store!` for the stores that processes share.
macro_rules! on_shared_stores {
    ($($case:ident)+) => {
        zklock_fixtures::on_every_store! { @store sqlite $($case)+ }
        zklock_fixtures::on_every_store! { @store mariadb $($case)+ }
        zklock_fixtures::on_every_store! { @store postgres $($case)+ }
        zklock_fixtures::on_every_store! { @store redis $($case)+ }
        zklock_fixtures::on_every_store! { @store zookeeper $($case)+ }
    };
}

mod costs;
mod cycles;
mod notes;

use zklock::{Error, Guard, Lock, Locks, LocksBuilder};
use zklock_fixtures::{Outcome, SOON, World, patient};

/// Connects `N` processes whose calls have no time limits.
async fn processes<const N: usize>(world: &World) -> Outcome<[Locks; N]> {
    let mut all = Vec::new();
    for _ in 0..N {
        all.push(at(&world.url()).await?);
    }
    Ok(all.try_into().unwrap())
}

fn at(url: &str) -> LocksBuilder {
    patient(url).connect_timeout(SOON).session_timeout(SOON)
}

/// Acquires `inner` under the lock of `outer`, and then releases both.
async fn lock_inside(outer: Guard, inner: Lock) -> Result<(), Error> {
    outer.run(inner.acquire()).await?.map(drop)
}
