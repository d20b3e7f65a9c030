//! Rules that tests can disable.

/// A rule of planning. A test can disable a rule to prove that the test fails without the rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlanningRule {
    /// A write is rejected if its read set has changed.
    ReadSets,
    /// A request takes effect once.
    Idempotency,
    /// Each write has a higher timestamp than the previous write.
    Timestamps,
    /// Only entries after the cutover marker are encrypted. The marker itself is in plaintext.
    StrictlyAbove,
    /// An entry is rejected if it is encrypted with a key that the group no longer accepts.
    KeyFloor,
    /// Only the transaction that holds a lock can change the locked key.
    Locks,
}

/// The rules in effect. Only tests disable rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PlanningRules {
    missing: Option<PlanningRule>,
}

impl PlanningRules {
    #[cfg(any(test, feature = "testing"))]
    pub fn without(rule: PlanningRule) -> Self {
        Self { missing: Some(rule) }
    }

    pub(super) fn is_enabled(self, rule: PlanningRule) -> bool {
        self.missing != Some(rule)
    }
}
