//! How an adapter tells a restore which rows to write (ADR 90).
//!
//! A restore asks twice: for its plan, and again when no client can change the rows. With the same rows, an adapter
//! must give the same answer.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use elastickv_types::{Span, SpanSet};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::executor::Row;
use crate::names::{NameHash, NameHasher};

/// A longer value of a setting is not shown.
const MAX_SHOWN_BYTES: usize = 60;

pub type RowMap = BTreeMap<Bytes, Row>;
/// The settings of a table, a queue or a bucket, in words. An absent setting is off.
pub type NamedSettings = BTreeMap<String, String>;
pub type SelectResult<T> = Result<T, SelectError>;

/// The texts have no names of users' data, because the cluster stores and logs them.
#[derive(Debug, thiserror::Error)]
pub enum SelectError {
    #[error("the backup has no such {0} at that time; check the name, or choose another time")]
    Missing(&'static str),
    #[error("a {0} with the new name exists; choose another name")]
    Exists(&'static str),
    #[error("the new name is invalid: {0}")]
    InvalidName(&'static str),
    #[error("the definition of a {0} cannot be decoded")]
    Undecodable(&'static str),
    #[error("a restore must not replace a bucket with object lock; {0}")]
    Locked(&'static str),
    #[error(transparent)]
    Source(Box<dyn std::error::Error + Send + Sync>),
}

/// The rows of a backup, or the current ones. The result must fit into memory.
pub trait RowSource: Sync {
    fn read(&self, span: Span) -> BoxFuture<'_, SelectResult<RowMap>>;
}

impl dyn RowSource + '_ {
    pub async fn value(&self, key: &[u8]) -> SelectResult<Option<Bytes>> {
        Ok(self.read(Span::of_key(key)).await?.pop_first().map(|(_, row)| row.value))
    }
}

#[derive(derive_more::Debug)]
#[debug("RestoreContext")]
pub struct RestoreContext<'a> {
    pub backup: &'a dyn RowSource,
    pub cluster: &'a dyn RowSource,
    /// Has the secret that the cluster uses after the restore.
    pub hasher: NameHasher,
    pub seed: [u8; 16],
    /// When the restore began.
    pub now_ms: u64,
}

impl RestoreContext<'_> {
    /// Bytes that look random, but are the same in each attempt of the restore.
    pub fn new_id(&self, label: &[u8]) -> NameHash {
        NameHasher::new(&self.seed).hash(label)
    }
}

/// The keys with one prefix get another one.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Rename")]
pub struct Rename {
    pub from: Bytes,
    pub to: Bytes,
}

impl Rename {
    pub fn key(renames: &[Self], key: &[u8]) -> Option<Bytes> {
        renames.iter().find_map(|Self { from, to }| Some([to, key.strip_prefix(&from[..])?].concat().into()))
    }

    /// The keys that this renames into a span.
    pub fn source_of(&self, span: &Span) -> Option<Span> {
        let renamed = Span::with_prefix(&self.to);
        let common = renamed.keys().intersection(span.keys())?;
        let back = [Self { from: self.to.clone(), to: self.from.clone() }];
        let end = Self::key(&back, common.end).unwrap_or_else(|| Span::with_prefix(&self.from).end);
        Some(Span { start: Self::key(&back, common.start)?, end })
    }
}

#[derive(Default, derive_more::Debug)]
#[debug("RestoreSelection")]
pub struct RestoreSelection {
    /// The keys that the restore reads from the backup.
    pub copied: SpanSet,
    /// Empty, or with a prefix of each copied key.
    pub renames: Vec<Rename>,
    /// The keys of the cluster that get a copied row, or else are deleted.
    pub replaced: SpanSet,
    /// These keys are replaced too, but with the given rows.
    pub rows: BTreeMap<Bytes, Option<Row>>,
    /// Rows that look like the data of users, but only repeat it.
    pub uncounted: SpanSet,
    /// Here, a restored object is public only if it is public now.
    pub keeps_access: SpanSet,
    /// What the operator must know, besides the numbers of keys.
    pub effects: Vec<String>,
}

impl RestoreSelection {
    pub fn in_place(spans: SpanSet) -> Self {
        Self { copied: spans.clone(), replaced: spans, ..Self::default() }
    }

    pub fn renaming(renames: Vec<Rename>) -> Self {
        Self {
            copied: renames.iter().map(|rename| Span::with_prefix(&rename.from)).collect(),
            replaced: renames.iter().map(|rename| Span::with_prefix(&rename.to)).collect(),
            renames,
            ..Self::default()
        }
    }

    pub fn put(&mut self, key: Bytes, value: Bytes) {
        self.rows.insert(key, Some(Row { value, expire_at: None }));
    }

    pub fn leave_alone(&mut self, spans: &SpanSet) {
        self.copied = self.copied.without(spans);
        self.replaced = self.replaced.without(spans);
    }

    /// Reports how the restore changes a definition. `None` means that it does not exist.
    pub fn report(&mut self, subject: &str, now: Option<NamedSettings>, restored: Option<NamedSettings>) {
        let (now, restored) = match (now, restored) {
            (Some(now), Some(restored)) => (now, restored),
            (None, Some(_)) => return self.effects.push(format!("{subject} is created")),
            (Some(_), None) => return self.effects.push(format!("{subject} is deleted")),
            (None, None) => return,
        };
        let is_short = |value: &str| value.len() <= MAX_SHOWN_BYTES;
        for name in BTreeSet::from_iter(now.keys().chain(restored.keys())) {
            let change = match (now.get(name), restored.get(name)) {
                (old, new) if old == new => continue,
                (_, None) => "is removed".to_owned(),
                (Some(old), Some(new)) if is_short(old) && is_short(new) => {
                    format!("changes from {old} to {new}")
                }
                (None, Some(new)) if is_short(new) => format!("is set to {new}"),
                _ => "gets its earlier value".to_owned(),
            };
            self.effects.push(format!("{subject}: the setting {name} {change}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_has_the_renamed_keys_of_its_source() {
        let span = |start: &'static str, end: &'static str| Span { start: start.into(), end: end.into() };
        let rename = Rename { from: "a/".into(), to: "copy/".into() };
        assert_eq!(rename.source_of(&Span::ALL), Some(span("a/", "a0")));
        assert_eq!(rename.source_of(&span("b", "copy/m")), Some(span("a/", "a/m")));
        assert_eq!(rename.source_of(&span("copy/m", "z")), Some(span("a/m", "a0")));
        assert_eq!(rename.source_of(&span("", "copy/")), None);
    }
}
