//! Anomalies that a checker has found.

use std::collections::BTreeMap;
use std::fmt;

/// Number of detailed descriptions for each kind. Further anomalies are only counted.
const MAX_EXAMPLES: usize = 3;

/// The kinds of anomalies. The names G0, G1 and G2 come from Adya's thesis on isolation levels.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Anomaly {
    /// The history is not valid input: two transactions appended the same element.
    ReusedElement,
    /// A read returned an element that was never written.
    ForeignElement,
    /// G1a: a read returned a write of an aborted transaction.
    AbortedRead,
    /// G1b: a read returned only some of a transaction's writes.
    IntermediateRead,
    /// A transaction read an element before it appended that element itself.
    OwnEffectRead,
    /// An element is in a list twice.
    DuplicateAppend,
    /// Two reads of a list differ, and neither is a prefix of the other.
    DivergedLists,
    /// An acknowledged append is missing in a later read.
    LostAppend,
    /// G0: a cycle of write dependencies.
    WriteCycle,
    /// G1c: a cycle of write and read dependencies.
    ReadCycle,
    /// G-single (read skew): a cycle with exactly one anti-dependency.
    ReadSkew,
    /// G2 (write skew): a cycle with several anti-dependencies.
    WriteSkew,
    /// A cycle that includes the real-time order of calls.
    RealTimeCycle,
    /// No order of the calls on a key explains their results.
    NotLinearizable,
    /// The search for a valid order exceeded its budget.
    Undecided,
    /// The total of a snapshot is wrong.
    WrongTotal,
    /// An account is missing in a snapshot, or is there twice.
    WrongAccounts,
    /// The same timestamp was returned twice.
    RepeatedTimestamp,
    /// A timestamp is not higher than one that was returned before the call began.
    DecreasingTimestamp,
}

impl Anomaly {
    pub fn name(self) -> &'static str {
        match self {
            Anomaly::ReusedElement => "element appended by two transactions",
            Anomaly::ForeignElement => "element that was never appended",
            Anomaly::AbortedRead => "G1a, aborted read",
            Anomaly::IntermediateRead => "G1b, intermediate read",
            Anomaly::OwnEffectRead => "read of an own later append",
            Anomaly::DuplicateAppend => "duplicate append",
            Anomaly::DivergedLists => "diverged list",
            Anomaly::LostAppend => "lost append",
            Anomaly::WriteCycle => "G0, write cycle",
            Anomaly::ReadCycle => "G1c, read cycle",
            Anomaly::ReadSkew => "G-single, read skew",
            Anomaly::WriteSkew => "G2, write skew",
            Anomaly::RealTimeCycle => "real-time cycle",
            Anomaly::NotLinearizable => "key not linearizable",
            Anomaly::Undecided => "key undecided",
            Anomaly::WrongTotal => "wrong total",
            Anomaly::WrongAccounts => "wrong accounts",
            Anomaly::RepeatedTimestamp => "repeated timestamp",
            Anomaly::DecreasingTimestamp => "decreasing timestamp",
        }
    }
}

/// The number of anomalies of each kind, and descriptions of the first few.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    counts: BTreeMap<Anomaly, usize>,
    examples: Vec<(Anomaly, String)>,
}

impl Findings {
    pub fn is_clean(&self) -> bool {
        self.counts.is_empty()
    }

    pub fn count(&self, kind: Anomaly) -> usize {
        self.counts.get(&kind).copied().unwrap_or(0)
    }

    pub fn has(&self, kind: Anomaly) -> bool {
        self.count(kind) > 0
    }

    /// Merges the findings of another checker.
    pub fn join(mut self, other: Findings) -> Self {
        for (kind, count) in other.counts {
            *self.counts.entry(kind).or_insert(0) += count;
        }
        self.examples.extend(other.examples);
        self
    }

    /// Counts an anomaly. `description` is called only for the first `MAX_EXAMPLES` anomalies of a kind.
    pub(crate) fn note(&mut self, kind: Anomaly, description: impl FnOnce() -> String) {
        let count = self.counts.entry(kind).or_insert(0);
        *count += 1;
        if *count <= MAX_EXAMPLES {
            self.examples.push((kind, description()));
        }
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_clean() {
            return f.write_str("no anomalies");
        }
        let counts: Vec<_> =
            self.counts.iter().map(|(kind, count)| format!("{count} × {}", kind.name())).collect();
        f.write_str(&counts.join(", "))?;
        self.examples.iter().try_for_each(|(kind, description)| {
            write!(f, "\n  {}: {}", kind.name(), description.replace('\n', "\n    "))
        })
    }
}
