use std::time::{Duration, Instant};

use crate::{
    bench::Bench,
    contestant::Contestant::{self, Raw, Zklock, ZklockUnfair},
    protocol::Shape,
};

const CONTESTANTS: [Contestant; 3] = [Raw, Zklock, ZklockUnfair];
const SHAPES: [Shape; 2] = [Shape::Own, Shape::Shared];
const TASKS: usize = 64;
/// The duration of one warm-up run of one contestant.
const RUN: Duration = Duration::from_secs(1);

/// The servers count as warm once their JIT compilers use less than this fraction of one CPU.
const QUIET: f64 = 0.04;

/// The approximate time limit for the warm-up, in seconds.
pub(crate) const MAX_SECONDS: u64 = 90;
/// The time limit for the warm-up of a shortened setup, in seconds.
pub(crate) const MAX_SECONDS_IF_BRIEF: u64 = 30;

/// Puts load on the servers until their JVMs have almost stopped compiling, and returns the seconds
/// that this took.
///
/// Until then, the servers are slow and their JIT compilers take CPU time from the contestants. If
/// the compilers cannot be observed, the warm-up runs until its time limit.
pub(crate) async fn run(bench: &mut Bench<'_>) -> anyhow::Result<u64> {
    let most = Duration::from_secs(if bench.is_brief() { MAX_SECONDS_IF_BRIEF } else { MAX_SECONDS });
    let begun = Instant::now();
    loop {
        let (turn, before) = (Instant::now(), bench.servers.compilers());
        for contestant in CONTESTANTS {
            for shape in SHAPES {
                bench.cycles_for(RUN, contestant, 1, shape, TASKS).await?;
            }
        }
        let compiling = bench.servers.compilers().since(&before);
        let is_quiet = compiling.is_some_and(|time| time < turn.elapsed().mul_f64(QUIET));
        if is_quiet || begun.elapsed() >= most {
            return Ok(begun.elapsed().as_secs());
        }
    }
}
