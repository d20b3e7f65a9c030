//! Finds groups for data that does not come from another group, but from a backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_fsm::{CatalogCommand, Ownership, OwnershipCommand, RangeRejection};
use elastickv_placement::{self as placement, NodeHealth};
use elastickv_store::{Call, Procedure, StoreError};
use elastickv_txn::ReadFailure;
use elastickv_types::key_spaces::partition_of;
use elastickv_types::{FullNodeId, GroupId, Span, SpanSet, Timestamp};
use futures_util::future::try_join_all;

use super::ControlLeader;
use super::moves::check_target;
use super::planning::Hold;
use super::recovery::ELECTION_LIMIT;
use crate::{RangesError, mover};

pub(super) struct ReadOwnership;

impl Procedure for ReadOwnership {
    const NAME: &'static str = "ranges.ownership";
    type Request = ();
    type Response = Ownership;

    async fn execute(&self, Call { group, .. }: Call<'_>, (): &()) -> Result<Ownership, StoreError> {
        group.handle().wait_for_acknowledged_writes().await.map_err(ReadFailure::from)?;
        Ok(group.handle().with_state(|state| Ownership::clone(&state.ownership)))
    }
}

impl ControlLeader {
    async fn ownership(&self, group: GroupId) -> Result<Ownership, RangesError> {
        let answer = self.parts.store.call_group(&ReadOwnership, group, &(), ELECTION_LIMIT).await;
        answer.map_err(|error| RangesError::failed(format!("group {group}: {error}")))
    }

    /// Asks the leader of each group that has replicas.
    pub async fn ownership_of_groups(&self) -> Result<BTreeMap<GroupId, Ownership>, RangesError> {
        let groups = Vec::from_iter(self.catalog().hosted_groups());
        let answers = try_join_all(groups.iter().map(|group| self.ownership(*group))).await?;
        Ok(groups.into_iter().zip(answers).collect())
    }

    /// The keys that a recovery has left without a group.
    pub async fn unowned_keys(&self) -> Result<SpanSet, RangesError> {
        // Without this lock, a whole move could happen between the answers of two groups.
        let _no_moves = self.recovery.write().await;
        let moving: SpanSet = self.catalog().moves.values().map(|recorded| recorded.span.clone()).collect();
        let groups = self.ownership_of_groups().await?;
        Ok(groups.values().fold(SpanSet::all().without(&moving), |rest, group| rest.without(&group.owned)))
    }

    /// Creates a group for keys that have none. If few nodes are left, it has fewer replicas than usual.
    pub async fn create_group_for_lost_keys(&self) -> Result<GroupId, RangesError> {
        let no_room = || RangesError::failed("no node has room for another group");
        let mut cluster = self.describe(&self.complete_survey().await?).ok_or_else(no_room)?;
        let live = cluster.nodes.values().filter(|node| node.state == NodeHealth::Live).count();
        cluster.settings.replicas = cluster.settings.replicas.min(live).max(1);
        let group = self.create_group(placement::new_groups(&cluster, 1).pop().ok_or_else(no_room)?).await?;
        self.while_busy(|| async { Ok(check_target(&self.catalog(), group)?) }).await?;
        Ok(group)
    }

    async fn create_group(&self, nodes: Vec<FullNodeId>) -> Result<GroupId, RangesError> {
        loop {
            let group = self.catalog().next_group();
            match self.propose(CatalogCommand::CreateGroup { group, nodes: nodes.clone() }).await {
                // Another group has taken the id.
                Err(RangesError::Rejected(RangeRejection::InvalidNewGroup(_))) if !nodes.is_empty() => {}
                created => {
                    self.parts.wake.notify_one();
                    return created.map(|_| group);
                }
            }
        }
    }

    /// Makes a group serve keys that no other group owns. Idempotent.
    pub async fn assign(&self, keys: &SpanSet, group: GroupId) -> Result<(), RangesError> {
        let Ownership { owned, last_move, .. } = self.ownership(group).await?;
        for span in keys.without(&owned).iter().cloned() {
            let command = OwnershipCommand::Reassign { span, is_owned: true, last_move };
            mover::propose(&self.parts.store, group, &command).await.map_err(RangesError::failed)?;
        }
        self.record_owner(keys, group).await
    }

    pub(super) async fn record_owner(&self, keys: &SpanSet, group: GroupId) -> Result<(), RangesError> {
        let mut recorded = self.catalog().keys_by_group(keys);
        recorded.remove(&group);
        for span in recorded.values().flat_map(SpanSet::iter) {
            self.split_at_ends(span).await?;
            self.propose(CatalogCommand::Assign { span: span.clone(), group }).await?;
        }
        Ok(())
    }

    /// The balancer may merge these ranges again later.
    async fn split_at_ends(&self, span: &Span) -> Result<(), RangesError> {
        for key in [&span.start, &span.end].into_iter().filter(|key| !key.is_empty()) {
            self.holds.lock().add(Hold::SplitForLoad(key.clone()));
            let split =
                || CatalogCommand::Split { key: key.clone(), at: Timestamp::ZERO, expected_version: None };
            self.while_busy(|| self.propose(split())).await?;
        }
        Ok(())
    }

    /// Divides the keys of an empty cluster among groups on all nodes, before `bytes` of data arrive. Each of the
    /// sorted `samples` stands for the same amount of that data.
    pub async fn spread(self: &Arc<Self>, samples: &[Bytes], bytes: u64) -> Result<(), RangesError> {
        let Some(cluster) = self.describe(&self.complete_survey().await?) else { return Ok(()) };
        let wanted = samples.len().min(bytes.div_ceil(cluster.settings.range_bytes) as usize);
        if wanted < 2 || cluster.nodes.len() <= cluster.settings.replicas {
            return Ok(());
        }
        let mut groups = Vec::from_iter(self.catalog().hosted_groups().skip(1).take(wanted));
        for nodes in placement::new_groups(&cluster, wanted - groups.len()) {
            groups.push(self.create_group(nodes).await?);
        }
        let boundary = |number: usize| {
            let sample = samples.get(number * samples.len() / groups.len()).filter(|_| number > 0);
            sample.map_or_default(|key| Bytes::copy_from_slice(partition_of(key)))
        };
        for (number, &group) in groups.iter().enumerate() {
            let span = Span { start: boundary(number), end: boundary(number + 1) };
            if !span.keys().is_empty() {
                self.holds.lock().add(Hold::Moved(span.clone(), group));
                self.split_at_ends(&span).await?;
                self.while_busy(|| self.try_move(&span, group)).await?;
            }
        }
        Ok(())
    }
}
