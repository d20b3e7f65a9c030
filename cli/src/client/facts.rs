//! Information about the cluster that a command collects while it runs. All JSON and YAML output includes it.

use elastickv_types::RequestId;
use schemars::JsonSchema;
use serde::Serialize;

use super::{Survey, SurveyedMember};
use crate::error::Warning;
use crate::output::amounts::Millis;
use crate::output::states;

states! {
    #[derive(Default)]
    pub enum MemberRole { Leader, #[default] Voter, Learner }
}

/// This information is printed even if the command fails.
#[derive(Debug, Default, Clone)]
pub struct CommandFacts {
    pub is_dry_run: bool,
    pub op_id: Option<RequestId>,
    pub cluster_id: Option<String>,
    pub members: Vec<MemberRow>,
    pub warnings: Vec<Warning>,
}

/// A member of the cluster, reachable or not.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct MemberRow {
    pub id: String,
    pub address: String,
    /// "leader", "voter", "learner", or "none" for a node that is not a member.
    pub role: MemberRole,
    /// Null if the command did not contact the member.
    pub reachable: Option<bool>,
    /// The age of this information. For an unreachable member, this is the time since its last contact with the leader.
    pub age_ms: Option<Millis>,
    pub last_error: Option<String>,
}

pub fn member_role(leads: bool, voter: bool) -> MemberRole {
    match (leads, voter) {
        (true, _) => MemberRole::Leader,
        (false, true) => MemberRole::Voter,
        (false, false) => MemberRole::Learner,
    }
}

impl MemberRow {
    pub fn of(survey: &Survey, member: &SurveyedMember) -> Self {
        let leads = survey.leader().is_some_and(|leader| leader.entry.name == member.entry.name);
        let answered = member.reply.as_ref().filter(|reply| reply.answer.is_ok());
        Self {
            id: member.entry.name.clone(),
            address: member.entry.address.clone(),
            role: member_role(leads, member.entry.voter),
            reachable: member.reply.as_ref().map(|reply| reply.answer.is_ok()),
            age_ms: answered
                .map_or(member.entry.last_contact_ms.map(Millis), |reply| Some(reply.took.into())),
            last_error: member.error().filter(|_| member.reply.is_some()),
        }
    }
}
