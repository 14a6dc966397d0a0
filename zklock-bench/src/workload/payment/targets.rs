//! The throughput that zklock aims for on each database.

use super::{
    BY_HAND,
    Load::{self, OnePath, OnePathDelayed, ParallelKnown, ParallelNew, SerialKnown, SerialNew},
    ON_ZOOKEEPER, ONCE, Store, ZKLOCK,
};

/// Requires that `measured` reaches at least the fraction `least` of the throughput of `baseline`.
/// Both are a load and the name of a variant.
pub(super) struct Target {
    pub(super) measured: (Load, &'static str),
    pub(super) baseline: (Load, &'static str),
    pub(super) least: f64,
}

pub(super) fn targets(store: Store) -> Vec<Target> {
    let against = |variant, baseline| {
        move |(load, least)| Target { measured: (load, variant), baseline: (load, baseline), least }
    };
    let mut targets = Vec::new();
    if store == Store::Postgres {
        let in_database = [
            (SerialNew, 0.65),
            (SerialKnown, 0.68),
            (ParallelNew, 0.55),
            (ParallelKnown, 0.6),
            (OnePath, 0.85),
            (OnePathDelayed, 0.42),
        ];
        targets.extend(in_database.map(against(ZKLOCK, BY_HAND)));
        let on_zookeeper = [(SerialKnown, 0.35), (ParallelKnown, 0.45), (OnePath, 0.6)];
        targets.extend(on_zookeeper.map(against(ON_ZOOKEEPER, BY_HAND)));
    } else {
        for (new, known) in [(SerialNew, SerialKnown), (ParallelNew, ParallelKnown)] {
            targets.push(Target { measured: (new, ZKLOCK), baseline: (known, ZKLOCK), least: 0.8 });
        }
    }
    if store == Store::Mariadb {
        targets.push(against(ZKLOCK, BY_HAND)((OnePath, 0.4)));
    }
    // A call with `once` may take 15 % longer than a call without it.
    let with_once = [SerialKnown, ParallelKnown, OnePath].map(|load| (load, 1.0 / 1.15));
    targets.extend(with_once.map(against(ONCE, ZKLOCK)));
    targets
}
