//! Queries all members, and checks that their answers come from one cluster.

use std::time::Duration;

use elastickv_client::raw::DescribedNode;
use elastickv_sys::backoff::Backoff;
use futures_util::FutureExt;

use super::call::with_flag_hint;
use super::{CallKind, NodeDescription, NodeReply, RpcFailure, Session, Survey, SurveyedMember, no_leader};
use crate::args::ContextName;
use crate::error::{CliError, Code};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StopCondition {
    AllAnswered,
    /// A leader with a quorum has answered.
    LeaderAnswered,
}

impl Session {
    /// Queries all members. Fails if no member answers, or if the endpoints belong to different clusters.
    pub(crate) async fn survey(&self) -> Result<Survey, CliError> {
        self.discover(StopCondition::AllAnswered).boxed_local().await
    }

    /// Queries members until a leader with a quorum answers. Retries until the deadline. Members that are slower than the
    /// leader are missing from the result.
    pub(crate) async fn survey_with_leader(&self) -> Result<Survey, CliError> {
        self.wait_for_leader(StopCondition::LeaderAnswered).await
    }

    /// Like [`Self::survey_with_leader`], but also waits for members that are slower than the leader.
    pub(crate) async fn survey_all_with_leader(&self) -> Result<Survey, CliError> {
        self.wait_for_leader(StopCondition::AllAnswered).await
    }

    async fn wait_for_leader(&self, until: StopCondition) -> Result<Survey, CliError> {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
        loop {
            let survey = self.discover(until).boxed_local().await?;
            if survey.working_leader().is_some() {
                return Ok(survey);
            }
            self.wait_to_retry(no_leader(&survey), backoff.next_delay()).await?;
        }
    }

    async fn discover(&self, until: StopCondition) -> Result<Survey, CliError> {
        let survey_of = |nodes: &[DescribedNode]| Survey::of(nodes.iter().map(NodeReply::from).collect());
        let is_enough = |nodes: &[DescribedNode]| {
            until == StopCondition::LeaderAnswered && survey_of(nodes).working_leader().is_some()
        };
        let nodes = self.client().discover(is_enough).await;
        let mut failures = nodes.iter().filter_map(|node| node.answer.as_ref().err());
        if let Some(foreign) = failures.find(|failure| matches!(failure, RpcFailure::Foreign { .. })) {
            return Err(self.error_of(CallKind::Read, foreign));
        }
        let mut survey = survey_of(&nodes);
        if !survey.members.is_empty() {
            survey.silent_endpoints.retain(|reply| self.access.endpoints.contains(&reply.address));
            // A client stays with its cluster. A command follows its endpoints, even if the cache names another cluster.
            if self.client.cluster_id() != survey.cluster_id.parse().ok() {
                self.client.set_members(None);
                self.client.learn(&nodes);
            }
        }
        self.check_answers(&survey)?;
        Ok(survey)
    }

    fn check_answers(&self, survey: &Survey) -> Result<(), CliError> {
        self.learn(survey);
        self.adopt_clock(survey);
        if let [(first, cluster), others @ ..] = survey.clusters.as_slice()
            && !others.is_empty()
        {
            let others: Vec<String> =
                others.iter().map(|(address, id)| format!("{address} to {id}")).collect();
            let text = format!("{first} belongs to cluster {cluster}, {}", others.join(", "));
            let hint = format!("use endpoints of a single cluster, such as --endpoint {first}");
            return Err(CliError::new(Code::ForeignCluster, text).hint(hint));
        }
        if survey.members.is_empty() {
            return Err(self.no_member_error(survey));
        }
        self.remember(survey);
        // Answers of endpoints come first in the list. So if the first entry is not an endpoint, all endpoints failed.
        let first_responder = survey.clusters.first().map(|(address, _)| address);
        if let Some(member) = first_responder.filter(|address| !self.access.endpoints.contains(address)) {
            let leader = survey.leader().and_then(SurveyedMember::address);
            self.warn_of_remembered_member(leader.as_ref().unwrap_or(member));
        }
        Ok(())
    }

    /// The context from which the endpoints come.
    pub fn context_of_endpoints(&self) -> Option<&ContextName> {
        self.access.context.as_ref().filter(|_| self.access.has_saved_endpoints)
    }

    fn no_member_error(&self, survey: &Survey) -> CliError {
        if let Some(stranger) = survey.strangers.first() {
            let name = stranger.answer.as_ref().map_or_default(|facts| facts.name.clone());
            let address = &stranger.address;
            if let Some(founding) =
                stranger.answer.as_ref().ok().and_then(|facts| facts.evidence.founding.as_ref())
            {
                return founding_error(&name, &founding.silent_founders);
            }
            let text = format!("{name} at {address} does not belong to a cluster yet");
            let command = format!("elastickv-admin --endpoint MEMBER cluster add {name}={address} --learner");
            let hint = format!("{command}   # if it was started with --join");
            return CliError::new(Code::NotReady, text).hint(hint);
        }
        let failures: Vec<RpcFailure> =
            survey.silent_endpoints.iter().filter_map(|reply| reply.answer.as_ref().err().cloned()).collect();
        match failures.iter().find(|failure| !matches!(failure, RpcFailure::Unconnected { .. })) {
            Some(failure) => self.error_of(CallKind::Read, failure),
            None => self.access.cannot_connect(&failures),
        }
    }
}

/// The error for a founder whose cluster does not exist yet.
fn founding_error(name: &str, silent_founders: &[String]) -> CliError {
    const WAIT: &str = "{cli} cluster wait --for ready";
    if silent_founders.is_empty() {
        let hint = format!("{WAIT}   # if it lasts, read the server logs of the founders");
        return CliError::new(Code::NotReady, format!("{name} is creating the cluster")).hint(hint);
    }
    let silent = silent_founders.join(", ");
    let text =
        format!("the cluster does not exist yet: it needs all founders, and {name} cannot reach {silent}");
    CliError::new(Code::NotReady, text).hint(format!("start {silent}, or repair the network; then: {WAIT}"))
}

impl From<&DescribedNode> for NodeReply {
    fn from(node: &DescribedNode) -> Self {
        let DescribedNode { address, given, took, received_ms, answer } = node.clone();
        Self {
            address,
            given,
            took,
            received_ms,
            answer: answer.map(NodeDescription::from).map_err(with_flag_hint),
        }
    }
}
