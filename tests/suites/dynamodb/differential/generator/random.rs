//! Random choices that depend only on the seed.

use std::cell::RefCell;
use std::ops::RangeInclusive;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

/// The methods take `&self`, so that calls can be nested.
pub struct Random(RefCell<StdRng>);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(RefCell::new(StdRng::seed_from_u64(seed)))
    }

    pub fn range(&self, range: RangeInclusive<usize>) -> usize {
        self.0.borrow_mut().random_range(range)
    }

    pub fn percent(&self, percent: usize) -> bool {
        self.range(1..=100) <= percent
    }

    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.range(0..=choices.len() - 1)].clone()
    }

    pub fn try_pick<T: Clone>(&self, choices: &[T]) -> Option<T> {
        (!choices.is_empty()).then(|| self.pick(choices))
    }

    /// One of the words, which are separated by spaces.
    pub fn word(&self, words: &'static str) -> &'static str {
        self.pick(&words.split(' ').collect::<Vec<_>>())
    }

    /// Some of the choices, in random order. None is taken twice.
    pub fn sample<T: Clone>(&self, choices: &[T], count: RangeInclusive<usize>) -> Vec<T> {
        let mut sample = choices.to_vec();
        sample.shuffle(&mut *self.0.borrow_mut());
        sample.truncate(self.range(count));
        sample
    }

    pub fn repeat<T>(&self, count: RangeInclusive<usize>, make: impl Fn() -> T) -> Vec<T> {
        (0..self.range(count)).map(|_| make()).collect()
    }
}
