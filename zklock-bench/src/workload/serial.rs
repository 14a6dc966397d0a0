use crate::{
    bench::Bench,
    contestant::Contestant::{
        self, Bare, ClientLock, CuratorEach, Etcd, Kazoo, PostgresAdvisory, Raw, Redis, Zklock, ZklockUnfair,
    },
    protocol::{Cycles, Order, Shape},
    results::{Metric, Topic},
};

const CONTESTANTS: [Contestant; 10] =
    [Raw, Bare, Zklock, ZklockUnfair, ClientLock, CuratorEach, Kazoo, Redis, Etcd, PostgresAdvisory];

/// The duration of one turn of the idle measurement, which fits some ten cycles with their pauses.
const TURN_MILLIS: u64 = 40;

pub(super) async fn run(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let case = bench.case(Topic::Serial, 1);
    bench
        .rounds(case, &CONTESTANTS, async |bench, contestant| {
            bench.cycles(contestant, 1, Shape::Own, 1).await
        })
        .await?;
    // The idle measurement gets half as much time as the throughput measurement.
    let time = bench.time() * u32::try_from(bench.round_count())? / 2;
    let turns = usize::try_from(time.as_millis().div_ceil(TURN_MILLIS.into()))?;
    bench
        .short_rounds(turns, case, &CONTESTANTS, async |bench, contestant| {
            let order = Order::Cycles { shape: Shape::Idle, tasks: 1, millis: TURN_MILLIS };
            // Unlike `Bench::cycles`, do not query the server's request counter, so that the server
            // stays idle.
            let idle: Cycles = bench.team(contestant, 1).await?.ask_first(order).await?;
            Ok(vec![(Metric::IdleP50, idle.acquire_p50 as f64 / 1e3)])
        })
        .await
}
