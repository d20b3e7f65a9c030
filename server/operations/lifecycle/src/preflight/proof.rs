//! Proof that the preflight checks of a step (its *gate*) have passed. The log entry of the step cannot be created
//! without the proof. A [`Judgement`] provides a proof only if no check blocks the step.

use std::marker::PhantomData;

use elastickv_fsm::Cohort;
use elastickv_types::LogId;

use super::{Gate, GateBlockers, Judgement};

/// A gate, represented as a type.
pub trait GateType {
    fn is(gate: Gate) -> bool;
}

macro_rules! gate_types {
    ($($(#[$doc:meta])* $name:ident = $gate:pat,)*) => {
        $($(#[$doc])*
        #[derive(Debug)]
        pub enum $name {}

        impl GateType for $name {
            fn is(gate: Gate) -> bool {
                matches!(gate, $gate)
            }
        })*
    };
}

gate_types! {
    ForBootstrap = Gate::Bootstrap,
    ForStorage = Gate::EnableStorage,
    ForRaft = Gate::EnableRaft,
    ForRotation = Gate::Rotate(_),
    ForRewrap = Gate::Rewrap,
    ForClosing = Gate::Close(_),
    ForRetirement = Gate::Retire(_),
}

/// The proof contains the membership that was checked, and the members that can accept new keys.
#[derive(Debug)]
#[must_use = "a gate is only passed to perform a step"]
pub struct GateProof<G: GateType> {
    membership: LogId,
    cohort: Cohort,
    gate: PhantomData<G>,
}

impl<G: GateType> GateProof<G> {
    pub fn of(judgement: &Judgement) -> Result<Self, GateBlockers> {
        let blockers: Vec<_> = judgement.blockers().cloned().collect();
        let cohort = Cohort::new(judgement.cohort.clone());
        match (judgement.membership, cohort) {
            (Some(membership), Some(cohort)) if blockers.is_empty() && G::is(judgement.gate) => {
                Ok(Self { membership, cohort, gate: PhantomData })
            }
            _ => Err(GateBlockers(blockers)),
        }
    }

    pub fn membership(&self) -> LogId {
        self.membership
    }

    pub fn cohort(&self) -> &Cohort {
        &self.cohort
    }
}
