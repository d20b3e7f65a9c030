//! Continues with the survivors after groups have lost their majority for good (ADR 85).
//!
//! Each step is idempotent, and depends only on the current state. So a second recovery finishes an interrupted one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use elastickv_consensus::MembershipChangeError;
use elastickv_fsm::{CatalogCommand, Ownership, OwnershipCommand, RangeMove, Transfer};
use elastickv_store::{Call, Procedure, Store, StoreError};
use elastickv_types::{FullNodeId, GroupId, NodeName, SpanSet, Term, Timestamp};
use tokio::time::{Instant, sleep, timeout};

use super::assessment::DamagedGroup;
use super::{Balancer, ControlLeader};
use crate::RangesError;
use crate::mover::{self, MoveError};

/// A group needs one election, and must apply the rest of its log.
pub(super) const ELECTION_LIMIT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct ForceMembership;

impl Procedure for ForceMembership {
    const NAME: &'static str = "recovery.force-membership";
    type Request = (GroupId, BTreeSet<FullNodeId>, Term);
    type Response = Result<(), String>;

    async fn execute(
        &self,
        call: Call<'_>,
        (id, survivors, term): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        let group = call.router.groups().by_id(*id).ok_or(StoreError::NoLeader)?;
        let complete_up_to = group.handle().with_state(|state| state.applied_up_to());
        tracing::warn!(group = %id, %complete_up_to, "a recovery continues with this replica; later writes may be lost");
        Ok(group.handle().force_membership(survivors, *term).await.map_err(|error| error.to_string()))
    }
}

/// Lets a replica that has lost its vote continue, although too few voters can tell it their terms.
pub(super) struct ReplaceLostVote;

impl Procedure for ReplaceLostVote {
    const NAME: &'static str = "recovery.replace-lost-vote";
    type Request = (GroupId, Term);
    type Response = ();

    async fn execute(&self, call: Call<'_>, (id, term): &Self::Request) -> Result<(), StoreError> {
        let group = call.router.groups().by_id(*id).ok_or(StoreError::NoLeader)?;
        while !group.handle().replace_lost_vote(*term, None).await.map_err(|_| StoreError::NoLeader)? {
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }
}

async fn force(
    store: &Store,
    group: GroupId,
    source: &NodeName,
    damage: &DamagedGroup,
) -> Result<(), RangesError> {
    for &member in &damage.without_vote {
        store.call_member(&ReplaceLostVote, member, &(group, damage.highest_term), ELECTION_LIMIT).await?;
    }
    // These members are now in the next term.
    let highest_term = Term::new(damage.highest_term.get() + u64::from(!damage.without_vote.is_empty()));
    let request = (group, damage.survivors.clone(), highest_term);
    let forced = store.call_member(&ForceMembership, source.full_id(), &request, ELECTION_LIMIT).await?;
    forced.map_err(|reason| {
        RangesError::RecoveryRefused(format!("group {group} cannot continue on {source}: {reason}"))
    })
}

impl Balancer {
    /// Gives the control group a quorum again, if it has none without the lost members. Works on any member.
    pub async fn recover_control_group(&self, lost: &BTreeSet<NodeName>) -> Result<(), RangesError> {
        let (assessment, control) = (self.assess(lost).await?, self.parts.control());
        let Some(damage @ DamagedGroup { source: Some(source), .. }) =
            assessment.groups.get(&GroupId::CONTROL)
        else {
            return Ok(());
        };
        force(&self.parts.store, GroupId::CONTROL, source, damage).await?;
        let is_applied = async {
            while control.applied().last.is_none_or(|last| last.term <= damage.highest_term) {
                sleep(RETRY_PAUSE).await;
            }
            control.wait_for_state(|_| lost.iter().all(|name| !control.is_member(name.full_id()))).await
        };
        Ok(timeout(ELECTION_LIMIT, is_applied).await.map_err(|_| StoreError::NoLeader)??)
    }

    /// Removes the lost members, and recovers the data groups.
    pub async fn recover_data_groups(&self, lost: &BTreeSet<NodeName>) -> Result<(), RangesError> {
        let (leader, control) = (self.leader().await?, self.parts.control());
        let _no_moves = leader.recovery.write().await;
        let assessment = self.assess_completely(lost).await?;
        // This comes first, so that the survivors refuse the lost members before their logs diverge.
        for name in lost.iter().filter(|name| control.is_member(name.full_id())) {
            self.remove_member(name).await?;
        }
        for (&group, damage) in assessment.groups.iter().filter(|(group, _)| **group != GroupId::CONTROL) {
            match &damage.source {
                Some(source) => {
                    // If their files became readable, they could elect a second leader.
                    leader.remove_replicas(group, |node| damage.broken.contains(node)).await?;
                    force(&self.parts.store, group, source, damage).await?
                }
                None => {
                    tracing::warn!(%group, "a recovery gives up a group that has no replica left");
                    leader.remove_replicas(group, |_| true).await?
                }
            }
        }
        leader.end_all_moves().await?;
        let agreed = leader.agree_on_owners().await;
        self.parts.wake.notify_one();
        agreed
    }

