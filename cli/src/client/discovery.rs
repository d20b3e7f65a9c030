//! Finds and queries all members. The endpoints are queried first, and their answers list the other members.
//!
//! All queries run concurrently, each with its own time limit, so a hanging endpoint does not delay the others.

use std::collections::BTreeSet;
use std::time::Duration;

use elastickv_proto::v1;
use elastickv_types::PeerAddress;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::call::TimeLimit;
use super::{
    CallKind, CallPlan, CallTarget, NodeDescription, NodeReply, RpcFailure, Session, Survey, SurveyedMember,
    rpc,
};
use crate::error::{CliError, Code};

/// If the first answer is "not ready", wait this long for an answer from a ready node.
const READY_NODE_WAIT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StopCondition {
    AllAnswered,
    /// A leader with a quorum has answered.
    LeaderAnswered,
}

impl Session {
    /// Queries all members. Fails if no member answers, or if the endpoints belong to different clusters.
    pub(crate) async fn survey(&self) -> Result<Survey, CliError> {
        let survey = self.discover(StopCondition::AllAnswered).boxed_local().await;
        self.check_answers(&survey)?;
        Ok(survey)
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
        let mut backoff = Duration::from_millis(50);
        loop {
            let survey = self.discover(until).boxed_local().await;
            self.check_answers(&survey)?;
            if survey.working_leader().is_some() {
                return Ok(survey);
            }
            self.wait_to_retry(no_leader(&survey), backoff).await?;
            backoff = (backoff * 2).min(Duration::from_millis(500));
        }
    }

    /// Chooses the endpoint to call first. If a node has already answered, this method returns that node. Otherwise,
    /// this method queries all endpoints concurrently and returns the first one that is ready. A hanging endpoint thus
    /// causes no delay.
    pub(super) async fn live_endpoint(&self) -> Option<PeerAddress> {
        if self.access.endpoints.len() < 2 && !self.endpoints_are_down.get() {
            return None;
        }
        let preferred = self.preferred.borrow().clone();
        if preferred.is_some() {
            return preferred;
        }
        let mut in_flight: FuturesUnordered<_> =
            self.access.endpoints.iter().map(|address| self.describe(address.clone(), true)).collect();
        let mut unready = None;
        loop {
            let time_limit = if unready.is_some() { READY_NODE_WAIT } else { Duration::MAX };
            let Ok(Some(reply)) = tokio::time::timeout(time_limit, in_flight.next()).await else {
                return unready;
            };
            match reply.answer {
                Ok(facts) if facts.ready => return Some(reply.address),
                Ok(_) => unready = unready.or(Some(reply.address)),
                Err(_) => {}
            }
        }
    }

    async fn discover(&self, until: StopCondition) -> Survey {
        let mut queried: BTreeSet<PeerAddress> = self.access.endpoints.iter().cloned().collect();
        if self.endpoints_are_down.get() {
            queried.extend(self.remembered_members());
        }
        let mut in_flight: FuturesUnordered<_> =
            queried.iter().map(|address| self.describe(address.clone(), true)).collect();
        let mut answered = BTreeSet::new();
        let mut replies = Vec::new();
        while let Some(reply) = in_flight.next().await {
            if let Ok(facts) = &reply.answer {
                answered.insert(facts.name.clone());
                let members = facts.control().into_iter().flat_map(|control| &control.members);
                let pending = members.filter(|member| !answered.contains(&member.name));
                let addresses = pending.filter_map(|member| member.address.parse::<PeerAddress>().ok());
                let unqueried: Vec<_> = addresses.filter(|address| !queried.contains(address)).collect();
                for address in unqueried {
                    queried.insert(address.clone());
                    in_flight.push(self.describe(address, false));
                }
            }
            replies.push(reply);
            if answered.is_empty() && in_flight.is_empty() {
                self.endpoints_are_down.set(true);
                let mut remembered = self.remembered_members();
                remembered.retain(|address| queried.insert(address.clone()));
                in_flight.extend(remembered.into_iter().map(|address| self.describe(address, true)));
            }
            if until == StopCondition::LeaderAnswered
                && Survey::of(replies.clone()).working_leader().is_some()
            {
                break;
            }
        }
        // `Survey::of` takes the cluster id from the first successful reply. So put the endpoints first, in order.
        replies.sort_by_key(|reply| {
            self.access.endpoints.iter().position(|given| *given == reply.address).unwrap_or(usize::MAX)
        });
        let mut survey = Survey::of(replies);
        if !survey.members.is_empty() {
            survey.silent_endpoints.retain(|reply| self.access.endpoints.contains(&reply.address));
        }
        survey
    }

    pub(super) async fn describe(&self, address: PeerAddress, given: bool) -> NodeReply {
        let started = self.clock.now();
        let time_limit = self.time_limit(TimeLimit::Probe);
        let request = v1::DescribeRequest {};
        let response = self.exchange(CallKind::Read, &address, time_limit, &request, &rpc::describe).await;
        let took = self.clock.now().since(started);
        let received_ms = self.unix_ms();
        let answer = response.map(|response| NodeDescription::from(response.message)).and_then(|facts| {
            if given && !self.access.endpoints.contains(&address) {
                self.check_remembered_member(&address, &facts)?;
            }
            self.check_pin(&address, &facts, given)?;
            Ok(facts)
        });
        NodeReply { address, given, took, received_ms, answer }
    }

    fn check_answers(&self, survey: &Survey) -> Result<(), CliError> {
        if let Some(pin_mismatch) = &*self.pin_mismatch.borrow() {
            return Err(self.error_of(&CallPlan::read(CallTarget::Anyone), pin_mismatch, &[]));
        }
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

    fn no_member_error(&self, survey: &Survey) -> CliError {
        if let Some(stranger) = survey.strangers.first() {
            let name = stranger.answer.as_ref().map(|facts| facts.name.clone()).unwrap_or_default();
            let address = &stranger.address;
            let text = format!("{name} at {address} does not belong to a cluster yet");
            let command = format!("elastickv-admin --endpoint MEMBER cluster add {name}={address} --learner");
            let hint = format!("{command}   # if it was started with --join");
            return CliError::new(Code::NotReady, text).hint(hint);
        }
        let failures: Vec<&RpcFailure> =
            survey.silent_endpoints.iter().filter_map(|reply| reply.answer.as_ref().err()).collect();
        match failures.iter().find(|failure| !matches!(failure, RpcFailure::Unconnected { .. })) {
            Some(failure) => self.error_of(&CallPlan::read(CallTarget::Anyone), failure, &[]),
            None => self.cannot_connect(&failures),
        }
    }
}

/// Builds the error for a survey without a working leader. Missing answers alone do not show that there is none.
pub fn no_leader(survey: &Survey) -> CliError {
    let (answering, voters) = (survey.voters_answering(), survey.voters());
    if survey.may_miss_leader() {
        let text = match survey.unreached_leader() {
            Some(leader) => {
                format!("leader {} answers other members, but not this program", leader.entry.name)
            }
            None => format!("the leader is unknown: only {answering} of {voters} voters answer this program"),
        };
        return CliError::new(Code::LeaderMoved, text);
    }
    let needed = voters / 2 + 1;
    let counted = if answering >= needed {
        format!(", although {answering} of {voters} voters answer")
    } else {
        format!(": {answering} of {voters} voters answer, {needed} are needed")
    };
    match survey.leader().map(|leader| &leader.entry.name) {
        Some(name) => CliError::new(Code::NoQuorum, format!("leader {name} has no quorum{counted}")),
        None => CliError::new(Code::NoLeader, format!("there is no leader{counted}")),
    }
}
