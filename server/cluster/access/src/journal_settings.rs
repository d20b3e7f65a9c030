//! The limits of the journal, and the resources whose reads it summarizes.

use std::sync::Arc;
use std::time::Duration;

use elastickv_types::{KeySpan, Span, millis};
use serde::{Deserialize, Serialize};

use crate::backlog::Backlog;
use crate::grants::{Grant, Resource, ResourceKind};
use crate::identity::Identity;
use crate::privilege::Action;
use crate::record::{CallRecord, Subject};
use crate::sharing::SharingRules;

const DAY_MS: u64 = 24 * 3600 * 1000;
/// Each read is compared with the marks.
const MAX_MARKS: usize = 100;
const MIN_BYTES: u64 = 1 << 20;
/// The journal is one partition, so one group stores and moves all of it.
const MAX_BYTES: u64 = 16 << 30;

#[derive(Clone, PartialEq, derive_more::Debug, Serialize, Deserialize)]
#[debug("JournalSettings")]
pub struct JournalSettings {
    pub keep_ms: u64,
    pub max_bytes: u64,
    /// Each mark has the form of a grant to read its resource.
    marks: Vec<Grant>,
}

#[derive(Default, derive_more::Debug)]
#[debug("JournalChange")]
pub struct JournalChange {
    pub keep: Option<Duration>,
    pub max_bytes: Option<u64>,
    pub mark: Vec<String>,
    pub unmark: Vec<String>,
}

/// Summarizes the uses of the marked resources.
#[derive(derive_more::Debug)]
#[debug("Marks")]
pub struct Marks<'a> {
    pub(crate) rules: Arc<SharingRules>,
    pub(crate) backlog: &'a Backlog,
}

impl Default for JournalSettings {
    fn default() -> Self {
        Self { keep_ms: 365 * DAY_MS, max_bytes: 512 << 20, marks: Vec::new() }
    }
}

fn parse_mark(text: &str) -> Result<Grant, String> {
    let mark: Grant = format!("read={text}").parse()?;
    if matches!(mark.kind(), ResourceKind::Channel | ResourceKind::Functions | ResourceKind::Scripts) {
        return Err(format!("{text:?} cannot be marked; mark keys, a table, a queue or a bucket"));
    }
    Ok(mark)
}

fn too_many_marks() -> String {
    format!("at most {MAX_MARKS} resources can be marked; use prefixes, such as table:hr-*")
}

fn mark_text(mark: &Grant) -> String {
    mark.to_string().trim_start_matches("read=").to_owned()
}

impl JournalSettings {
    /// No setting removes an entry earlier. Otherwise, an administrator could erase its own traces.
    pub const MIN_KEEP_MS: u64 = 7 * DAY_MS;

    pub fn marks(&self) -> Vec<String> {
        self.marks.iter().map(mark_text).collect()
    }

    pub(crate) fn has_marks(&self) -> bool {
        !self.marks.is_empty()
    }

    pub fn apply(&mut self, change: &JournalChange) -> Result<(), String> {
        self.keep_ms = change.keep.map_or(self.keep_ms, millis);
        self.max_bytes = change.max_bytes.unwrap_or(self.max_bytes);
        if self.keep_ms < Self::MIN_KEEP_MS {
            return Err("the journal keeps its entries for at least 7 days".to_owned());
        }
        if !(MIN_BYTES..=MAX_BYTES).contains(&self.max_bytes) {
            return Err("the size of the journal must be between 1MiB and 16GiB".to_owned());
        }
        if change.mark.len().max(change.unmark.len()) > MAX_MARKS {
            return Err(too_many_marks());
        }
        for text in &change.unmark {
            let removed = parse_mark(text)?;
            self.marks.retain(|mark| *mark != removed);
        }
        for text in &change.mark {
            parse_mark(text)?.add_to(&mut self.marks);
        }
        if self.marks.len() > MAX_MARKS { Err(too_many_marks()) } else { Ok(()) }
    }
}

impl Marks<'_> {
    fn all(&self) -> impl Iterator<Item = &Grant> {
        self.rules.journal.iter().flat_map(|settings| &settings.marks)
    }

    fn count(&self, identity: &Identity, action: Action, mark: &Grant) {
        let call = if action == Action::Read { "Read" } else { "Write" };
        let subject = Subject::resource(&mark_text(mark));
        self.backlog.summarize_marked(CallRecord::new(identity, None, call).about(&subject));
    }

    /// Call this for a write too, if its conditions or its result can reveal data. A prefix stands for a request that may
    /// use any of its keys.
    pub fn note(&self, identity: &Identity, action: Action, resource: Resource<'_>) {
        for mark in self.all() {
            if mark.common_part(resource).is_some_and(|part| identity.permissions().may_read_part_of(part)) {
                self.count(identity, action, mark);
            }
        }
    }

    pub fn note_range(&self, identity: &Identity, keys: KeySpan<'_>) {
        for mark in self.all() {
            let Some(part) = mark.common_part(Resource::all(ResourceKind::Kv)) else { continue };
            let marked = if part.is_prefix { Span::with_prefix(part.name) } else { Span::of_key(part.name) };
            if marked.keys().overlaps(keys) {
                self.count(identity, Action::Read, mark);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marking(texts: &[&str]) -> JournalChange {
        JournalChange { mark: texts.iter().map(ToString::to_string).collect(), ..JournalChange::default() }
    }

    #[test]
    fn no_setting_erases_recent_entries() {
        let keep = Some(Duration::from_millis(JournalSettings::MIN_KEEP_MS - 1));
        for change in [
            JournalChange { keep, ..JournalChange::default() },
            JournalChange { max_bytes: Some(0), ..JournalChange::default() },
            marking(&["channel:news"]),
        ] {
            assert!(JournalSettings::default().apply(&change).is_err());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_counts_for_each_mark_that_it_may_read() {
        let mut settings = JournalSettings::default();
        settings.apply(&marking(&["bucket:hr", "kv:pay/*", "kv:one", "redis/1:card:*", "table:hr"])).unwrap();
        let backlog = Backlog::default();
        let rules = Arc::new(SharingRules { journal: Some(settings), ..SharingRules::default() });
        let marks = Marks { rules, backlog: &backlog };
        for text in ["bucket:hr/2026/list", "bucket:hr2/list", "redis:*", "table:hr-archive"] {
            marks.note(&Identity::Anonymous, Action::Read, Resource::parse(text).unwrap());
        }
        marks.note(&Identity::Unidentified, Action::Read, Resource::parse("table:hr").unwrap());
        marks.note_range(&Identity::Anonymous, KeySpan { start: b"p", end: b"q" });
        let mut read = Vec::from_iter(backlog.next_batch().await.into_iter().map(|draft| draft.call.subject));
        read.sort();
        assert_eq!(read, ["bucket:hr", "kv:pay/*", "redis/1:card:*"]);
    }
}
