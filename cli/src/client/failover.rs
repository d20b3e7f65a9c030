//! Failover: if no endpoint answers, the client tries the member addresses that earlier commands have cached.

use elastickv_types::{ErrorReason, PeerAddress};

use super::{NodeReply, RpcFailure, Session, Survey, SurveyedMember};
use crate::error::{Code, Warning};

impl Session {
    /// Warns that a cached address was used instead of an endpoint. The cache may have led to the wrong cluster.
    pub(super) fn warn_of_remembered_member(&self, member: &PeerAddress) {
        let cluster = self.known.borrow().as_ref().map_or_default(|known| known.cluster_id.clone());
        let endpoints: Vec<&str> = self.access.endpoints.iter().map(PeerAddress::as_str).collect();
        let endpoints = endpoints.join(", ");
        let source = self.access.endpoints.first().map_or_default(|endpoint| self.access.source_of(endpoint));
        let text = format!(
            "endpoint {endpoints} does not answer{source}; used member {member} of cluster {cluster}, known from an earlier command"
        );
        self.warn(Warning::new(Code::EndpointSilent, text).about(endpoints));
    }

    /// Updates the cache if an endpoint has rejected the cached cluster id. For example, a restored cluster now runs at
    /// the same addresses. Returns whether the call should be repeated.
    pub(super) async fn refresh_outdated_cache(&self, failure: &RpcFailure) -> bool {
        let is_from_cache = self.access.pin.is_none() && self.facts.borrow().cluster_id.is_none();
        let is_outdated = is_from_cache
            && failure.reason() == Some(ErrorReason::ForeignCluster)
            && self.access.endpoints.contains(failure.address());
        if is_outdated {
            self.client.set_members(None);
            let nodes = self.client().discover(|nodes| nodes.iter().any(|node| node.answer.is_ok())).await;
            self.remember(&Survey::of(nodes.iter().map(NodeReply::from).collect()));
        }
        is_outdated
    }

    /// Stores the member addresses in the session and in the cache file.
    pub(super) fn remember(&self, survey: &Survey) {
        if survey.cluster_id.is_empty() || survey.members.is_empty() {
            return;
        }
        let known = self.known.borrow().clone().filter(|known| known.cluster_id == survey.cluster_id);
        // The cache may already list this cluster, with other endpoints.
        let stored = || self.access.members_file.find(&[], Some(survey.cluster_id.clone()), false);
        let before = known.or_else(stored);
        let mut updated = before.clone().unwrap_or_default();
        updated.cluster_id.clone_from(&survey.cluster_id);
        updated.members = survey.members.iter().map(|member| member.entry.address.clone()).collect();
        let answered = survey.members.iter().filter(|member| member.facts().is_some());
        let answered: Vec<PeerAddress> = answered.filter_map(SurveyedMember::address).collect();
        let endpoints = answered.iter().filter(|address| self.access.endpoints.contains(address));
        updated.endpoints.extend(endpoints.map(ToString::to_string));
        if before.as_ref() != Some(&updated) {
            self.access.members_file.remember(&updated);
        }
        self.client.set_members(updated.members());
        *self.known.borrow_mut() = Some(updated);
    }
}
