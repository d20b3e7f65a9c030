//! Says in words what a range contains, because the keys of the adapters consist of hashes.

use std::collections::BTreeSet;
use std::time::Duration;

use elastickv_access::Identity;
use elastickv_backup::ContainerKind;
use elastickv_store::Store;
use elastickv_sys::task;
use elastickv_types::key_spaces::{
    DYNAMODB_DATASETS, DYNAMODB_DEFINITIONS, REDIS_CODE, REDIS_KEYS, RESERVED_PREFIX, S3_CHUNKS,
    S3_DIRECTORY, S3_SHARDS, SQS_DIRECTORY, SQS_SHARDS, USERS, tag_of,
};
use elastickv_types::{Span, SpanSet};
use futures_util::future::join_all;

use super::backup::REDIS_DATABASES;
use super::sharing::may_see;
use crate::quotas::containers;

/// The group with the names may be down.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_NAMES: usize = 2;
const LAST_SLOT: u16 = 16383;
const DEFINITIONS: [&[u8]; 4] = [S3_DIRECTORY, DYNAMODB_DEFINITIONS, SQS_DIRECTORY, REDIS_CODE];

pub(super) struct RangeNames(Vec<ContainerIndex>);

/// Where the containers of one kind are.
struct ContainerIndex {
    kind: ContainerKind,
    /// The names that the caller may see, sorted.
    names: Vec<String>,
    /// Sorted. Each span has the position of its name, unless that is hidden or unknown.
    spans: Vec<(Span, Option<usize>)>,
}

fn has(keys: &SpanSet, prefix: &[u8]) -> bool {
    keys.overlaps(Span::with_prefix(prefix).keys())
}

impl RangeNames {
    pub(super) async fn load(store: &Store, actor: &Identity) -> Self {
        let index = |kind| async move {
            match tokio::time::timeout(LOOKUP_TIMEOUT, containers(store, kind)).await {
                Ok(Ok(all)) => task::in_place(|| {
                    ContainerIndex::new(kind, all, |name| may_see(actor, &format!("{kind}:{name}")))
                }),
                _ => ContainerIndex::unknown(kind),
            }
        };
        Self(join_all([ContainerKind::Table, ContainerKind::Queue, ContainerKind::Bucket].map(index)).await)
    }

    /// Empty if all keys belong to gRPC clients.
    pub(super) fn describe(&self, keys: impl Into<SpanSet>) -> String {
        let keys = &keys.into();
        if keys.is_all() {
            return "all data".to_owned();
        }
        let mut parts = Vec::from_iter(keys.iter().flat_map(redis_parts));
        if parts.len() > MAX_NAMES + 1 {
            parts = vec!["parts of Redis".to_owned()];
        }
        parts.extend(self.0.iter().filter_map(|index| index.describe(keys)));
        parts.extend(has(keys, USERS).then(|| "users".to_owned()));
        parts.extend(DEFINITIONS.iter().any(|prefix| has(keys, prefix)).then(|| "metadata".to_owned()));
        if parts.is_empty() && has(keys, RESERVED_PREFIX) {
            "no client data".to_owned()
        } else {
            parts.join("; ")
        }
    }
}

impl ContainerIndex {
    fn new(kind: ContainerKind, mut all: Vec<(String, SpanSet)>, is_visible: impl Fn(&str) -> bool) -> Self {
        all.sort_by(|left, right| left.0.cmp(&right.0));
        let mut index = Self { kind, names: Vec::new(), spans: Vec::new() };
        for (name, spans) in all {
            let position = is_visible(&name).then_some(index.names.len());
            index.names.extend(position.map(|_| name));
            let data =
                spans.iter().filter(|span| !DEFINITIONS.iter().any(|prefix| span.start.starts_with(prefix)));
            index.spans.extend(data.map(|span| (span.clone(), position)));
        }
        index.spans.sort_by(|left, right| left.0.start.cmp(&right.0.start));
        index
    }

    fn unknown(kind: ContainerKind) -> Self {
        let prefixes: &[&[u8]] = match kind {
            ContainerKind::Table => &[DYNAMODB_DATASETS],
            ContainerKind::Queue => &[SQS_SHARDS],
            ContainerKind::Bucket => &[S3_CHUNKS, S3_SHARDS],
        };
        Self {
            kind,
            names: Vec::new(),
            spans: prefixes.iter().map(|prefix| (Span::with_prefix(prefix), None)).collect(),
        }
    }

