//! The highest Raft term that a node accepts from another node.
//!
//! Terms never decrease. After one message with the term 2^64-1, a group could never hold another election. A fixed
//! limit would only move that problem to the limit. A limit on the increase would let two messages separate the members
//! for good. So the limit grows with the wall clock, much faster than elections can use terms.

use elastickv_sys::clock::SharedClock;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::Term;

/// These terms are always accepted, so a wrong clock cannot stop a group.
const BASE_LIMIT: u64 = 1 << 32;

#[derive(Debug, thiserror::Error)]
#[error("term {} is higher than any term that elections can have reached", .0.get())]
pub struct TermTooHigh(Term);

pub(crate) fn check_term(clock: &SharedClock, term: Term) -> Result<(), TermTooHigh> {
    let is_possible = term.get() <= BASE_LIMIT || term.get() - BASE_LIMIT <= clock.unix_ms();
    if is_possible || SafetyRule::SenderMembership.is_disabled() { Ok(()) } else { Err(TermTooHigh(term)) }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use elastickv_test_support::clock::ManualClock;

    use super::*;

    #[test]
    fn an_election_can_follow_the_highest_accepted_term() {
        let manual = ManualClock::at_unix_ms(1000);
        let clock: SharedClock = manual.clone();
        let accepts = |term| check_term(&clock, Term::new(term)).is_ok();
        assert!(accepts(BASE_LIMIT + 1000) && !accepts(BASE_LIMIT + 1001) && !accepts(u64::MAX));
        manual.advance(Duration::from_millis(1));
        assert!(accepts(BASE_LIMIT + 1001));
    }
}
