//! The leader of the control group regularly judges the health of the cluster, and looks after the voters (ADR 94).

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use elastickv_health::{Health, VoterChange, next_voter_change};
use elastickv_lifecycle::Operations;
use elastickv_proto::v1::DescribeResponse;
use elastickv_ranges::DEFAULT_SETTINGS;
use elastickv_store::{Call, Procedure, StoreError};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::worker::WorkerError;
use prost::Message;

use super::cluster::describe;
use super::raft_admin::RaftAdminService;
use crate::convert::index;
use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(5);

struct Describe(Weak<Node>);

impl Procedure for Describe {
    const NAME: &'static str = "health.describe";
    type Request = ();
    /// A [`DescribeResponse`].
    type Response = Bytes;

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<Bytes, StoreError> {
        Ok(describe(&*self.0.upgrade().ok_or(StoreError::Stopping)?).encode_to_vec().into())
    }
}

pub(super) fn start(node: &Arc<Node>, operations: &Arc<Operations>) {
    node.store.register(Arc::new(Describe(Arc::downgrade(node))));
    let admin = Arc::new(RaftAdminService { node: node.clone(), operations: operations.clone() });
    node.control_group().repeat_while_leading("voters", INTERVAL, admin, round);
}

async fn round(admin: Arc<RaftAdminService>) -> Result<(), WorkerError> {
    let node = &admin.node;
    let status = node.control_group().status();
    let others = node.store.call_members::<Describe>(&()).await;
    let mut answers =
        Vec::from_iter(others.into_iter().flat_map(|(_, answer)| DescribeResponse::decode(answer)));
    answers.push(describe(node));
    let answers = Vec::from_iter(&answers);
    *node.health.lock() = Some((status.term, Health::judge(&answers)));

    let has_removed_members = node.control_group().admitted().len() > status.membership.members.len();
    let dead_after_ms = node.store.groups().catalog().placement.unwrap_or(DEFAULT_SETTINGS).dead_after_ms;
    let change = next_voter_change(&answers, has_removed_members, dead_after_ms);
    let Some(VoterChange { promote, demote }) = change.filter(|_| !SafetyRule::VoterUpkeep.is_disabled())
    else {
        return Ok(());
    };
    let learner = promote.parse().map_err(WorkerError::permanent)?;
    let voter = demote.as_deref().map(str::parse).transpose().map_err(WorkerError::permanent)?;
    let promoted = admin.promote(&learner, voter.as_ref(), index(status.membership_id)).await;
    promoted
        .map_err(|error| WorkerError::permanent(error.message).context(format!("promoting {promote}")))?;
    tracing::warn!(promoted = promote, demoted = demote, "changed the voters");
    Ok(())
}
