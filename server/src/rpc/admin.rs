//! `Admin`: the state of the cluster as seen by this node.

use elastickv_proto::admin_server::Admin;
use elastickv_proto::{
    GetClusterOverviewRequest, GetClusterOverviewResponse, GetRaftGroupsRequest, GetRaftGroupsResponse,
    GroupLeader, NodeIdentity, RaftGroupState,
};
use elastickv_types::{NodeName, PeerAddress};
use tonic::{Request, Response};

use super::RpcResult;
use crate::convert::{index, millis};
use crate::node::Node;

impl Admin for Node {
    async fn get_cluster_overview(
        &self,
        _request: Request<GetClusterOverviewRequest>,
    ) -> RpcResult<GetClusterOverviewResponse> {
        let status = self.control_group().status();
        let leader = status.leader.and_then(|id| status.membership.members.get(&id));
        let group_leaders = leader.map(|member| GroupLeader {
            raft_group_id: self.control_group().id().get(),
            leader_node_id: member.name.to_string(),
            leader_term: status.term.get(),
        });
        let identity = |name: &NodeName, address: &PeerAddress| NodeIdentity {
            node_id: name.to_string(),
            grpc_address: address.to_string(),
        };
        let members = status.membership.members.values();
        Ok(Response::new(GetClusterOverviewResponse {
            self_: Some(identity(&self.config.node_name, &self.config.advertise)),
            members: members.map(|member| identity(&member.name, &member.address)).collect(),
            group_leaders: group_leaders.into_iter().collect(),
            aggregate_qps: 0,
            capabilities: [("stale_reads".to_owned(), true)].into(),
        }))
    }

    async fn get_raft_groups(
        &self,
        _request: Request<GetRaftGroupsRequest>,
    ) -> RpcResult<GetRaftGroupsResponse> {
        let status = self.control_group().status();
        let leader = status.leader.and_then(|id| status.membership.members.get(&id));
        let contact = status.progress.iter().filter_map(|progress| progress.last_contact).min();
        let contact_ms = contact.map_or(0, millis);
        let now = self.clock.unix_ms();
        let group = RaftGroupState {
            raft_group_id: self.control_group().id().get(),
            leader_node_id: leader.map_or_default(|member| member.name.to_string()),
            leader_term: status.term.get(),
            commit_index: index(status.committed),
            applied_index: index(status.applied),
            last_contact_unix_ms: i64::try_from(now.saturating_sub(contact_ms)).unwrap_or(i64::MAX),
        };
        Ok(Response::new(GetRaftGroupsResponse { groups: vec![group] }))
    }
}
