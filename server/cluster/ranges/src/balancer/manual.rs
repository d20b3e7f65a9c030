//! The changes that an operator requests. They also work while placement is paused or not enabled.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{
    Catalog, CatalogCommand, DataGroup, PlacementSettings, RangeDescriptor, RangeMove, RangeRejection,
    ReplicaState, check_catalog_command,
};
use elastickv_store::StoreError;
use elastickv_types::{FullNodeId, GroupId, LogIndex, NodeName, RangeId, Span, Timestamp};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use super::planning::Hold;
use super::tasks::Task;
use super::{ControlLeader, PlacementStatus, Survey};
use crate::RangesError;

pub const DEFAULT_SETTINGS: PlacementSettings =
    PlacementSettings { replicas: 3, range_bytes: 64 << 20, dead_after_ms: 300_000, paused: false };

const MAX_REPLICAS: u8 = 9;
const MIN_RANGE_BYTES: u64 = 4 << 10;
const CONCURRENT_SPLITS: usize = 64;

/// How long a request waits while other moves block it.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub enum MoveTarget {
    Group(GroupId),
    Nodes(BTreeSet<NodeName>),
}

fn require(condition: bool, problem: String) -> Result<(), RangesError> {
    if condition { Ok(()) } else { Err(RangesError::InvalidPlacement(problem)) }
}

/// A data group with replicas on exactly these nodes. Prefers `current`.
fn find_group(catalog: &Catalog, names: &BTreeSet<NodeName>, current: GroupId) -> Option<GroupId> {
    let nodes: BTreeSet<FullNodeId> = names.iter().map(NodeName::full_id).collect();
    let has_nodes = |group: &DataGroup| {
        let staying = group.replicas.iter().filter(|(_, replica)| replica.state != ReplicaState::Leaving);
        staying.map(|(node, _)| node).eq(&nodes)
    };
    let matching = catalog.groups.iter().filter(|(_, group)| has_nodes(group)).map(|(id, _)| *id);
    matching.min_by_key(|group| *group != current)
}

impl ControlLeader {
    /// Enables placement or changes its settings. Returns the status with these settings, even in a dry run.
    pub async fn configure(
        &self,
        settings: PlacementSettings,
        dry_run: bool,
    ) -> Result<PlacementStatus, RangesError> {
        self.check_settings(settings)?;
        if !dry_run {
            self.propose(CatalogCommand::Configure(settings)).await?;
            self.parts.wake.notify_one();
        }
        Ok(self.status(&Survey { settings: Some(settings), ..Survey::clone(&*self.survey().await?) }))
    }

    pub fn check_settings(&self, settings: PlacementSettings) -> Result<(), RangesError> {
        let PlacementSettings { replicas, range_bytes, dead_after_ms, .. } = settings;
        let election_timeout = self.parts.control().config().election_timeout;
        require(
            (1..=MAX_REPLICAS).contains(&replicas),
            format!("the number of replicas must be 1 to {MAX_REPLICAS}"),
        )?;
        require(
            range_bytes >= MIN_RANGE_BYTES,
            format!("the range size must be at least {MIN_RANGE_BYTES} bytes"),
        )?;
        require(
            Duration::from_millis(dead_after_ms) >= election_timeout,
            format!("the dead-node timeout must be at least the election timeout, {election_timeout:?}"),
        )
    }

    /// Makes each key the start of a range. Returns the number of new ranges.
    pub async fn split_all(&self, keys: Vec<Bytes>) -> Result<u64, RangesError> {
        keys.iter().try_for_each(|key| self.check_key(key))?;
        let splits =
            stream::iter(keys).map(|key| async move { self.while_busy(|| self.split(&key, None)).await });
        let count = |sum, is_new| async move { Ok(sum + u64::from(is_new)) };
        splits.buffer_unordered(CONCURRENT_SPLITS).try_fold(0, count).await
    }

