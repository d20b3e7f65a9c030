//! Searches for a valid order of the calls on a key. It uses the algorithm of Wing and Gong, with Lowe's cache.
//!
//! A state of the search consists of the calls that have taken effect, and the value of the key. From each state, the
//! search tries each call that can come next. A call must wait for all calls that ended before it began. The rest of
//! the search depends only on the state, so each state is visited only once.
//!
//! To keep states small, the calls are sorted by start time. A state stores the length of the prefix that has taken
//! effect. It also lists the few later calls that have taken effect. Calls without an end time may never take effect,
//! so they would block the prefix. They are stored separately.
//!
//! If a get returns the current value, the search applies the get at once and tries no alternatives. This is safe
//! because a get does not change the value, so it cannot rule out any other call.

use std::collections::HashSet;

use super::prepare::Interval;
use super::{RegisterAction, Value};
use crate::ElapsedNanos;

/// Number of states after which the search is aborted. This many states take a few hundred megabytes.
const MAX_STATES: usize = 2_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SearchResult {
    Linearizable,
    Impossible,
    BudgetExceeded,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct SearchState {
    /// All calls in `ended` before this index have taken effect.
    prefix: usize,
    /// Further calls that have taken effect, in ascending order.
    after_prefix: Vec<usize>,
    /// Calls without an end that have taken effect, in ascending order.
    unbounded: Vec<usize>,
    value: Option<Value>,
}

/// A candidate for the next call.
#[derive(Clone, Copy, Debug)]
enum Candidate {
    Ended(usize),
    Unbounded(usize),
}

/// The state in which the most calls have taken effect. The report of a failed search shows this state.
#[derive(Debug)]
pub(super) struct Furthest<'i> {
    pub done: usize,
    pub value: Option<Value>,
    pub next: Vec<&'i Interval>,
}

#[derive(Debug)]
pub(super) struct LinearizationSearch<'i> {
    ended: Vec<(&'i Interval, ElapsedNanos)>,
    unbounded: Vec<&'i Interval>,
    seen: HashSet<SearchState>,
    furthest: SearchState,
}

impl SearchState {
    fn done(&self) -> usize {
        self.prefix + self.after_prefix.len()
    }

    fn take(&mut self, next: Candidate, action: RegisterAction) {
        self.value = action.value_after();
        match next {
            Candidate::Unbounded(at) => insert(&mut self.unbounded, at),
            Candidate::Ended(at) => insert(&mut self.after_prefix, at),
        }
        let contiguous =
            self.after_prefix.iter().zip(self.prefix..).take_while(|(at, expected)| *at == expected).count();
        self.after_prefix.drain(..contiguous);
        self.prefix += contiguous;
    }
}

fn insert(sorted: &mut Vec<usize>, new: usize) {
    let at = sorted.partition_point(|&other| other < new);
    sorted.insert(at, new);
}

impl<'i> LinearizationSearch<'i> {
    /// The intervals have to be ordered by start.
    pub fn new(intervals: &'i [Interval]) -> Self {
        let ended = intervals.iter().filter_map(|interval| Some((interval, interval.end?))).collect();
        let unbounded = intervals.iter().filter(|interval| interval.end.is_none()).collect();
        Self { ended, unbounded, seen: HashSet::new(), furthest: SearchState::default() }
    }

    pub fn run(&mut self) -> SearchResult {
        let mut untried = vec![SearchState::default()];
        while let Some(mut state) = untried.pop() {
            self.apply_gets(&mut state);
            if state.prefix == self.ended.len() {
                return SearchResult::Linearizable;
            }
            if self.seen.len() >= MAX_STATES {
                return SearchResult::BudgetExceeded;
            }
            if !self.seen.insert(state.clone()) {
                continue;
            }
            if state.done() > self.furthest.done() {
                self.furthest = state.clone();
            }
            // Push in reverse order, so that the earliest call is tried first.
            for next in self.next(&state).into_iter().rev() {
                let Some(interval) = self.interval(next).filter(|interval| !interval.action.is_get()) else {
                    continue;
                };
                let mut successor = state.clone();
                successor.take(next, interval.action);
                untried.push(successor);
            }
        }
        SearchResult::Impossible
    }

    fn apply_gets(&self, state: &mut SearchState) {
        loop {
            let mut gets = self.next(state).into_iter().filter_map(|next| {
                let action = self.interval(next)?.action;
                (action == RegisterAction::Get(state.value)).then_some((next, action))
            });
            let Some((next, action)) = gets.next() else { return };
            drop(gets);
            state.take(next, action);
        }
    }

    fn interval(&self, next: Candidate) -> Option<&'i Interval> {
        match next {
            Candidate::Ended(at) => self.ended.get(at).map(|(interval, _)| *interval),
            Candidate::Unbounded(at) => self.unbounded.get(at).copied(),
        }
    }

    /// Returns the calls that can take effect next. Calls without an end time come last.
    fn next(&self, state: &SearchState) -> Vec<Candidate> {
        let mut before = ElapsedNanos(u64::MAX);
        let mut found = Vec::new();
        for (at, (interval, end)) in self.ended.iter().enumerate().skip(state.prefix) {
            if interval.call.begun > before {
                break;
            }
            if state.after_prefix.binary_search(&at).is_err() {
                before = before.min(*end);
                found.push((at, interval.call.begun));
            }
        }
        let in_time = found.into_iter().filter(|(_, begun)| *begun <= before);
        let unbounded = self.unbounded.iter().enumerate().filter(|(at, interval)| {
            interval.call.begun <= before && state.unbounded.binary_search(at).is_err()
        });
        in_time
            .map(|(at, _)| Candidate::Ended(at))
            .chain(unbounded.map(|(at, _)| Candidate::Unbounded(at)))
            .collect()
    }

    /// Number of calls that have to be ordered.
    pub fn calls(&self) -> usize {
        self.ended.len()
    }

    pub fn furthest(&self) -> Furthest<'i> {
        let next = self.next(&self.furthest).into_iter().filter_map(|next| self.interval(next)).collect();
        Furthest { done: self.furthest.done(), value: self.furthest.value, next }
    }
}
