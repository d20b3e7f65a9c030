//! Lists objects, versions and uploads. The leader of each group merges the rows of its own shards.
//!
//! The rows of each shard are sorted by key. A k-way merge has one cursor for each shard and kind of row, and always
//! takes the smallest next row. With a delimiter, all keys with one *common prefix* become one entry, like a folder.
//! After the first of these keys, all cursors seek past the prefix, so the listing does not read the rest of the folder.

use std::collections::VecDeque;
use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_store::Transaction;
use elastickv_types::Span;
use serde::{Deserialize, Serialize};

use super::LeaderCommand;
use super::layout::{BucketId, Id, ObjectKey, ShardId, Tag, decode, name_in};
use super::shard::{Attributes, Shard, Version, VersionId, version_suffix};
use super::uploads::Upload;
use crate::error::{Error, Result};

/// A page ends early after this many scans or rows. Each common prefix can need one scan of each shard.
const MAX_SCANS: usize = 40_000;
const MAX_VISITED_ROWS: usize = 50_000;
const ROWS_AFTER_SEEK: usize = 4;
const MAX_SCAN_ROWS: usize = 256;
/// The memory of an entry, without its key.
const ENTRY_BYTES: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ListKind {
    Objects,
    Versions,
    Uploads,
}

/// The last entry of a page. Without a version or an upload, all entries of the key are meant.
#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Marker")]
pub struct Marker {
    pub key: String,
    pub version: Option<VersionId>,
    pub upload: Option<Id>,
}

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("List({bucket}, {kind:?})")]
pub struct List {
    pub bucket: BucketId,
    pub kind: ListKind,
    pub prefix: String,
    /// Empty if the keys are not grouped.
    pub delimiter: String,
    pub after: Marker,
    pub limit: usize,
}

/// The part of a listing that some shards have.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListShards {
    pub list: List,
    pub shards: Vec<ShardId>,
}

#[derive(Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("ListPage")]
pub struct ListPage {
    pub entries: Vec<(String, ListEntry)>,
    pub prefixes: Vec<String>,
    /// `None` on the last page.
    pub next: Option<Marker>,
}

/// Of the attributes, only the storage class and the lock are set.
#[derive(Debug, Serialize, Deserialize)]
pub enum ListEntry {
    Version { version: Version, is_current: bool },
    Upload(Upload),
}

/// Reads the rows of one kind in one shard. A *position* is a row key without the prefix of shard and kind.
struct Cursor {
    tag: Tag,
    prefix: Bytes,
    /// The positions and values that are read already.
    buffer: VecDeque<(Bytes, Bytes)>,
    /// The key at which the next scan starts. `None` after the last row.
    unread: Option<Bytes>,
    end: Bytes,
    scan_rows: usize,
}

impl Cursor {
    /// Reads until the buffer has a row, or there is none. Returns the number of scans.
    fn fill(&mut self, rows: &Transaction) -> Result<usize> {
        let mut scans = 0;
        while self.buffer.is_empty()
            && let Some(start) = &self.unread
        {
            let page =
                rows.scan(start, &self.end, NonZeroUsize::new(self.scan_rows).unwrap_or(NonZeroUsize::MIN))?;
            self.buffer
                .extend(page.rows.into_iter().map(|(key, row)| (key.slice(self.prefix.len()..), row.value)));
            self.unread = page.next;
            self.scan_rows = MAX_SCAN_ROWS.min(2 * self.scan_rows);
            scans += 1;
        }
        Ok(scans)
    }

    /// Skips all rows before a position.
    fn seek(&mut self, position: &[u8]) {
        self.buffer.drain(..self.buffer.partition_point(|(other, _)| **other < *position));
        let key = Bytes::from([&self.prefix, position].concat());
        if self.unread.as_ref().is_some_and(|unread| *unread < key) {
            self.unread = Some(key);
            self.scan_rows = ROWS_AFTER_SEEK;
        }
    }
}

impl List {
    /// The versions of the marker's key are listed from below this sequence number.
    fn marker_sequence(&self, rows: &Transaction, shards: &[ShardId]) -> Result<u64> {
        let object = ObjectKey { bucket: self.bucket, key: self.after.key.clone() };
        Ok(match self.after.version.filter(|_| shards.contains(&object.shard())) {
            None => 0,
            Some(VersionId::Unique(sequence, _)) => sequence,
            Some(VersionId::Null) => {
                let found = Shard::open(rows, object.shard())?.find(&object.key, self.after.version)?;
                found.map_or(u64::MAX, |(version, _)| version.sequence)
            }
        })
    }

    /// A cursor for the rows that have the prefix and follow the marker.
    fn cursor(&self, shard: ShardId, tag: Tag, marker_sequence: u64, scan_rows: usize) -> Cursor {
        let Span { start, end } = Span::with_prefix(&shard.key(tag, &[self.prefix.as_bytes()]));
        let key = &self.after.key;
        let after_marker = match (tag, self.after.version, self.after.upload) {
            // A deletion may have made an older version current since the last page.
            (Tag::Current, Some(_), _) => shard.named_key(tag, key, &[]),
            (Tag::Noncurrent, Some(_), _) => {
                shard.named_key(tag, key, &[&version_suffix(marker_sequence)[..], &[0]].concat())
            }
            (Tag::Upload, _, Some(id)) => shard.named_key(tag, key, &[&id[..], &[0]].concat()),
            _ => shard.key(tag, &[key.as_bytes(), &[1]]),
        };

        let unread = Some(start.max(after_marker));
        Cursor { tag, prefix: shard.key(tag, &[]), buffer: VecDeque::new(), unread, end, scan_rows }
    }