    /// The preview of [`Self::split_all`].
    pub fn check_splits(&self, keys: &[Bytes]) -> Result<(), RangesError> {
        let catalog = self.catalog();
        for key in keys {
            self.check_key(key)?;
            let split =
                CatalogCommand::Split { key: key.clone(), at: Timestamp::ZERO, expected_version: None };
            match check_catalog_command(&catalog, split) {
                // The real request waits for the end of the move.
                Ok(()) | Err(RangeRejection::RangeMoving(_)) => {}
                Err(rejection) => return Err(rejection.into()),
            }
        }
        Ok(())
    }

    /// Returns false if the key already starts a range.
    pub async fn split(&self, key: &Bytes, expected_version: Option<LogIndex>) -> Result<bool, RangesError> {
        self.check_key(key)?;
        let at = self.parts.store.groups().control().clock().now();
        Ok(self.propose(CatalogCommand::Split { key: key.clone(), at, expected_version }).await?.changed)
    }

    fn check_key(&self, key: &[u8]) -> Result<(), StoreError> {
        Ok(self.parts.store.groups().control().limits().check_key(key)?)
    }

    /// Returns both ranges.
    pub fn check_merge(
        &self,
        left: RangeId,
        right: RangeId,
    ) -> Result<(RangeDescriptor, RangeDescriptor), RangesError> {
        let (first, second) = (self.range(left)?, self.range(right)?);
        if first.span.end.is_empty() || first.span.end != second.span.start {
            return Err(RangeRejection::NotAdjacent { left, right }.into());
        }
        Ok((first, second))
    }

    /// The merged range has the id of the left one.
    pub async fn merge(
        self: &Arc<Self>,
        left: RangeId,
        right: RangeId,
    ) -> Result<RangeDescriptor, RangesError> {
        let (first, second) = self.check_merge(left, right)?;
        let span = Span { start: first.span.start.clone(), end: second.span.end.clone() };
        self.holds.lock().add(Hold::Merged(span.clone()));
        if first.group != second.group {
            let survey = self.survey().await?;
            // The smaller range moves, but never into the control group.
            let cost = |range: &RangeDescriptor| {
                (range.group != GroupId::CONTROL, survey.bytes([range].into_iter()))
            };
            let (moved, to) =
                if cost(&first) < cost(&second) { (&first, second.group) } else { (&second, first.group) };
            self.holds.lock().add(Hold::Moved(span, to));
            self.while_busy(|| self.try_move(&moved.span, to)).await?;
        }
        self.while_busy(|| self.propose(CatalogCommand::Merge { left, right })).await?;
        self.range(left)
    }

    /// Returns the range as it was before the move.
    pub async fn move_range(
        self: &Arc<Self>,
        id: RangeId,
        target: MoveTarget,
    ) -> Result<RangeDescriptor, RangesError> {
        let range = self.range(id)?;
        let to = match target {
            MoveTarget::Group(group) => group,
            MoveTarget::Nodes(names) => self.find_or_create_group(&names, range.group).await?,
        };
        self.check_destination(&range, to)?;
        self.holds.lock().add(Hold::Moved(range.span.clone(), to));
        self.while_busy(|| self.try_move(&range.span, to)).await?;
        Ok(range)
    }

    /// The preview of [`Self::move_range`].
    pub async fn check_move(&self, id: RangeId, target: MoveTarget) -> Result<(), RangesError> {
        let range = self.range(id)?;
        let to = match target {
            MoveTarget::Group(group) => group,
            MoveTarget::Nodes(names) => match find_group(&self.catalog(), &names, range.group) {
                Some(group) => group,
                None => return self.check_new_group(&names).await,
            },
        };
        self.check_destination(&range, to)?;
        let survey = self.complete_survey().await?;
        // The real request finds this only after it has waited for the group.
        let has_majority = |group| {
            let replicas = survey.replica_states(group);
            2 * replicas.keys().filter(|node| survey.report(**node).is_some()).count() > replicas.len()
        };
        match [range.group, to].into_iter().find(|group| *group != GroupId::CONTROL && !has_majority(*group))
        {
            Some(group) if to != range.group => {
                Err(RangesError::Failed(format!("too few replicas of group {group} answer")))
            }
            _ => Ok(()),
        }
    }

