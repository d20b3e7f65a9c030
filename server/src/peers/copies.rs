//! The calls with which a replica gets data from another replica of its group.

use std::time::Duration;

use elastickv_consensus::{CopyRequest, CopyResponse, Member, PeerError};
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
    pub(super) async fn request_copy(
        &self,
        group: GroupId,
        from: &Member,
        request: CopyRequest,
        within: Duration,
    ) -> Result<CopyResponse, PeerError> {
        // A call goes to a node, but a member of a data group has the store id of its replica.
        let node = self.control.get().and_then(|control| control.upgrade()?.member(from.id()));
        let transport: &(dyn Transport + 'static) = self;
        let response = tokio::time::timeout(
            within,
            transport.call::<CopyData>(node.as_ref().unwrap_or(from), &(group, request)),
        )
        .await;
        response
            .map_err(|_| PeerError::Timeout { member: from.name.to_string(), after: within })?
            .map_err(|error| unreachable(from.name.as_str(), &from.address, error.to_string()))
    }
}
