/// A deterministic random number generator (`SplitMix64`).
#[derive(Debug, Clone)]
pub(crate) struct Random(u64);

impl Random {
    /// Creates a generator from `seed`. Each distinct `part` gives an independent sequence.
    pub(super) fn new(seed: u64, part: &[u64]) -> Self {
        let mut random = Self(seed);
        for number in part {
            random.0 = random.next() ^ number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        }
        random
    }

    /// Returns an independent generator for another task.
    pub(super) fn split(&mut self) -> Self {
        Self(self.next())
    }

    /// Returns a number in `low..high`.
    pub(super) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.next() % (high - low)
    }

    /// Returns a number in `0..count`.
    pub(super) fn index(&mut self, count: usize) -> usize {
        // The remainder is below `count`, so it always fits in a `usize`.
        usize::try_from(self.next() % count as u64).unwrap_or_default()
    }

    pub(super) fn percent(&mut self, percent: u64) -> bool {
        self.between(0, 100) < percent
    }

    /// Returns a copy of `all` in random order.
    pub(super) fn shuffled<T: Clone>(&mut self, all: &[T]) -> Vec<T> {
        let mut all = all.to_vec();
        for end in (1..all.len()).rev() {
            all.swap(end, self.index(end + 1));
        }
        all
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}

/// A shuffled deck that is dealt completely before it is reshuffled. Unlike independent random
/// draws, it makes sure that a short run includes every item.
#[derive(Debug)]
pub(crate) struct Deck<T: 'static> {
    all: &'static [T],
    left: Vec<T>,
}

impl<T: Clone> Deck<T> {
    pub(super) fn new(all: &'static [T]) -> Self {
        Self { all, left: Vec::new() }
    }

    /// Draws the next item, and reshuffles first if the deck is used up.
    ///
    /// # Panics
    ///
    /// Panics if the deck was created empty.
    pub(super) fn draw(&mut self, random: &mut Random) -> T {
        if self.left.is_empty() {
            self.left = random.shuffled(self.all);
        }
        self.left.pop().expect("the deck is not empty")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deck_gives_all_before_any_comes_again() {
        let (mut deck, mut random) = (Deck::new(&[1, 2, 3, 3]), Random::new(5, &[]));
        for _ in 0..10 {
            let mut drawn = [(); 4].map(|()| deck.draw(&mut random));
            drawn.sort_unstable();
            assert_eq!(drawn, [1, 2, 3, 3]);
        }
    }
}
