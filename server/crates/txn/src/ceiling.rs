//! The replicated upper limit for timestamps.
//!
//! A group's *ceiling* is a replicated timestamp that never decreases. A leader never gives a client a timestamp above
//! the ceiling, and never reads above the ceiling. A new leader *inherits* the last committed ceiling and starts its
//! clock above that ceiling. So all timestamps of a new leader are higher than those of earlier leaders.
//!
//! The leader proposes a higher ceiling before its clock reaches the current ceiling. The new ceiling is
//! usually part of a batch of writes. An idle group does not raise its ceiling.

use elastickv_types::{Term, Timestamp};

/// How far a new ceiling is ahead of the current time. After a leader change, the clock may jump by this
/// much.
const WINDOW_MS: u64 = 10_000;
/// The window in a cluster with several groups. There, leaders change more often, and a jump of one clock spreads to
/// all nodes.
const SHORT_WINDOW_MS: u64 = 1_000;

/// The ceiling that the leader of a term may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Ceiling {
    term: Term,
    /// The last ceiling that this leader has committed, or at first the inherited ceiling. The inherited ceiling allows
    /// only reads. Before the leader can assign a new timestamp, it has to raise the ceiling.
    limit: Timestamp,
    has_short_window: bool,
}

impl Ceiling {
    /// Starts a new term. `inherited` is the ceiling after all entries of earlier terms. Returns `false` if
    /// the term had already started.
    pub fn start_term(&mut self, term: Term, inherited: Timestamp) -> bool {
        let is_new = term > self.term;
        if is_new {
            *self = Self { term, limit: inherited, ..*self };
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

    pub fn use_short_window(&mut self) {
        self.has_short_window = true;
    }

    pub fn term(self) -> Term {
        self.term
    }

    pub fn limit(self) -> Timestamp {
        self.limit
    }

    /// If `at` is within half a window of the ceiling, this method returns the new ceiling to propose.
    pub fn renewal(self, at: Timestamp) -> Option<Timestamp> {
        let window = if self.has_short_window { SHORT_WINDOW_MS } else { WINDOW_MS };
        (at.saturating_add_ms(window / 2) > self.limit).then(|| at.saturating_add_ms(window))
    }
}

/// The highest timestamp at which a client may read. Without this limit, clients could move the clock forward
/// without end.
pub fn latest_readable(now: Timestamp, wall: Timestamp) -> Timestamp {
    now.max(wall.saturating_add_ms(WINDOW_MS))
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
        assert_eq!(ceiling.renewal(ms(1_000)), Some(ms(11_000)));
        assert!(ceiling.record_committed(Term::new(1), ms(11_000)));
        assert_eq!(ceiling.renewal(ms(6_000)), None);
        assert_eq!(ceiling.renewal(ms(6_001)), Some(ms(16_001)));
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
