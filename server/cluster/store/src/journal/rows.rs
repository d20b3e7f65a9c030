//! Reads the rows of journals, on any node.

use bytes::Bytes;
use elastickv_access::{CallRecord, RecordKind};
use elastickv_engine::Direction;
use elastickv_fsm::record;
use elastickv_txn::{Consistency, RangeScan, ReadAt, ScanPage};
use elastickv_types::{ClusterId, Span, Timestamp};

use super::chain::{EntryRow, JournalEntry, JournalHead, JournalKeys, Link, Verification};
use crate::error::StoreError;
use crate::kv::KeyValues;
use crate::kv::Requester;

/// One request examines at most this many entries.
const PAGE_ROWS: usize = 1000;
const MAX_USER_ROWS: usize = 20_000;

/// Empty texts match all entries.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("JournalFilter")]
pub struct JournalFilter {
    pub since_ms: u64,
    pub until_ms: Option<u64>,
    pub user: String,
    /// A name, or a prefix with a final `*`.
    pub resource: String,
    pub call: String,
    pub omits_summaries: bool,
}

/// Both numbers are exclusive.
#[derive(Clone, Debug)]
pub struct JournalQuery {
    pub after: u64,
    pub before: u64,
    pub direction: Direction,
    pub filter: JournalFilter,
}

#[derive(Default, Debug)]
pub struct JournalPage {
    pub entries: Vec<(Link, JournalEntry)>,
    /// The number of the last examined entry.
    pub position: Option<u64>,
    pub highest: Option<u64>,
    pub has_more: bool,
}

#[derive(Debug)]
pub struct JournalStatus {
    pub cluster: ClusterId,
    pub head: JournalHead,
    /// When the oldest call was recorded.
    pub oldest_call_ms: Option<u64>,
}

/// The journals of this cluster and of its predecessors.
#[derive(Clone, Debug)]
pub struct JournalRows(pub(super) KeyValues);

/// `pattern` is a name, a prefix with a final `*`, or a range of gRPC keys.
fn covers(pattern: &str, resource: &str) -> bool {
    if let Some(prefix) = pattern.strip_suffix('*') {
        return resource.starts_with(prefix);
    }
    let range = pattern.strip_prefix("kv:").and_then(|keys| keys.split_once(".."));
    let has_key = |((start, end), key): ((&str, &str), &str)| start <= key && (end.is_empty() || key < end);
    pattern == resource || range.zip(resource.strip_prefix("kv:")).is_some_and(has_key)
}

impl JournalFilter {
    fn matches(&self, JournalEntry { record, .. }: &JournalEntry) -> bool {
        let CallRecord { actor, user, call, resources, .. } = &record.call;
        let is_resource = |name: &String| covers(&self.resource, name) || covers(name, &self.resource);
        let login = actor.split_once(" (").and_then(|(_, rest)| rest.strip_suffix(')')).unwrap_or_default();
        let method = call.rsplit('/').next().unwrap_or_default();
        (self.since_ms..=self.until_ms.unwrap_or(u64::MAX)).contains(&record.time_ms)
            && (self.user.is_empty() || [user, actor, login].contains(&self.user.as_str()))
            && (self.resource.is_empty() || resources.iter().any(is_resource))
            && (self.call.is_empty() || [call, method].iter().any(|it| it.eq_ignore_ascii_case(&self.call)))
            && !(self.omits_summaries && matches!(record.kind, RecordKind::Summary { .. }))
    }
}

impl JournalRows {
    async fn scan(&self, span: Span, direction: Direction, limit: usize) -> Result<ScanPage, StoreError> {
        let scan = RangeScan { direction, limit: Some(limit), ..RangeScan::of(span) };
        Ok(self.0.scan(Requester::INTERNAL, &scan, Consistency::Linearizable).await?.found)
    }

