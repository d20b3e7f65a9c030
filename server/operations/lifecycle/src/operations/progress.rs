//! The progress of an operation, for clients that watch it.

use std::sync::Arc;

use elastickv_types::{GroupId, NodeName, OperationId};

use crate::preflight::{GateFinding, Judgement};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WaitReason {
    pub member: Option<NodeName>,
    pub group: Option<GroupId>,
    pub name: &'static str,
    pub text: String,
    pub since_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OperationProgress {
    pub operation: Option<OperationId>,
    /// The current phase, such as "gate" (preflight checks), "wrap", "install", "activate" or "apply".
    pub phase: &'static str,
    pub waiting: Vec<WaitReason>,
    pub judgement: Option<Arc<Judgement>>,
}

impl WaitReason {
    pub fn of_finding(finding: &GateFinding, since_ms: u64) -> Option<Self> {
        let problem = finding.problem.as_ref()?;
        let (name, text) = (problem.name(), finding.message());
        Some(Self { member: finding.member.clone(), group: None, name, text, since_ms })
    }

    pub fn of_member(member: NodeName, name: &'static str, text: impl ToString, since_ms: u64) -> Self {
        Self { member: Some(member), group: None, name, text: text.to_string(), since_ms }
    }

    pub fn new(name: &'static str, text: impl ToString, since_ms: u64) -> Self {
        Self { member: None, group: None, name, text: text.to_string(), since_ms }
    }
}
