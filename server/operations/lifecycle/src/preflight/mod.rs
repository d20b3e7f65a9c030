//! The preflight checks of encryption operations. They evaluate the capabilities of all members.

mod checks;
mod judgement;
mod problem;
mod proof;
mod retirement;

use elastickv_types::{KeyId, Purpose};

pub use checks::{check_candidate, judge, version_blocker};
pub use judgement::{GateBlockers, GateFinding, GateVerdict, GroupRanges, JudgedMember, Judgement};
pub use problem::{GateCheck, GateProblem};
pub use proof::{
    ForBootstrap, ForClosing, ForRaft, ForRetirement, ForRewrap, ForRotation, ForStorage, GateProof, GateType,
};

/// A *gate*: the preflight checks that must pass before an irreversible step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Gate {
    Bootstrap,
    EnableStorage,
    EnableRaft,
    Rotate(Purpose),
    Rewrap,
    Close(KeyId),
    Retire(KeyId),
}

impl Gate {
    /// Whether all members must be healthy. For example, each member must answer and have a correct clock.
    ///
    /// A rotation needs only a majority, because it must work in an emergency. The other members get the key later.
    pub fn requires_all_members(self) -> bool {
        !matches!(self, Gate::Rotate(_))
    }

    /// Whether all members must have unwrapped the active keys. After these steps, members encrypt with those keys.
    pub fn requires_unwrapped_keys(self) -> bool {
        matches!(self, Gate::EnableStorage | Gate::EnableRaft | Gate::Close(_) | Gate::Retire(_))
    }

    /// The key that is closed or retired.
    pub fn key(self) -> Option<KeyId> {
        match self {
            Gate::Close(key) | Gate::Retire(key) => Some(key),
            _ => None,
        }
    }
}
