//! Checks that nodes have the cluster id that is saved (pinned) in a context.
//!
//! Another cluster can take over an address, for example after a node was rebuilt or a tunnel was changed. If the
//! context has a cluster id, the client asks each node for its cluster id before it sends a request. Most commands
//! query all nodes anyway, so the check rarely needs an extra call.

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_types::{ClusterId, PeerAddress};

use super::retry::outcome_is_unknown;
use super::{CallKind, NodeDescription, RpcFailure, Session, rpc};
use crate::args::ContextName;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterPin {
    pub cluster_id: ClusterId,
    pub context: ContextName,
}

impl ClusterPin {
    /// Rejects a node that reports another cluster.
    fn check(&self, address: &PeerAddress, facts: &NodeDescription) -> Result<(), RpcFailure> {
        let found = match facts.cluster_id.as_str() {
            id if id == self.cluster_id.to_string() => return Ok(()),
            "" => "it does not belong to a cluster".to_owned(),
            id => format!("it belongs to cluster {:?} ({id})", facts.cluster_name),
        };
        let cause = format!("{found}, but context {} pins {}", self.context, self.cluster_id);
        Err(RpcFailure::Foreign { address: address.clone(), cause })
    }
}

impl Session {
    /// Asks the node for its cluster id, and compares the answer with the id in the context and the id in the cache.
    pub(super) async fn verify_cluster(
        &self,
        address: &PeerAddress,
        time_limit: Duration,
    ) -> Result<(), RpcFailure> {
        let is_remembered = self.remembered_members().contains(address);
        if self.connections.is_verified(address) || (self.access.pin.is_none() && !is_remembered) {
            return Ok(());
        }
        let request = v1::DescribeRequest {};
        let response = self.exchange(CallKind::Read, address, time_limit, &request, &rpc::describe).await;
        let facts = NodeDescription::from(response.map_err(nothing_was_sent)?.message);
        if is_remembered {
            self.check_remembered_member(address, &facts)?;
        }
        if let Some(pin) = &self.access.pin {
            pin.check(address, &facts)?;
        }
        self.connections.verified(address);
        Ok(())
    }

    /// Checks the cluster id in a node's description. If the node is an endpoint (`given`), a wrong id is an error. For
    /// other nodes, a wrong id is only shown in the report.
    pub(super) fn check_pin(
        &self,
        address: &PeerAddress,
        facts: &NodeDescription,
        given: bool,
    ) -> Result<(), RpcFailure> {
        let Some(pin) = &self.access.pin else { return Ok(()) };
        match pin.check(address, facts) {
            Ok(()) => self.connections.verified(address),
            // The caller handles nodes that have not joined a cluster yet.
            Err(_) if !given || facts.cluster_id.is_empty() => {}
            Err(failure) => {
                *self.pin_mismatch.borrow_mut() = Some(failure.clone());
                return Err(failure);
            }
        }
        Ok(())
    }
}

/// Converts the failure of the cluster id query to `Unconnected`. The actual request was not sent, so it is safe to
/// retry.
fn nothing_was_sent(failure: RpcFailure) -> RpcFailure {
    if !outcome_is_unknown(CallKind::Write, &failure) {
        return failure;
    }
    let cause = format!("it did not report its cluster: {}", failure.brief());
    RpcFailure::Unconnected { address: failure.address().clone(), cause }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::tests::{address, three_voters, timed_out};

    #[test]
    fn only_the_pinned_cluster_may_answer() {
        let pin = ClusterPin { cluster_id: ClusterId::from_bytes([7; 16]), context: "prod".parse().unwrap() };
        let [mut node, ..] = three_voters();
        assert!(matches!(pin.check(&address("a:1"), &node), Err(RpcFailure::Foreign { .. })));
        node.cluster_id = String::new();
        assert!(pin.check(&address("a:1"), &node).is_err());
        node.cluster_id = pin.cluster_id.to_string();
        assert!(pin.check(&address("a:1"), &node).is_ok());
    }

    #[test]
    fn a_write_is_not_sent_if_the_cluster_is_not_verified() {
        let failure = nothing_was_sent(timed_out("a:1"));
        assert!(!outcome_is_unknown(CallKind::Write, &failure), "{failure:?}");
    }
}
