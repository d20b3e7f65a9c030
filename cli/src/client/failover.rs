//! Failover: if no endpoint answers, the client tries the member addresses that earlier commands have cached.

use elastickv_types::PeerAddress;

use super::{NodeDescription, RpcFailure, Session, Survey, SurveyedMember};
use crate::error::{Code, Warning};

impl Session {
    /// Returns the cached member addresses that are not also configured as endpoints.
    pub(super) fn remembered_members(&self) -> Vec<PeerAddress> {
        let known = self.known.borrow();
        let addresses = known.iter().flat_map(|known| known.addresses());
        addresses.filter(|address| !self.access.endpoints.contains(address)).collect()
    }

    /// Fails if the node at a cached address now belongs to another cluster.
    pub(super) fn check_remembered_member(
        &self,
        address: &PeerAddress,
        facts: &NodeDescription,
    ) -> Result<(), RpcFailure> {
        match &*self.known.borrow() {
            Some(known) if known.cluster_id != facts.cluster_id => {
                let cause = format!("it no longer belongs to cluster {}", known.cluster_id);
                Err(RpcFailure::Unconnected { address: address.clone(), cause })
            }
            _ => Ok(()),
        }
    }

    /// Warns that a cached address was used instead of an endpoint. The cache may have led to the wrong cluster.
    pub(super) fn warn_of_remembered_member(&self, member: &PeerAddress) {
        let cluster = self.known.borrow().as_ref().map(|known| known.cluster_id.clone()).unwrap_or_default();
        let endpoints: Vec<&str> = self.access.endpoints.iter().map(PeerAddress::as_str).collect();
        let endpoints = endpoints.join(", ");
        let source =
            self.access.endpoints.first().map(|endpoint| self.source_of(endpoint)).unwrap_or_default();
        let text = format!(
            "endpoint {endpoints} does not answer{source}; used member {member} of cluster {cluster}, known from an earlier command"
        );
        self.warn(Warning::new(Code::EndpointSilent, text).about(endpoints));
    }

    /// Asks the endpoint for its current cluster, and updates the cache.
    pub(super) async fn refresh_known_cluster(&self, endpoint: &PeerAddress) {
        *self.known.borrow_mut() = None;
        let reply = self.describe(endpoint.clone(), true).await;
        self.remember(&Survey::of(vec![reply]));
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
        *self.known.borrow_mut() = Some(updated);
        // If the context has a cluster id, `check_pin` has already marked the connections as verified.
        if self.access.pin.is_none() {
            answered.iter().for_each(|address| self.connections.verified(address));
        }
    }
}
