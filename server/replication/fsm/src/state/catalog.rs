//! The catalog: which group stores each range of keys, and which nodes host each group (ADR 47).
//!
//! The catalog only directs requests. Each group decides with its own [`Ownership`](super::Ownership) whether it serves
//! a key, so an outdated catalog is harmless.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use elastickv_types::{
    FullNodeId, GroupId, KeySpan, LogIndex, MoveId, RangeId, ReplicaId, Span, SpanSet, Timestamp,
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PlacementSettings {
    /// The number of replicas of each data group.
    pub replicas: u8,
    /// A range is split when it exceeds this size.
    pub range_bytes: u64,
    /// The replicas of a node are rebuilt elsewhere if the node does not answer for this time.
    pub dead_after_ms: u64,
    pub paused: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeDescriptor {
    pub id: RangeId,
    pub span: Span,
    pub group: GroupId,
    /// Increases with each split, merge and move of the range.
    pub generation: u64,
    /// The range that this range was split from.
    pub parent: Option<RangeId>,
    /// When an operator created the start of this range. Zero after an automatic split.
    pub split_at: Timestamp,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReplicaState {
    /// The replica is not known to be a voter yet. Only in this state may its node create it.
    Joining,
    Active,
    Leaving,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CatalogReplica {
    pub id: ReplicaId,
    pub state: ReplicaState,
}

/// A group other than the control group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DataGroup {
    pub replicas: BTreeMap<FullNodeId, CatalogReplica>,
    /// The number of its ranges.
    pub ranges: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeMove {
    pub span: Span,
    pub from: GroupId,
    pub to: GroupId,
}

/// Adjacent keys that belong to one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Segment {
    pub span: Span,
    pub group: GroupId,
}

/// Each range is a record of its own. All other fields form one record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Catalog {
    /// The index of the last change, or zero.
    pub version: LogIndex,
    /// `None` until an operator enables placement.
    pub placement: Option<PlacementSettings>,
    pub groups: BTreeMap<GroupId, DataGroup>,
    pub moves: BTreeMap<MoveId, RangeMove>,
    last_range: RangeId,
    is_distributed: bool,
    #[serde(skip)]
    ranges: RangeTable,
}

#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
#[debug("{} ranges", by_start.len())]
struct RangeTable {
    by_start: BTreeMap<Bytes, RangeDescriptor>,
    starts: BTreeMap<RangeId, Bytes>,
    start_bytes: usize,
}

/// One change of the catalog.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CatalogChange {
    Version(LogIndex),
    Placement(PlacementSettings),
    PutRange(RangeDescriptor),
    RemoveRange(RangeId),
    Replica(GroupId, FullNodeId, Option<CatalogReplica>),
    Move(MoveId, Option<RangeMove>),
}

const FIRST_RANGE: RangeId = RangeId::new(1);

impl Default for Catalog {
    fn default() -> Self {
        let mut catalog = Self {
            version: Default::default(),
            placement: Default::default(),
            groups: Default::default(),
            moves: Default::default(),
            last_range: FIRST_RANGE,
            is_distributed: false,
            ranges: Default::default(),
        };
        catalog.ranges.put(RangeDescriptor {
            id: FIRST_RANGE,
            span: Span::ALL,
            group: GroupId::CONTROL,
            generation: 1,
            parent: None,
            split_at: Timestamp::ZERO,
        });
        catalog
    }
}

impl Catalog {
    /// With these limits, the catalog fits into the first section of a snapshot.
    pub const MAX_RANGES: usize = 131_072;
    pub const MAX_BOUNDARY_BYTES: usize = 8 << 20;

    /// Whether a command has ever changed the catalog.
    pub fn is_changed(&self) -> bool {
        self.version != LogIndex::default()
    }

    /// Whether data groups may own keys. Once this is true, it stays true.
    pub fn is_distributed(&self) -> bool {
        self.is_distributed
    }