    /// The entries between two numbers, with the timestamp of the read, and whether more follow.
    pub(super) async fn entries(
        &self,
        keys: JournalKeys,
        (after, before): (u64, u64),
        direction: Direction,
        limit: usize,
    ) -> Result<(Vec<EntryRow>, Timestamp, bool), StoreError> {
        let first = after.saturating_add(1).min(before);
        let page =
            self.scan(Span { start: keys.entry(first), end: keys.entry(before) }, direction, limit).await?;
        let rows = page.pairs.into_iter().filter_map(|pair| {
            Some(EntryRow { number: u64::from_be_bytes(*pair.key.last_chunk()?), value: pair.value })
        });
        Ok((rows.collect(), page.at, page.next.is_some()))
    }

    pub(super) async fn value(
        &self,
        key: &Bytes,
        at: ReadAt,
    ) -> Result<Option<(Bytes, Timestamp)>, StoreError> {
        let read = self.0.get(Requester::INTERNAL, key, at, Consistency::Linearizable).await?;
        Ok(read.found.map(|row| (row.value, row.commit_ts)))
    }

    pub(super) async fn heads(&self) -> Result<Vec<(JournalKeys, JournalHead)>, StoreError> {
        let page = self.scan(JournalKeys::heads(), Direction::Forward, PAGE_ROWS).await?;
        let heads = page.pairs.iter().filter_map(|pair| {
            Some((JournalKeys::of_head(&pair.key)?, record::decode(&pair.value).unwrap_or_default()))
        });
        Ok(heads.collect())
    }

    pub async fn list(&self, cluster: ClusterId, query: &JournalQuery) -> Result<JournalPage, StoreError> {
        let JournalQuery { after, before, direction, filter } = query;
        if after.saturating_add(1) >= *before {
            return Ok(JournalPage::default());
        }
        let (rows, _, has_more) =
            self.entries(JournalKeys(cluster), (*after, *before), *direction, PAGE_ROWS).await?;
        let mut entries = Vec::from_iter(rows.iter().filter_map(EntryRow::decode));
        // An entry is recorded after its time, and the times of recording never decrease.
        let has_passed_filter = *direction == Direction::Backward
            && entries.last().is_some_and(|(_, entry)| entry.recorded_ms < filter.since_ms);
        entries.retain(|(_, entry)| filter.matches(entry));
        Ok(JournalPage {
            entries,
            position: rows.last().map(|row| row.number),
            highest: rows.iter().map(|row| row.number).max(),
            has_more: has_more && !has_passed_filter,
        })
    }

    /// Checks the next page.
    pub async fn verify(
        &self,
        cluster: ClusterId,
        verification: &mut Verification,
    ) -> Result<(), StoreError> {
        let keys = JournalKeys(cluster);
        let (rows, at, has_more) =
            self.entries(keys, (verification.position, u64::MAX), Direction::Forward, PAGE_ROWS).await?;
        let head = self.value(&keys.head(), ReadAt::Timestamp(at)).await?;
        let head = head.and_then(|(value, _)| record::decode(&value).ok()).unwrap_or_default();
        verification.check(&head, &rows, !has_more);
        Ok(())
    }

    pub async fn statuses(&self) -> Result<Vec<JournalStatus>, StoreError> {
        let mut statuses = Vec::new();
        for (keys, head) in self.heads().await? {
            let (rows, ..) =
                self.entries(keys, (head.calls.empty_up_to, u64::MAX), Direction::Forward, PAGE_ROWS).await?;
            let mut entries = rows.iter().filter_map(EntryRow::decode).map(|(_, entry)| entry);
            let oldest = entries.find(|entry| !matches!(entry.record.kind, RecordKind::Summary { .. }));
            statuses.push(JournalStatus {
                cluster: keys.0,
                head,
                oldest_call_ms: oldest.map(|it| it.recorded_ms),
            });
        }
        Ok(statuses)
    }

    /// The name of each user, and the bytes of its calls.
    pub async fn usage(&self, cluster: ClusterId) -> Result<Vec<(String, u64)>, StoreError> {
        let page = self.scan(JournalKeys(cluster).users(), Direction::Forward, MAX_USER_ROWS).await?;
        Ok(page.pairs.iter().filter_map(|pair| record::decode(&pair.value).ok()).collect())
    }
}