    /// The previous change of the membership may not have ended yet.
    async fn remove_member(&self, name: &NodeName) -> Result<(), RangesError> {
        let (control, deadline) = (self.parts.control(), Instant::now() + ELECTION_LIMIT);
        loop {
            match control.remove(name.full_id(), None).await {
                Err(MembershipChangeError::InProgress) if Instant::now() < deadline => {
                    sleep(RETRY_PAUSE).await
                }
                removed => return removed.map(drop).map_err(RangesError::failed),
            }
        }
    }
}

impl ControlLeader {
    /// Lets the groups serve their stale keys, unless a backup that ends at `backup_until` is newer.
    pub async fn release_stale_keys(&self, backup_until: Timestamp) -> Result<(), RangesError> {
        for (group, ownership) in self.ownership_of_groups().await? {
            if !ownership.stale.is_empty() {
                self.try_step(group, OwnershipCommand::ReleaseStale { backup_until }).await?;
            }
        }
        Ok(())
    }

    pub async fn stale_keys(&self) -> Result<SpanSet, RangesError> {
        let groups = self.ownership_of_groups().await?;
        Ok(groups.values().fold(SpanSet::default(), |all, group| all.union(&group.stale_keys())))
    }

    async fn remove_replicas(
        &self,
        group: GroupId,
        is_lost: impl Fn(&FullNodeId) -> bool,
    ) -> Result<(), RangesError> {
        let replicas = self.catalog().groups.get(&group).map_or_default(|it| it.replicas.clone());
        for (node, replica) in replicas.into_iter().filter(|(node, _)| is_lost(node)) {
            self.propose(CatalogCommand::RemoveReplica { group, node, replica: replica.id }).await?;
        }
        Ok(())
    }

    /// A rejection means that the move has got further, which the ownership then shows.
    async fn try_step(&self, group: GroupId, command: OwnershipCommand) -> Result<(), RangesError> {
        match mover::propose(&self.parts.store, group, &command).await {
            Ok(()) | Err(MoveError::Rejected(_)) => Ok(()),
            Err(error) => Err(RangesError::failed(format!("group {group}: {error}"))),
        }
    }

    /// Any group may have lost the end of its log, so the usual conclusion of a move could give keys two owners.
    async fn end_all_moves(&self) -> Result<(), RangesError> {
        let (catalog, groups) = (self.catalog(), self.ownership_of_groups().await?);
        for (&id, RangeMove { span, to, .. }) in
            catalog.moves.iter().filter(|(_, it)| groups.contains_key(&it.to))
        {
            self.try_step(*to, OwnershipCommand::CancelImport { id, span: span.clone() }).await?;
        }
        for (&id, RangeMove { span, from, .. }) in
            catalog.moves.iter().filter(|(_, it)| groups.contains_key(&it.from))
        {
            self.try_step(*from, OwnershipCommand::CancelExport { id, span: span.clone() }).await?;
        }
        for (group, import) in groups.into_iter().filter_map(|(group, it)| Some((group, it.import?))) {
            self.try_step(group, OwnershipCommand::CancelImport { id: import.id, span: import.span }).await?;
        }
        // From here on, no group adopts keys.
        let groups = self.ownership_of_groups().await?;
        for (&group, ownership) in &groups {
            if let Some(Transfer { id, span }) = ownership.export.clone() {
                let has_adopted =
                    |other: &Ownership| other.last_adopted >= Some(id) && other.owned.covers(span.keys());
                let moved = groups.iter().any(|(other, it)| *other != group && has_adopted(it));
                let end = if moved {
                    OwnershipCommand::EndExport { id, span, moved }
                } else {
                    OwnershipCommand::ReclaimExport { id }
                };
                self.try_step(group, end).await?;
            }
        }
        for &id in catalog.moves.keys() {
            self.propose(CatalogCommand::EndMove { id, moved: false }).await?;
        }
        Ok(())
    }

    /// Leaves each key with one owner, and records the owners in the catalog.
    async fn agree_on_owners(&self) -> Result<(), RangesError> {
        let mut groups = Vec::from_iter(self.ownership_of_groups().await?);
        groups.sort_by_key(|(_, ownership)| Reverse(ownership.last_adopted));
        let (mut unowned, mut owners) = (SpanSet::all(), BTreeMap::new());
        for (group, Ownership { owned, last_move, .. }) in groups {
            for span in owned.without(&unowned).iter().cloned() {
                let command = OwnershipCommand::Reassign { span, is_owned: false, last_move };
                mover::propose(&self.parts.store, group, &command).await.map_err(RangesError::failed)?;
            }
            owners.insert(group, owned.intersection(&unowned));
            unowned = unowned.without(&owned);
        }
        for (group, owned) in owners {
            self.record_owner(&owned, group).await?;
        }
        Ok(())
    }
}
