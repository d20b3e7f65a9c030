//! Asks the members of the cluster for their capabilities, which the preflight checks need.

use std::time::Duration;

use elastickv_consensus::{Member, PeerError};
use elastickv_lifecycle::{CapabilityRequest, ClusterMembers, KekProbe, MemberCapabilities, NoAnswer};
use elastickv_proto::v1;
use futures_util::future::BoxFuture;

use super::facts;
use crate::convert::encryption;
use crate::node::Node;

/// The first attempt can fail on an old connection, if the member has just restarted.
const ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(150);

impl ClusterMembers for Node {
    fn ask<'a>(
        &'a self,
        member: &'a Member,
        request: &'a CapabilityRequest,
    ) -> BoxFuture<'a, Result<MemberCapabilities, NoAnswer>> {
        Box::pin(async move {
            let probe = request.probe.as_ref().map(probe_to_wire);
            let response = if request.precedes_invitation {
                self.peers.check_invitation(member, self.identity.cluster(), probe).await
            } else {
                capability(self, member, probe).await
            };
            let response = response.map_err(|error| NoAnswer(error.to_string()))?;
            encryption::facts_from_wire(response)
                .ok_or_else(|| NoAnswer("cannot decode its response".to_owned()))
        })
    }
}

async fn capability(
    node: &Node,
    member: &Member,
    probe: Option<v1::KekProbe>,
) -> Result<v1::CapabilityResponse, PeerError> {
    if member.id() == node.me() {
        return Ok(facts::capability(node, probe).await);
    }
    for _ in 1..ATTEMPTS {
        match node.peers.capability(member, probe.clone()).await {
            Err(PeerError::Unreachable { .. }) => tokio::time::sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
    node.peers.capability(member, probe).await
}

fn probe_to_wire(probe: &KekProbe) -> v1::KekProbe {
    v1::KekProbe {
        wrapped: probe.wrapped.key.as_bytes().clone(),
        commitment: bytes::Bytes::copy_from_slice(probe.commitment.as_bytes()),
        key_id: probe.key.get(),
        purpose: encryption::purpose(probe.purpose).into(),
    }
}
