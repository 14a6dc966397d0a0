//! Decides when the calls of a run arrive, and which accounts they pay to.

use std::{ops::Range, time::Duration};

use clap::ValueEnum;

use crate::payment::workload::{ACCOUNTS, Payment, Style, choose};

/// The part of a run in which a slow call holds account 0, which is the busiest one.
pub(super) const STALL: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(2);

/// The number of seconds in which calls arrive. The last one begins 3 s after the stall.
pub(super) const SECONDS: u64 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Traffic {
    /// 1,000 accounts, of which the nth gets 1/n of the calls of the first. A body takes 2 ms.
    Skewed,
    /// One account, and a body of 2 ms.
    OneKey,
    /// Ten equally busy accounts, which all stall. A body takes 10 ms.
    TenKeys,
}

/// One call of a run.
pub(super) struct Arrival {
    /// The time since the start of the run.
    pub(super) at: Duration,
    pub(super) instance: u32,
    pub(super) payment: Payment,
}

impl Traffic {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Skewed => "skewed keys",
            Self::OneKey => "one key",
            Self::TenKeys => "ten keys",
        }
    }

    /// Returns the calls per second at which the processor time is compared, and the search starts.
    pub(super) fn usual_rate(self) -> f64 {
        match self {
            Self::Skewed => 300.0,
            Self::OneKey => 90.0,
            Self::TenKeys => 220.0,
        }
    }

    /// Returns the calls of one run in their order. Their intervals are those of independent clients,
    /// and depend only on `rate` and `round`, so that all contestants get the same calls.
    pub(super) fn arrivals(self, rate: f64, round: u32, instances: u32, style: Style) -> Vec<Arrival> {
        let (weights, pause, stalled_accounts): (Vec<f64>, _, _) = match self {
            Self::Skewed => ((1..=ACCOUNTS).map(|rank| 1.0 / f64::from(rank)).collect(), 2, 1),
            Self::OneKey => (vec![1.0], 2, 1),
            Self::TenKeys => (vec![1.0; 10], 10, 10),
        };
        let payment = |account, pause| Payment { pause, ..Payment::to(account, style) };

        let mut arrivals = Vec::new();
        for account in 0..stalled_accounts {
            let payment = payment(account, STALL.end.saturating_sub(STALL.start));
            arrivals.push(Arrival { at: STALL.start, instance: account % instances, payment });
        }

        let mut at = Duration::ZERO;
        for count in 0.. {
            at += Duration::from_secs_f64(-fraction((round, count, 0)).ln() / rate);
            if at.as_secs() >= SECONDS {
                break;
            }

            let account = choose_by_weight(&weights, fraction((round, count, 1)));
            let payment = payment(account, Duration::from_millis(pause));
            arrivals.push(Arrival { at, instance: choose(instances, (round, count, 2)), payment });
        }

        arrivals.sort_by_key(|arrival| arrival.at);
        arrivals
    }
}

/// Returns a number between 0 and 1, both excluded, that depends only on `seed`.
fn fraction(seed: (u32, u32, u8)) -> f64 {
    const STEPS: u32 = 1 << 30;
    (f64::from(choose(STEPS, seed)) + 0.5) / f64::from(STEPS)
}

/// Returns the index at which the running sum of `weights` reaches this `fraction` of their total.
fn choose_by_weight(weights: &[f64], fraction: f64) -> u32 {
    let mut remaining = fraction * weights.iter().sum::<f64>();
    let mut index = 0;
    for weight in &weights[..weights.len() - 1] {
        remaining -= weight;
        if remaining <= 0.0 {
            break;
        }
        index += 1;
    }
    index
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skewed_traffic_has_its_rate_and_sends_an_eighth_to_the_busiest_account() {
        let arrivals = Traffic::Skewed.arrivals(1000.0, 0, 10, Style::Plain);
        let busiest = arrivals.iter().filter(|arrival| arrival.payment.account == 0).count();

        assert!((5700..6300).contains(&arrivals.len()), "{} calls", arrivals.len());
        assert!((700..900).contains(&busiest), "{busiest} calls for the busiest account");
    }
}
