//! The replicated upper limit for timestamps.
//!
//! A group's *ceiling* is a replicated timestamp that never decreases. A leader never gives a client a timestamp above
//! the ceiling, and never reads above the ceiling. A new leader *inherits* the last committed ceiling and starts its
//! clock above that ceiling. So all timestamps of a new leader are higher than those of earlier leaders.
//!
//! The leader proposes a higher ceiling before its clock reaches the current ceiling. The new ceiling is
//! usually part of a batch of writes. An idle group does not raise its ceiling.
//!
//! Values expire by timestamps, so a clock that is ahead of wall time makes them expire early. The limits in this
//! module keep every clock less than 500 ms ahead. They are relative to wall time, so the jumps of several leader
//! changes do not add up (ADR 64).

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{Term, Timestamp};

/// How far a new ceiling is ahead of wall time. After a leader change, the clock may jump this far ahead.
const WINDOW_MS: u64 = 400;
/// How far a client's timestamp may be ahead of wall time. It may come from a node whose clock has just jumped.
const READABLE_MS: u64 = WINDOW_MS + 40;

/// The ceiling that the leader of a term may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Ceiling {
    term: Term,
    /// The last ceiling that this leader has committed, or at first the inherited ceiling. The inherited ceiling allows
    /// only reads. Before the leader can assign a new timestamp, it has to raise the ceiling.
    limit: Timestamp,
}

impl Ceiling {
    /// Starts a new term. `inherited` is the ceiling after all entries of earlier terms. Returns `false` if
    /// the term had already started.
    pub fn start_term(&mut self, term: Term, inherited: Timestamp) -> bool {
        let is_new = term > self.term;
        if is_new {
            *self = Self { term, limit: inherited };
        }
        is_new
    }

    /// Records that a ceiling proposed by this leader is committed.
    pub fn record_committed(&mut self, term: Term, to: Timestamp) -> bool {
        let rises = term == self.term && to > self.limit;
        if rises {
            self.limit = to;
        }
        rises
    }

    pub fn term(self) -> Term {
        self.term
    }

    pub fn limit(self) -> Timestamp {
        self.limit
    }

    /// Returns the new ceiling to propose, if the current one is less than half as far ahead of `at`.
    pub fn renewal(self, at: Timestamp, wall: Timestamp) -> Option<Timestamp> {
        // If the clock is already ahead, the margin is small, because the next leader adds it to the lead. It grows
        // with the lead, so that a cluster whose clock is far ahead does not need a log entry for every read.
        let margin = (at.unix_ms().saturating_sub(wall.unix_ms()) / 100).clamp(2, WINDOW_MS);
        let window = wall.saturating_add_ms(WINDOW_MS).unix_ms().saturating_sub(at.unix_ms()).max(margin);
        let window = if SafetyRule::ShortCeiling.is_disabled() { 10_000 } else { window };
        (at.saturating_add_ms(window / 2) > self.limit).then(|| at.saturating_add_ms(window))
    }
}

/// The highest timestamp to which a client may move the clock.
pub fn latest_readable(now: Timestamp, wall: Timestamp) -> Timestamp {
    now.max(wall.saturating_add_ms(READABLE_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(ms)
    }

    #[test]
    fn the_ceiling_is_renewed_before_it_is_reached() {
        let mut ceiling = Ceiling::default();
        assert!(ceiling.start_term(Term::new(1), ms(0)));
        assert_eq!(ceiling.renewal(ms(1_000), ms(1_000)), Some(ms(1_400)));
        assert!(ceiling.record_committed(Term::new(1), ms(1_400)));
        assert_eq!(ceiling.renewal(ms(1_200), ms(1_200)), None);
        assert_eq!(ceiling.renewal(ms(1_201), ms(1_201)), Some(ms(1_601)));
    }

    #[test]
    fn the_window_shrinks_while_the_clock_is_ahead_unless_it_is_far_ahead() {
        let window = |lead| Ceiling::default().renewal(ms(lead), ms(0)).map(|to| to.unix_ms() - lead);
        assert_eq!([0, 300, 400, 5_000, 3_600_000].map(window), [400, 100, 4, 50, 400].map(Some));
    }

    #[test]
    fn ceilings_committed_in_other_terms_are_ignored() {
        let mut ceiling = Ceiling::default();
        ceiling.start_term(Term::new(2), ms(70));
        assert!(!ceiling.start_term(Term::new(2), ms(90)) && !ceiling.start_term(Term::new(1), ms(90)));
        assert!(!ceiling.record_committed(Term::new(1), ms(90)));
        assert_eq!(ceiling.limit(), ms(70));
        assert!(!ceiling.record_committed(Term::new(2), ms(60)), "the ceiling never decreases");
        assert!(ceiling.start_term(Term::new(3), ms(80)));
        assert_eq!((ceiling.term(), ceiling.limit()), (Term::new(3), ms(80)));
    }
}
