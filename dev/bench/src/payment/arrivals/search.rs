//! Searches for the highest rate from which a contestant recovers.
//!
//! Near that rate, one run can recover and the next one fail. The search therefore never excludes a
//! range for good, as a bisection would. It goes up after each recovery and down after each failure.

/// The factor between the first two rates, and the smallest one between any two.
const STEPS: [f64; 2] = [1.5, 1.1];

pub(super) struct Search {
    next_rate: f64,
    step: f64,
    trials: Vec<Trial>,
}

#[derive(Clone, Copy)]
struct Trial {
    rate: f64,
    has_recovered: bool,
}

impl Search {
    pub(super) fn new(first_rate: f64) -> Self {
        Self { next_rate: first_rate, step: STEPS[0], trials: Vec::new() }
    }

    pub(super) fn next_rate(&self) -> f64 {
        self.next_rate
    }

    /// Records the result of a run at the [`next_rate`](Self::next_rate).
    pub(super) fn record(&mut self, has_recovered: bool) {
        if self.trials.last().is_some_and(|last| last.has_recovered != has_recovered) {
            self.step = self.step.sqrt().max(STEPS[1]);
        }
        self.trials.push(Trial { rate: self.next_rate, has_recovered });
        self.next_rate *= if has_recovered { self.step } else { 1.0 / self.step };
    }

    /// Returns the rate of the recovered run that, taken as the limit, contradicts the fewest runs.
    /// Among equally good ones, it is the lowest.
    pub(super) fn highest_rate(&self) -> Option<f64> {
        let contradictions = |limit: f64| {
            self.trials.iter().filter(|trial| trial.has_recovered != (trial.rate <= limit)).count()
        };

        let mut rates: Vec<_> =
            self.trials.iter().filter(|trial| trial.has_recovered).map(|trial| trial.rate).collect();
        rates.sort_by(f64::total_cmp);
        rates.into_iter().min_by_key(|&rate| contradictions(rate))
    }

    /// Returns whether any run has failed to recover. Otherwise the limit lies above all tried rates.
    pub(super) fn has_found_limit(&self) -> bool {
        self.trials.iter().any(|trial| !trial.has_recovered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_unlucky_run_does_not_hide_the_limit() {
        let mut search = Search::new(100.0);
        search.record(false);
        for _ in 0..12 {
            search.record(search.next_rate() <= 200.0);
        }

        let rate = search.highest_rate().unwrap();
        assert!((180.0..=200.0).contains(&rate), "{rate}");
    }
}
