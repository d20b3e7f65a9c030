//! Changes of the catalog. A repeated command changes nothing, or is rejected.

use elastickv_types::{FullNodeId, GroupId, LogIndex, MoveId, RangeId, ReplicaId, Span, Timestamp};

use super::range_answer::RangeRejection;
use crate::command::CatalogCommand;
use crate::state::{
    Catalog, CatalogChange, CatalogReplica, GroupState, PlannedAction, RangeDescriptor, RangeMove,
    ReplicaState,
};

type Changes = Result<Vec<CatalogChange>, RangeRejection>;

pub fn plan(
    state: &GroupState,
    at: LogIndex,
    command: CatalogCommand,
) -> Result<Vec<PlannedAction>, RangeRejection> {
    state.control.as_ref().ok_or(RangeRejection::NotControlGroup)?;
    if let CatalogCommand::SaveBackups { expected, state: saved } = command {
        let is_current = state.backups.as_ref().map(|(index, _)| *index) == expected;
        // A slice would keep the whole entry in memory.
        let action = PlannedAction::SetBackups(at, bytes::Bytes::copy_from_slice(&saved));
        return if is_current { Ok(vec![action]) } else { Err(RangeRejection::BackupsChanged) };
    }
    let catalog = &*state.catalog;
    let mut changes = changes(catalog, at, command)?;
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    if !catalog.is_changed() {
        // The initial range has no record yet.
        changes.insert(0, CatalogChange::PutRange(catalog.range_of(&[]).clone()));
    }
    changes.push(CatalogChange::Version(at));
    Ok(changes.into_iter().map(PlannedAction::ChangeCatalog).collect())
}

/// Whether the catalog accepts a command now.
pub fn check(catalog: &Catalog, command: CatalogCommand) -> Result<(), RangeRejection> {
    changes(catalog, catalog.version, command).map(drop)
}

fn changes(catalog: &Catalog, at: LogIndex, command: CatalogCommand) -> Changes {
    let joining = CatalogReplica { id: ReplicaId::new(at.get()), state: ReplicaState::Joining };
    let one_if = |is_needed: bool, change| Ok(is_needed.then_some(change).into_iter().collect());
    match command {
        CatalogCommand::Configure(settings) => {
            one_if(catalog.placement != Some(settings), CatalogChange::Placement(settings))
        }
        CatalogCommand::Split { expected_version: Some(expected), .. } if expected != catalog.version => {
            Err(RangeRejection::CatalogChanged { expected, found: catalog.version })
        }
        CatalogCommand::Split { key, at, .. } => split(catalog, key, at),
        CatalogCommand::Merge { left, right } => merge(catalog, left, right),
        CatalogCommand::CreateGroup { group, nodes }
            if group == catalog.next_group() && !nodes.is_empty() =>
        {
            Ok(nodes.into_iter().map(|node| CatalogChange::Replica(group, node, Some(joining))).collect())
        }
        CatalogCommand::CreateGroup { group, .. } => Err(RangeRejection::InvalidNewGroup(group)),
        CatalogCommand::AddReplica { group, node } => {
            // A group that was given up has no leader that could admit the replica.
            catalog
                .groups
                .get(&group)
                .filter(|it| !it.replicas.is_empty())
                .ok_or(RangeRejection::UnknownGroup(group))?;
            one_if(catalog.replica(group, node).is_none(), CatalogChange::Replica(group, node, Some(joining)))
        }
        CatalogCommand::SetReplicaState { group, node, replica: id, state } => {
            let found = replica(catalog, group, node, id).ok_or(RangeRejection::UnknownReplica(id))?;
            // A node may create a joining replica. So a replica that has voted must never return to that state.
            let is_needed = found.state != state && state != ReplicaState::Joining;
            one_if(is_needed, CatalogChange::Replica(group, node, Some(CatalogReplica { id, state })))
        }
        CatalogCommand::RemoveReplica { group, node, replica: id } => {
            one_if(replica(catalog, group, node, id).is_some(), CatalogChange::Replica(group, node, None))
        }
        CatalogCommand::BeginMove { span, to } => begin_move(catalog, MoveId::new(at.get()), span, to),
        CatalogCommand::EndMove { id, moved } => Ok(end_move(catalog, id, moved)),
        CatalogCommand::Assign { span, group } => assign(catalog, &span, group),
        CatalogCommand::SaveBackups { .. } => Ok(Vec::new()),
    }
}