    fn check_destination(&self, range: &RangeDescriptor, to: GroupId) -> Result<(), RangesError> {
        if to != range.group {
            require(to != GroupId::CONTROL, "a range cannot move to the control group".to_owned())?;
            self.catalog().groups.get(&to).ok_or(RangeRejection::UnknownGroup(to))?;
        }
        Ok(())
    }

    fn range(&self, id: RangeId) -> Result<RangeDescriptor, RangesError> {
        Ok(self.catalog().range(id).cloned().ok_or(RangeRejection::UnknownRange(id))?)
    }

    pub(super) async fn try_move(self: &Arc<Self>, span: &Span, to: GroupId) -> Result<(), RangesError> {
        // The balancer may have split the range, and moved a part of it, while this request was waiting.
        while let Some(part) = self.catalog().segments(span.keys()).into_iter().find(|part| part.group != to)
        {
            let claim = self.claim(Task::Move(part.group)).ok_or(RangeRejection::GroupBusy(part.group))?;
            let running = self.start_move(claim, RangeMove { span: part.span, from: part.group, to }).await?;
            running.await.map_err(RangesError::failed)??;
            // A long move may have outlasted the hold.
            self.holds.lock().add(Hold::Moved(span.clone(), to));
        }
        Ok(())
    }

    pub(super) async fn while_busy<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, RangesError>
    where
        F: Future<Output = Result<T, RangesError>>,
    {
        let deadline = Instant::now() + BUSY_TIMEOUT;
        loop {
            match attempt().await {
                Err(RangesError::Rejected(RangeRejection::GroupBusy(_) | RangeRejection::RangeMoving(_)))
                    if Instant::now() < deadline => {}
                result => return result,
            }
            tokio::time::sleep(self.heartbeat() / 4).await;
        }
    }

    async fn find_or_create_group(
        &self,
        names: &BTreeSet<NodeName>,
        current: GroupId,
    ) -> Result<GroupId, RangesError> {
        let nodes: BTreeSet<FullNodeId> = names.iter().map(NodeName::full_id).collect();
        loop {
            let catalog = self.catalog();
            if let Some(group) = find_group(&catalog, names, current) {
                return Ok(group);
            }
            self.check_new_group(names).await?;
            // Only placement repairs and drains data groups.
            if self.catalog().placement.is_none() {
                let replicas = u8::try_from(nodes.len()).unwrap_or(u8::MAX);
                self.configure(PlacementSettings { replicas, paused: true, ..DEFAULT_SETTINGS }, false)
                    .await?;
            }
            let (group, nodes) = (catalog.next_group(), nodes.iter().copied().collect());
            match self.propose(CatalogCommand::CreateGroup { group, nodes }).await {
                // Another group has taken the id.
                Err(RangesError::Rejected(RangeRejection::InvalidNewGroup(_))) => {}
                created => {
                    self.parts.wake.notify_one();
                    return created.map(|_| group);
                }
            }
        }
    }

    /// Groups are never deleted. So a group is created only if it can work.
    async fn check_new_group(&self, names: &BTreeSet<NodeName>) -> Result<(), RangesError> {
        require(!names.is_empty(), "name the nodes or the group to which the range moves".to_owned())?;
        let survey = self.complete_survey().await?;
        for name in names {
            let member = survey.members.get(&name.full_id());
            let member = member.ok_or_else(|| RangesError::UnknownMember(name.clone()))?;
            member.current_report().ok_or_else(|| RangesError::Failed(format!("{name} does not answer")))?;
        }
        let replicas = survey.settings.map_or(names.len(), |settings| settings.replicas.into());
        require(
            names.len() == replicas,
            format!("each group has {replicas} replicas, so name {replicas} nodes"),
        )
    }
}