    fn describe(&self, keys: &SpanSet) -> Option<String> {
        let inside = Vec::from_iter(keys.iter().flat_map(|range| {
            let first = self.spans.partition_point(|(span, _)| span.end <= range.start);
            self.spans.iter().skip(first).take_while(|(span, _)| span.keys().overlaps(range.keys()))
        }));
        let owners = BTreeSet::from_iter(inside.iter().map(|(_, position)| *position));
        let names = Vec::from_iter(
            owners.iter().filter_map(|position| self.names.get((*position)?).cloned()).take(MAX_NAMES),
        );
        let kind = self.kind;
        let named = match (names.len(), owners.len()) {
            (_, 0) => return None,
            (0, _) => format!("some {kind}s"),
            (_, 1) => format!("{kind} {}", names.concat()),
            (shown, all) if shown == all => format!("{kind}s {}", names.join(" and ")),
            _ => format!("{kind}s {} and others", names.join(", ")),
        };
        let is_all_in = |prefix| inside.iter().all(|(span, _)| span.start.starts_with(prefix));
        let part = [(S3_CHUNKS, ", chunks"), (S3_SHARDS, ", objects")]
            .into_iter()
            .find(|(prefix, _)| is_all_in(prefix));
        Some(named + part.map_or("", |(_, text)| text))
    }
}

/// Adjacent databases that are complete share one text.
fn redis_parts(span: &Span) -> Vec<String> {
    let databases =
        Vec::from_iter((0..REDIS_DATABASES).filter_map(|number| Some((number, slots(span, number)?))));
    let runs = databases.chunk_by(|left, right| left.1 == right.1);
    let texts = runs.filter_map(|run| {
        Some(match run {
            [] => return None,
            [(number, [0, LAST_SLOT])] => format!("Redis {number}"),
            [(number, [first, last])] => format!("Redis {number}, slots {first}–{last}"),
            [(first, _), .., (last, _)] => format!("Redis {first}–{last}"),
        })
    });
    texts.collect()
}

/// The first and the last slot of a database in the span.
fn slots(span: &Span, database: u8) -> Option<[u16; 2]> {
    let prefix = [REDIS_KEYS, &[database]].concat();
    let slot = |key: &[u8]| {
        let rest = key.strip_prefix(&*prefix)?;
        Some(u16::from_be_bytes([0, 1].map(|at| rest.get(at).copied().unwrap_or(0))))
    };
    let first = slot(&span.start).unwrap_or(0);
    let ends_between_slots = tag_of(&span.end).is_none();
    let last = slot(&span.end)
        .map_or(Some(LAST_SLOT), |end| end.checked_sub(ends_between_slots.into()))?
        .min(LAST_SLOT);
    (first <= last && span.keys().overlaps(Span::with_prefix(&prefix).keys())).then_some([first, last])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_names_each_protocol_in_it_but_no_hidden_bucket() {
        let bucket = |name: &str| {
            let spans =
                [S3_CHUNKS, S3_SHARDS].map(|space| Span::with_prefix(&[space, name.as_bytes()].concat()));
            (name.to_owned(), SpanSet::from_iter(spans))
        };
        let buckets =
            ContainerIndex::new(ContainerKind::Bucket, ["photos", "secret"].map(bucket).into(), |name| {
                name != "secret"
            });
        let names = RangeNames(vec![buckets]);
        for (start, end, expected) in [
            ("c", "cq", "bucket photos, chunks"),
            ("cq", "d", "some buckets, chunks"),
            ("ot", "p", "no client data"),
            ("r\0\0\0", "r\0\x10\0", "Redis 0, slots 0–4095"),
            ("r\0\x30\0", "z", "Redis 0, slots 12288–16383; Redis 1–15; users; metadata"),
            ("o", "r\x01", "Redis 0; buckets photos and others, objects; metadata"),
        ] {
            let [start, end] = [start, end].map(|key| [RESERVED_PREFIX, key.as_bytes()].concat().into());
            assert_eq!(names.describe(Span { start, end }), expected);
        }
        assert_eq!(names.describe(Span::with_prefix(b"user/")), "");
    }
}
