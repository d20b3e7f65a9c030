//! The calls with which a replica gets data from another replica of its group.

use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{
    CopyRequest, CopyResponse, EntriesRequest, EntriesResponse, LogRepair, Member, PeerError,
};
use elastickv_fsm::serialized;
use elastickv_proto::v1;
use elastickv_store::{Call, Procedure, StoreError, Transport};
use elastickv_types::GroupId;

use super::{Peers, unreachable};

#[derive(Debug)]
pub struct CopyData;

impl Procedure for CopyData {
    const NAME: &'static str = "replica.copy";
    type Request = (GroupId, CopyRequest);
    type Response = CopyResponse;

    async fn execute(
        &self,
        Call { router, .. }: Call<'_>,
        (group, request): &Self::Request,
    ) -> Result<CopyResponse, StoreError> {
        Ok(match router.groups().by_id(*group) {
            Some(replica) => replica.handle().handle_copy(request.clone()).await,
            None => CopyResponse::Failed("it has no running replica".to_owned()),
        })
    }
}

impl Peers {
    /// A call goes to a node, but a member of a data group has the store id of its replica.
    fn node_of(&self, member: &Member) -> Member {
        let node = self.control.get().and_then(|control| control.upgrade()?.member(member.id()));
        node.unwrap_or_else(|| member.clone())
    }

    pub fn log_repair(&self, group: GroupId) -> Option<Arc<LogRepair>> {
        self.log_repairs.lock().get(&group)?.upgrade()
    }

    pub(super) async fn request_entries(
        &self,
        group: GroupId,
        from: &Member,
        request: EntriesRequest,
        within: Duration,
    ) -> Result<EntriesResponse, PeerError> {
        let node = self.node_of(from);
        let envelope = Some(self.envelope(GroupId::CONTROL, &node));
        let request = v1::CopyEntriesRequest { envelope, request: serialized::encode(&(group, request)) };
        let mut client = self.bulk_client(&node)?;
        let answer = self.wait_for_response(&node, within, client.copy_entries(request)).await;
        self.replace_bulk_after_timeout(&node, &answer);
        serialized::decode(&answer?.response)
            .ok_or_else(|| unreachable(from.name.as_str(), &from.address, "invalid response"))
    }

    pub(super) async fn request_copy(
        &self,
        group: GroupId,
        from: &Member,
        request: CopyRequest,
        within: Duration,
    ) -> Result<CopyResponse, PeerError> {
        let transport: &(dyn Transport + 'static) = self;
        let response =
            tokio::time::timeout(within, transport.call::<CopyData>(&self.node_of(from), &(group, request)))
                .await;
        response
            .map_err(|_| PeerError::Timeout { member: from.name.to_string(), after: within })?
            .map_err(|error| unreachable(from.name.as_str(), &from.address, error.to_string()))
    }
}