    fn cursors(&self, shards: &[ShardId], marker_sequence: u64) -> Vec<Cursor> {
        let tags: &[Tag] = match self.kind {
            ListKind::Objects => &[Tag::Current],
            ListKind::Versions => &[Tag::Current, Tag::Noncurrent],
            ListKind::Uploads => &[Tag::Upload],
        };
        // Without seeks, a little more than the average share of a shard usually needs only one scan.
        let scan_rows = if self.delimiter.is_empty() { self.limit * 4 / 3 / shards.len().max(1) } else { 0 }
            + ROWS_AFTER_SEEK;
        let mut cursors = Vec::new();
        for shard in shards {
            cursors.extend(tags.iter().map(|tag| self.cursor(*shard, *tag, marker_sequence, scan_rows)));
        }
        cursors
    }

    /// The key up to and including the first delimiter after the prefix.
    fn common_prefix<'a>(&self, key: &'a str) -> Option<&'a str> {
        let rest = key.strip_prefix(&self.prefix).filter(|_| !self.delimiter.is_empty())?;
        key.get(..self.prefix.len() + rest.find(&self.delimiter)? + self.delimiter.len())
    }
}

impl ListEntry {
    fn decode(tag: Tag, value: &[u8]) -> Result<Self> {
        let mut entry = match tag {
            Tag::Upload => Self::Upload(decode(value)?),
            _ => Self::Version { version: decode(value)?, is_current: tag == Tag::Current },
        };
        let attributes = match &mut entry {
            Self::Upload(upload) => Some(&mut upload.attributes),
            Self::Version { version, .. } => version.object.as_mut().map(|object| &mut object.attributes),
        };
        if let Some(attributes) = attributes {
            *attributes = Attributes {
                storage_class: attributes.storage_class.take(),
                lock: std::mem::take(&mut attributes.lock),
                ..Attributes::default()
            };
        }
        Ok(entry)
    }

    pub fn marker(&self, key: &str) -> Marker {
        let key = key.to_owned();
        match self {
            Self::Upload(upload) => Marker { key, version: None, upload: Some(upload.id) },
            Self::Version { version, .. } => {
                Marker { key, version: Some(version.version_id()), upload: None }
            }
        }
    }
}

impl ListShards {
    fn first(&self) -> ShardId {
        self.shards.first().copied().unwrap_or(self.list.bucket.shard(0))
    }
}

impl LeaderCommand<Error> for ListShards {
    const NAME: &'static str = "list";
    type Output = ListPage;

    fn home(&self) -> Bytes {
        self.first().partition()
    }

    fn run(self, rows: &Transaction) -> Result<ListPage> {
        self.list.read_page(rows, &Shard::open(rows, self.first())?, &self.shards)
    }
}

impl List {
    fn read_page(&self, rows: &Transaction, first: &Shard<'_>, shards: &[ShardId]) -> Result<ListPage> {
        let generation = first.settings.generation;
        if self.limit == 0 {
            return Ok(ListPage::default());
        }
        let marker_sequence = self.marker_sequence(rows, shards)?;
        let mut cursors = self.cursors(shards, marker_sequence);
        let mut page = ListPage::default();
        let mut scans = 0;
        let mut last = None;
        for visited in 0.. {
            for cursor in &mut cursors {
                scans += cursor.fill(rows)?;
            }
            let filled = cursors.iter_mut().filter(|cursor| !cursor.buffer.is_empty());
            let Some(cursor) = filled.min_by(|a, b| a.buffer.front().cmp(&b.buffer.front())) else { break };
            let Some((position, value)) = cursor.buffer.pop_front() else { break };
            let is_long = scans > MAX_SCANS || visited > MAX_VISITED_ROWS;
            if (is_long || rows.meter().has_used_half_of_limit()) && last.is_some() {
                return Ok(ListPage { next: last, ..page });
            }
            let key = name_in(&position)?;
            let entry = ListEntry::decode(cursor.tag, &value)?;
            let is_visible = match &entry {
                ListEntry::Upload(upload) => upload.generation == generation,
                // An earlier page has shown this version.
                ListEntry::Version { version, .. }
                    if key == self.after.key && version.sequence >= marker_sequence =>
                {
                    continue;
                }
                ListEntry::Version { version, .. } => {
                    self.kind == ListKind::Versions || version.object.is_some()
                }
            };
            let common_prefix = self.common_prefix(key);
            // A marker inside of a common prefix would hide that prefix. So a prefix that begins with too many delete
            // markers is shown, although it may have no object.
            let must_show_prefix = is_long && common_prefix.is_some();
            if !is_visible && !must_show_prefix {
                if common_prefix.is_none() {
                    last = Some(entry.marker(key));
                }
                continue;
            }
            if let Some(prefix) = common_prefix {
                // No text contains the byte ff.
                let end = [prefix.as_bytes(), &[u8::MAX]].concat();
                for cursor in &mut cursors {
                    cursor.seek(&end);
                }
                if *prefix <= *self.after.key {
                    continue;
                }
            }
            if page.entries.len() + page.prefixes.len() == self.limit {
                return Ok(ListPage { next: last, ..page });
            }
            rows.meter().charge_result(ENTRY_BYTES + key.len())?;
            if let Some(prefix) = common_prefix {
                last = Some(Marker { key: prefix.to_owned(), ..Marker::default() });
                page.prefixes.push(prefix.to_owned());
            } else {
                last = Some(entry.marker(key));
                page.entries.push((key.to_owned(), entry));
            }
        }
        Ok(page)
    }
}
