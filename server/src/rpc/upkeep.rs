//! The leader of the control group judges the health of the cluster: for requests, and regularly for the metrics. It
//! also looks after the voters (ADR 94).

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{CallRecord, Subject};
use elastickv_health::{Health, VoterChange, next_voter_change};
use elastickv_lifecycle::Operations;
use elastickv_proto::v1::DescribeResponse;
use elastickv_ranges::DEFAULT_SETTINGS;
use elastickv_store::{Call, Procedure, StoreError};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::worker::WorkerError;
use elastickv_types::FullNodeId;
use futures_util::future::join_all;
use prost::Message;
use tokio::time::Instant;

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

impl Node {
    async fn describe_members(&self, members: impl Iterator<Item = FullNodeId>) -> Vec<DescribeResponse> {
        let timeout = self.control_group().config().longest_election_timeout();
        // This instance only names the procedure. Each member executes its own.
        let procedure = Describe(Weak::new());
        let others = members.filter(|member| *member != self.me());
        let answers =
            join_all(others.map(|member| self.store.call_member(&procedure, member, &(), timeout))).await;
        answers.into_iter().flatten().flat_map(DescribeResponse::decode).chain([describe(self)]).collect()
    }

    /// A caller leaves out the members that it knows to be silent, because they would cause a delay. Concurrent callers
    /// share one judgement.
    pub(super) async fn judge_health(&self, members: Vec<FullNodeId>) -> Arc<Health> {
        let requested = Instant::now();
        let mut latest = self.requested_health.lock().await;
        if let Some((_, health)) = latest.as_ref().filter(|(began, _)| *began > requested) {
            return health.clone();
        }
        let began = Instant::now();
        let answers = self.describe_members(members.into_iter()).await;
        let health = Arc::new(Health::judge(&Vec::from_iter(&answers)));
        *latest = Some((began, health.clone()));
        health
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
    let answers = node.describe_members(status.membership.members.keys().copied()).await;
    let answers = Vec::from_iter(&answers);
    *node.health.lock() = Some((status.term, Arc::new(Health::judge(&answers))));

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
    let demoted = demote.map(|name| Subject::from("in place of").and(Subject::named("node", &name)));
    let subject = Subject::named("node", &promote).and(demoted.unwrap_or_default());
    node.store.journal().record(CallRecord::of_cluster("PromoteLearner", subject), "Ok");
    Ok(())
}
