//! The torture run for a database that stays up, but is slow or interrupts statements (`--unwell`).
//!
//! The run consists of rounds. Each `round` creates a `database` and connects three instances of a
//! `service`. Their tasks make random `calls` of every form in `plan`, while one of the `faults`
//! lasts. The calls write what they see to a `journal`, which `checks` compares with the stored rows
//! (G1, G12 and G14). After the fault, every call must end, nothing may stay locked or changed on a
//! connection, and every form must work again (G5, G8 and G13). Any `panics` are violations too.
//!
//! No fault kills a process, so all services share this one. Any call may fail during a fault, and
//! deadlines count the server's replies instead of seconds. A slow machine is therefore no violation.

mod calls;
mod checks;
mod database;
mod faults;
mod journal;
mod panics;
mod plan;
mod round;
mod service;
mod sql;

use std::process::ExitCode;
use std::time::Duration;

use self::database::Server;
use self::panics::Panics;
use self::round::Round;
use super::args::{Fault, UnwellArgs};
use super::random::Random;
use crate::error::Error;
use crate::zookeeper::ZooKeeper;

/// The longest time for which one fault lasts.
const LONGEST_ROUND: Duration = Duration::from_secs(15);

/// The round trips of the slow link. Each pass through the faults takes the next one.
const ROUND_TRIPS: [Duration; 3] =
    [Duration::from_millis(70), Duration::from_millis(160), Duration::from_millis(300)];

/// Runs each fault with the locks in the database and on ZooKeeper, and prints the results.
pub(super) async fn run(args: UnwellArgs) -> Result<ExitCode, Error> {
    let UnwellArgs { time, seed, database, fault } = args;
    println!("seed {seed}, for {time:?} on {database:?}");
    let panics = Panics::record();
    let (server, zookeeper) = tokio::try_join!(Server::start(database), ZooKeeper::start())?;

    let faults = fault.map_or(Fault::ALL.to_vec(), |fault| vec![fault]);
    let rounds: Vec<_> = faults.into_iter().flat_map(|fault| [(fault, false), (fault, true)]).collect();
    let total_per_round = time / u32::try_from(rounds.len()).unwrap_or(u32::MAX);
    let passes = total_per_round.as_millis().div_ceil(LONGEST_ROUND.as_millis());
    let passes = u32::try_from(passes).unwrap_or(u32::MAX);

    let mut random = Random::new(seed, &[]);
    let mut violations = 0;
    for (_, round_trip) in (0..passes).zip(ROUND_TRIPS.into_iter().cycle()) {
        for &(fault, is_on_zookeeper) in &rounds {
            let chroot = if is_on_zookeeper { Some(zookeeper.chroot("torture").await?) } else { None };
            let store = chroot.as_ref().map(crate::Chroot::url);
            let round = Round::start(&server, store.as_deref(), fault, round_trip).await?;
            let mut journal = round.run(total_per_round / passes, &mut random).await?;
            panics.report(&mut journal);

            let place = if is_on_zookeeper { "on ZooKeeper" } else { "in the database" };
            println!("{fault:?}, locks {place}: {journal}");
            violations += journal.violations.len();
        }
    }

    println!("seed {seed}, violations: {violations}");
    Ok(if violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
