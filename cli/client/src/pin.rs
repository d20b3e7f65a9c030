//! Checks that a node belongs to the expected cluster.
//!
//! Another cluster can take over an address, for example after a node was rebuilt or a tunnel was changed. So the
//! client asks a member for its cluster id before the first request. With a [`ClusterPin`], it also asks the
//! endpoints. The discovery of members has usually asked already, so the check rarely needs an extra call.

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_types::{ClusterId, PeerAddress};

use crate::retry::{CallKind, outcome_is_unknown};
use crate::{Client, RpcFailure, rpc};

/// The only cluster that a client may use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterPin {
    pub cluster_id: ClusterId,
    /// Where the id is configured, for error messages.
    pub source: String,
}

impl ClusterPin {
    /// Rejects a node that reports another cluster.
    pub(crate) fn check(&self, address: &PeerAddress, node: &v1::DescribeResponse) -> Result<(), RpcFailure> {
        let found = match ClusterId::from_slice(&node.cluster_id) {
            Some(id) if id == self.cluster_id => return Ok(()),
            Some(id) => format!("it belongs to cluster {:?} ({id})", node.cluster_name),
            None => "it does not belong to a cluster".to_owned(),
        };
        let cause = format!("{found}, but {} pins {}", self.source, self.cluster_id);
        Err(RpcFailure::Foreign {
            address: address.clone(),
            cause,
            found: ClusterId::from_slice(&node.cluster_id),
        })
    }
}

impl Client {
    /// Asks the node for its cluster id, unless it has already reported the right one.
    pub(crate) async fn verify_cluster(
        &self,
        address: &PeerAddress,
        time_limit: Duration,
    ) -> Result<(), RpcFailure> {
        let pin = self.shared.config.pin.as_ref();
        if self.shared.connections.is_verified(address)
            || (pin.is_none() && !self.other_members().contains(address))
        {
            return Ok(());
        }
        let request = v1::DescribeRequest {};
        let response = self.exchange(CallKind::Read, address, time_limit, &request, &rpc::describe).await;
        let node = response.map_err(nothing_was_sent)?.message;
        self.check_other_member(address, &node)?;
        if let Some(pin) = pin {
            pin.check(address, &node)?;
        }
        self.shared.connections.verified(address);
        Ok(())
    }

    /// Fails if the node at the address of a known member now belongs to another cluster. Calls skip such a node.
    pub(crate) fn check_other_member(
        &self,
        address: &PeerAddress,
        node: &v1::DescribeResponse,
    ) -> Result<(), RpcFailure> {
        match self.cluster_id() {
            Some(id) if node.cluster_id != id.as_bytes()[..] && self.other_members().contains(address) => {
                let cause = format!("it no longer belongs to cluster {id}");
                Err(RpcFailure::Unconnected { address: address.clone(), cause })
            }
            _ => Ok(()),
        }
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
    use crate::samples::{address, timed_out};

    #[test]
    fn only_the_pinned_cluster_may_answer() {
        let pin = ClusterPin { cluster_id: ClusterId::from_bytes([7; 16]), source: "a test".to_owned() };
        let check = |id: &[u8]| {
            let node = v1::DescribeResponse { cluster_id: id.to_vec().into(), ..Default::default() };
            pin.check(&address("a:1"), &node)
        };
        assert!(matches!(check(&[8; 16]), Err(RpcFailure::Foreign { .. })));
        assert!(check(&[]).is_err());
        assert!(check(&[7; 16]).is_ok());
    }

    #[test]
    fn a_write_is_not_sent_if_the_cluster_is_not_verified() {
        let failure = nothing_was_sent(timed_out("a:1"));
        assert!(!outcome_is_unknown(CallKind::Write, &failure), "{failure:?}");
    }
}
