//! Divides a write by group.

use std::collections::BTreeMap;

use elastickv_fsm::{Catalog, MutationsBuilder, ReadSet, ReadSetBuilder};
use elastickv_txn::{KeyCondition, LimitError, WriteRequest};
use elastickv_types::GroupId;

/// The key whose group coordinates a write and remembers its request id. All attempts of a request have the same key.
/// A write without keys uses the empty key.
pub(crate) fn first_key(request: &WriteRequest) -> &[u8] {
    let written = request.mutations.iter().map(|mutation| mutation.key());
    let conditions = request.conditions.iter().map(|condition| &condition.key[..]);
    written.chain(conditions).chain(request.reads.iter().flat_map(ReadSet::keys)).next().unwrap_or_default()
}

struct PartBuilder {
    reads: Option<ReadSetBuilder>,
    conditions: Vec<KeyCondition>,
    mutations: MutationsBuilder,
}

struct Parts<'a> {
    request: &'a WriteRequest,
    by_group: BTreeMap<GroupId, PartBuilder>,
}

impl Parts<'_> {
    /// Every part gets the read timestamp, because its conditions are checked at that time.
    fn of(&mut self, group: GroupId) -> &mut PartBuilder {
        self.by_group.entry(group).or_insert_with(|| PartBuilder {
            reads: self.request.reads.as_ref().and_then(|reads| ReadSet::builder(reads.at())),
            conditions: Vec::new(),
            mutations: MutationsBuilder::default(),
        })
    }
}

/// The result includes the group of the first key. Only the part of that group has the request id.
pub(crate) fn split_write(
    catalog: &Catalog,
    request: &WriteRequest,
) -> Result<BTreeMap<GroupId, WriteRequest>, LimitError> {
    let group_of = |key: &[u8]| catalog.range_of(key).group;
    let first = group_of(first_key(request));
    let mut parts = Parts { request, by_group: BTreeMap::new() };
    parts.of(first);
    for mutation in request.mutations.iter() {
        parts.of(group_of(mutation.key())).mutations.push(mutation)?;
    }
    for condition in &request.conditions {
        parts.of(group_of(&condition.key)).conditions.push(condition.clone());
    }
    for key in request.reads.iter().flat_map(ReadSet::keys) {
        if let Some(reads) = &mut parts.of(group_of(key)).reads {
            reads.key(key)?;
        }
    }
    for segment in request.reads.iter().flat_map(ReadSet::spans).flat_map(|span| catalog.segments(span)) {
        if let Some(reads) = &mut parts.of(segment.group).reads {
            reads.span(segment.span.keys());
        }
    }
    let build = |(group, PartBuilder { reads, conditions, mutations })| {
        let request_id = request.request_id.filter(|_| group == first);
        let reads = reads.map(ReadSetBuilder::build);
        (group, WriteRequest { request_id, reads, conditions, mutations: mutations.build() })
    };
    Ok(parts.by_group.into_iter().map(build).collect())
}