    /// All ranges, in the order of their keys.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = &RangeDescriptor> + DoubleEndedIterator {
        self.ranges.by_start.values()
    }

    pub fn range(&self, id: RangeId) -> Option<&RangeDescriptor> {
        self.ranges.by_start.get(self.ranges.starts.get(&id)?)
    }

    pub fn range_of(&self, key: &[u8]) -> &RangeDescriptor {
        let mut before = self.ranges.by_start.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        before.next_back().expect("the first range starts at the empty key").1
    }

    /// The ranges that overlap a span, in the order of their keys.
    pub fn ranges_in(
        &self,
        span: KeySpan<'_>,
    ) -> impl DoubleEndedIterator<Item = &RangeDescriptor> + use<'_> {
        let start = &self.range_of(span.start).span.start[..];
        let end = match (span.is_empty(), span.end) {
            (true, _) => Bound::Excluded(start),
            (false, []) => Bound::Unbounded,
            (false, end) => Bound::Excluded(end),
        };
        self.ranges.by_start.range::<[u8], _>((Bound::Included(start), end)).map(|(_, range)| range)
    }

    /// Divides a span wherever the group changes.
    pub fn segments(&self, span: KeySpan<'_>) -> Vec<Segment> {
        let mut parts: Vec<(GroupId, KeySpan<'_>)> = Vec::new();
        for range in self.ranges_in(span) {
            match (parts.last_mut(), range.span.keys().intersection(span)) {
                (Some((group, last)), Some(keys)) if *group == range.group => last.end = keys.end,
                (_, keys) => parts.extend(keys.map(|keys| (range.group, keys))),
            }
        }
        parts.into_iter().map(|(group, keys)| Segment { span: keys.to_span(), group }).collect()
    }

    /// The data groups that own keys, or that may have adopted keys during a move.
    pub fn groups_in_use(&self) -> impl Iterator<Item = GroupId> {
        let is_in_use = |id, group: &DataGroup| group.ranges > 0 || self.is_moving(id);
        self.groups.iter().filter(move |(id, group)| is_in_use(**id, group)).map(|(id, _)| *id)
    }

    /// The control group, and all data groups that have replicas.
    pub fn hosted_groups(&self) -> impl Iterator<Item = GroupId> {
        let hosted = self.groups.iter().filter(|(_, group)| !group.replicas.is_empty());
        [GroupId::CONTROL].into_iter().chain(hosted.map(|(id, _)| *id))
    }

    /// Divides keys among their groups.
    pub fn keys_by_group(&self, keys: &SpanSet) -> BTreeMap<GroupId, SpanSet> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for Segment { span, group } in keys.iter().flat_map(|span| self.segments(span.keys())) {
            groups.entry(group).or_default().push(span);
        }
        groups.into_iter().map(|(group, spans)| (group, SpanSet::from_iter(spans))).collect()
    }

    /// Whether a group is the source or the target of a move.
    pub fn is_moving(&self, group: GroupId) -> bool {
        self.moves.values().any(|running| running.from == group || running.to == group)
    }

    pub fn replica(&self, group: GroupId, node: FullNodeId) -> Option<CatalogReplica> {
        self.groups.get(&group)?.replicas.get(&node).copied()
    }

    pub fn next_group(&self) -> GroupId {
        self.groups.keys().next_back().copied().unwrap_or(GroupId::CONTROL).next()
    }

    pub(crate) fn next_range(&self) -> RangeId {
        RangeId::new(self.last_range.get().saturating_add(1))
    }

    pub(crate) fn has_room_for(&self, boundary: &[u8]) -> bool {
        self.ranges().len() < Self::MAX_RANGES
            && self.ranges.start_bytes + boundary.len() <= Self::MAX_BOUNDARY_BYTES
    }

    pub(super) fn apply(&mut self, change: &CatalogChange) {
        match change.clone() {
            CatalogChange::Version(version) => self.version = version,
            CatalogChange::Placement(settings) => self.placement = Some(settings),
            CatalogChange::PutRange(range) => {
                self.remove_range(range.id);
                self.last_range = self.last_range.max(range.id);
                self.is_distributed |= range.group != GroupId::CONTROL;
                self.groups.entry(range.group).and_modify(|group| group.ranges += 1);
                self.ranges.put(range);
            }
            CatalogChange::RemoveRange(id) => self.remove_range(id),
            CatalogChange::Replica(group, node, replica) => {
                super::put_or_remove(&mut self.groups.entry(group).or_default().replicas, node, replica);
            }
            CatalogChange::Move(id, running) => {
                self.is_distributed = true;
                super::put_or_remove(&mut self.moves, id, running);
            }
        }
    }

    fn remove_range(&mut self, id: RangeId) {
        if let Some(range) = self.ranges.remove(id) {
            self.groups.entry(range.group).and_modify(|group| group.ranges = group.ranges.saturating_sub(1));
        }
    }

    /// Adds the ranges to a decoded catalog. Returns `None` unless they cover each key exactly once.
    pub(super) fn with_ranges(mut self, ranges: Vec<RangeDescriptor>) -> Option<Self> {
        let count = ranges.len();
        ranges.into_iter().for_each(|range| self.ranges.put(range));
        let starts = self.ranges().map(|range| &range.span.start[..]).chain([&[][..]]);
        let ends = [&[][..]].into_iter().chain(self.ranges().map(|range| &range.span.end[..]));
        let is_complete = starts.eq(ends) && count > 0 && count == self.ranges().len();
        is_complete.then_some(self)
    }
}

impl RangeTable {
    fn put(&mut self, range: RangeDescriptor) {
        self.start_bytes += range.span.start.len();
        self.starts.insert(range.id, range.span.start.clone());
        self.by_start.insert(range.span.start.clone(), range);
    }

    fn remove(&mut self, id: RangeId) -> Option<RangeDescriptor> {
        let start = self.starts.remove(&id)?;
        self.start_bytes -= start.len();
        self.by_start.remove(&start)
    }
}