fn replica(catalog: &Catalog, group: GroupId, node: FullNodeId, id: ReplicaId) -> Option<CatalogReplica> {
    catalog.replica(group, node).filter(|found| found.id == id)
}

fn check_not_moving(catalog: &Catalog, range: &RangeDescriptor) -> Result<(), RangeRejection> {
    match catalog.moves.values().any(|running| running.span.keys().overlaps(range.span.keys())) {
        true => Err(RangeRejection::RangeMoving(range.id)),
        false => Ok(()),
    }
}

fn split(catalog: &Catalog, key: bytes::Bytes, split_at: Timestamp) -> Changes {
    let old = catalog.range_of(&key);
    if old.span.start == key {
        return Ok(Vec::new());
    }
    check_not_moving(catalog, old)?;
    if !catalog.has_room_for(&key) {
        return Err(RangeRejection::TooManyRanges);
    }
    let mut left = RangeDescriptor { generation: old.generation + 1, ..old.clone() };
    let span = Span { start: key.clone(), end: std::mem::replace(&mut left.span.end, key) };
    let right =
        RangeDescriptor { id: catalog.next_range(), span, parent: Some(old.id), split_at, ..left.clone() };
    Ok(vec![CatalogChange::PutRange(left), CatalogChange::PutRange(right)])
}

fn merge(catalog: &Catalog, left: RangeId, right: RangeId) -> Changes {
    let find = |id| catalog.range(id).ok_or(RangeRejection::UnknownRange(id));
    let (left, right) = (find(left)?, find(right)?);
    if left.span.end.is_empty() || left.span.end != right.span.start {
        return Err(RangeRejection::NotAdjacent { left: left.id, right: right.id });
    }
    check_not_moving(catalog, left)?;
    check_not_moving(catalog, right)?;
    if left.group != right.group {
        return Err(RangeRejection::DifferentGroups { left: left.id, right: right.id });
    }
    let span = Span { start: left.span.start.clone(), end: right.span.end.clone() };
    let merged =
        RangeDescriptor { span, generation: left.generation.max(right.generation) + 1, ..left.clone() };
    Ok(vec![CatalogChange::RemoveRange(right.id), CatalogChange::PutRange(merged)])
}

fn begin_move(catalog: &Catalog, id: MoveId, span: Span, to: GroupId) -> Changes {
    catalog.groups.get(&to).ok_or(RangeRejection::UnknownGroup(to))?;
    let from = catalog.range_of(&span.start).group;
    // A move with a group that was given up could never end, and would keep a recovery from assigning its keys.
    if let Some(lost) =
        [from, to].into_iter().find(|group| catalog.hosted_groups().all(|hosted| hosted != *group))
    {
        return Err(RangeRejection::UnknownGroup(lost));
    }
    let is_whole = |range: &RangeDescriptor| range.group == from && span.keys().covers(range.span.keys());
    if span.keys().is_empty() || from == to || !catalog.ranges_in(span.keys()).all(is_whole) {
        return Err(RangeRejection::InvalidMove);
    }
    match [from, to].into_iter().find(|group| catalog.is_moving(*group)) {
        Some(busy) => Err(RangeRejection::GroupBusy(busy)),
        None => Ok(vec![CatalogChange::Move(id, Some(RangeMove { span, from, to }))]),
    }
}

fn assigned(range: &RangeDescriptor, group: GroupId) -> CatalogChange {
    CatalogChange::PutRange(RangeDescriptor { group, generation: range.generation + 1, ..range.clone() })
}

fn assign(catalog: &Catalog, span: &Span, group: GroupId) -> Changes {
    if group != GroupId::CONTROL && !catalog.groups.contains_key(&group) {
        return Err(RangeRejection::UnknownGroup(group));
    }
    let change = |range: &RangeDescriptor| {
        check_not_moving(catalog, range)?;
        let is_whole = span.keys().covers(range.span.keys());
        is_whole.then(|| assigned(range, group)).ok_or(RangeRejection::InvalidMove)
    };
    catalog.ranges_in(span.keys()).filter(|range| range.group != group).map(change).collect()
}

fn end_move(catalog: &Catalog, id: MoveId, moved: bool) -> Vec<CatalogChange> {
    let Some(RangeMove { span, to, .. }) = catalog.moves.get(&id) else { return Vec::new() };
    let ranges = catalog.ranges_in(span.keys()).filter(|_| moved);
    ranges.map(|range| assigned(range, *to)).chain([CatalogChange::Move(id, None)]).collect()
}
