//! Injects faults into an SQL or Redis lock store and the network that leads to it.

use std::time::Duration;

use super::duration::lasts;
use crate::error::Error;
use crate::proxy::Direction;
use crate::torture::history::{Excuse, Reach};
use crate::torture::random::{Deck, Random};
use crate::torture::record::Record;
use crate::torture::store::{Host, SESSION, Tables};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Cut,
    BlackHole,
    Delay,
    Pause,
    Restart,
    Cancel,
}

/// The deck of fault kinds. A kind that is listed more often is injected more often.
const DECK: [Kind; 10] = [
    Kind::Cut,
    Kind::Cut,
    Kind::BlackHole,
    Kind::BlackHole,
    Kind::BlackHole,
    Kind::Delay,
    Kind::Delay,
    Kind::Pause,
    Kind::Restart,
    Kind::Cancel,
];

/// Injects faults until the run's time is up. The choice of faults depends only on the seed.
pub(crate) async fn inject_faults(tables: &Tables, mut random: Random, record: &Record) -> Result<(), Error> {
    let Some(proxy) = &tables.proxy else {
        // SQLite has no server and no network, so only the process faults apply to it.
        tokio::time::sleep(record.remaining()).await;
        return Ok(());
    };
    let mut deck = Deck::new(&DECK);
    loop {
        let (kind, lasts) = (deck.draw(&mut random), lasts(&mut random));
        let direction = [Direction::ToServer, Direction::ToClient, Direction::Both][random.index(3)];
        let delay = Duration::from_millis(random.between(20, 400));
        let pause = Duration::from_millis(random.between(200, 2_500));
        if !record.pause(pause).await {
            return Ok(());
        }
        let _stage = record.start_shared_fault().await;
        let window = record.begin(&format!("{kind:?}Locks {{ {direction:?} }}"), Excuse::None, Reach::LOCKS);
        match (kind, &tables.host) {
            (Kind::Cut, _) => proxy.cut(),
            (Kind::BlackHole, _) => proxy.black_hole(direction),
            (Kind::Delay, _) => proxy.delay(delay, Direction::Both),
            (Kind::Pause, Host::MariaDb(server)) => {
                server.pause()?;
                tokio::time::sleep(lasts).await;
                server.resume()?;
            }
            (Kind::Restart, Host::MariaDb(server)) => server.restart().await?,
            (Kind::Cancel, Host::MariaDb(server)) => {
                server.sql(&tables.direct, &"KILL QUERY USER holder; DO SLEEP(0.002); ".repeat(500)).await?;
            }
            (Kind::Pause, Host::Redis(server)) => {
                // The next restart rolls Redis back to this snapshot. A restart before the first
                // snapshot loses all data.
                server.command("SAVE")?;
                server.command("SCRIPT FLUSH")?;
                server.pause()?;
                tokio::time::sleep(lasts).await;
                server.resume()?;
            }
            (Kind::Restart, Host::Redis(server)) => {
                server.restart().await?;
                // After a restart, zklock grants no lock until the holders that Redis has forgotten
                // have timed out.
                tokio::time::sleep(SESSION).await;
            }
            // Only MariaDB and Redis are paused and restarted here. `holders` restarts
            // PostgreSQL and cancels its statements.
            (_, Host::Postgres | Host::MySql(_) | Host::Sqlite(_)) | (Kind::Cancel, Host::Redis(_)) => {}
        }
        tokio::time::sleep(lasts).await;
        proxy.heal()?;
        // Within one more session timeout, every disconnected client knows whether it has lost its
        // locks.
        record.end(window, SESSION);
    }
}
