//! Rules that tests can disable.

/// Normally all rules are active. A test can disable a rule to prove that the test fails without the rule.
#[derive(Clone, Copy, Debug)]
pub struct ReadSafetyRules {
    /// Linearizable reads require a confirmed leader.
    pub(crate) fresh_reads: bool,
}

impl Default for ReadSafetyRules {
    fn default() -> Self {
        Self { fresh_reads: true }
    }
}

#[cfg(feature = "testing")]
impl ReadSafetyRules {
    /// Disables the leadership check. Every node then serves reads from its local data.
    pub fn without_fresh_reads() -> Self {
        Self { fresh_reads: false }
    }
}
