//! What is done to a database that has the locks, and to the way there.

use std::time::Duration;

use super::faults::lasts;
use super::history::{Excuse, Reach};
use super::holder::SESSION;
use super::random::{Deck, Random};
use super::record::Record;
use super::store::{Home, Tables};
use crate::error::Error;
use crate::proxy::Direction;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Cut,
    BlackHole,
    Delay,
    Pause,
    Restart,
}

/// The kinds of faults, each as often as it is wanted.
const DECK: [Kind; 9] = [
    Kind::Cut,
    Kind::Cut,
    Kind::BlackHole,
    Kind::BlackHole,
    Kind::BlackHole,
    Kind::Delay,
    Kind::Delay,
    Kind::Pause,
    Kind::Restart,
];

/// Makes faults for so long, from choices that depend on the seed alone.
pub(super) async fn keep_failing(tables: &Tables, mut random: Random, record: &Record) -> Result<(), Error> {
    let Some(proxy) = &tables.proxy else {
        // A file has no faults but those of the processes that use it.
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
        let _stage = record.among_others().await;
        let window = record.begin(&format!("{kind:?}Locks {{ {direction:?} }}"), Excuse::None, Reach::LOCKS);
        match (kind, &tables.home) {
            (Kind::Cut, _) => proxy.cut(),
            (Kind::BlackHole, _) => proxy.black_hole(direction),
            (Kind::Delay, _) => proxy.delay(delay, Direction::Both),
            (Kind::Pause, Home::MariaDb(server)) => {
                server.pause()?;
                tokio::time::sleep(lasts).await;
                server.resume()?;
            }
            (Kind::Restart, Home::MariaDb(server)) => server.restart().await?,
            (Kind::Pause, Home::Redis(server)) => {
                // The next restart goes back to this state; one before it loses everything.
                server.command("SAVE")?;
                server.command("SCRIPT FLUSH")?;
                server.pause()?;
                tokio::time::sleep(lasts).await;
                server.resume()?;
            }
            (Kind::Restart, Home::Redis(server)) => {
                server.restart().await?;
                // It grants nothing until the holders that it has forgotten have given up.
                tokio::time::sleep(SESSION).await;
            }
            // The server of the counters has faults of its own.
            (_, Home::Postgres | Home::MySql { .. } | Home::Sqlite { .. }) => {}
        }
        tokio::time::sleep(lasts).await;
        proxy.heal()?;
        // Whoever could not be heard knows by then whether he has lost his locks.
        record.end(window, SESSION);
    }
}
