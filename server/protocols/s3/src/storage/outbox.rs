//! The events that have not reached their queues yet (ADR 98).
//!
//! The transaction that changes an object also appends its event to the *outbox* of the shard. The outbox has one
//! *backlog* for each queue, so a queue that fails does not delay the others.
//!
//! An event needs the grants of the user who has configured it, both when it is stored and when it is delivered.

use std::collections::BTreeMap;

use bytes::Bytes;
use elastickv_access::{Action, Author, Resource, ResourceKind};
use elastickv_store::Transaction;
use elastickv_types::Timestamp;
use serde::{Deserialize, Serialize};

use super::LeaderCommand;
use super::layout::{ShardId, Tag, get, put, scan};
use super::shard::Shard;
use crate::error::{Code, Error, Result};
use crate::events::{ObjectEvent, bucket_of};
use crate::settings::NotificationRule;

/// For all backlogs of a shard together.
const MAX_EVENTS: u64 = 50_000;
const EVENTS_PER_PAGE: u64 = 100;

/// The part of a bucket's definition that events need. Each shard has a copy.
#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("Notifications")]
pub struct Notifications {
    pub bucket: String,
    pub region: String,
    pub rules: Vec<NotificationRule>,
    pub author: Option<Author>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Outbox {
    /// Based on the time, so a number is not used again after a restore, or in a new bucket with the same name.
    last_sequence: u64,
    /// By the name of the queue. No backlog is empty.
    pub backlogs: BTreeMap<String, Backlog>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Backlog {
    pub events: u64,
    /// No event has a lower sequence number.
    start: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, derive_more::Debug, Serialize, Deserialize)]
#[debug("BacklogId({shard:?})")]
pub struct BacklogId {
    pub shard: ShardId,
    pub queue: String,
}

#[derive(Serialize, Deserialize)]
struct StoredEvent {
    sequence: u64,
    message: String,
    /// An event can outlive its configuration.
    author: Option<Author>,
}

/// Returns the oldest events of a backlog, or `None` if it is empty.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadEvents(pub BacklogId);

#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("EventPage({removal:?})")]
pub struct EventPage {
    /// Omits the events whose author has lost a grant. The removal includes them.
    pub messages: Vec<(u64, String)>,
    /// A rule of the bucket still names the queue.
    pub is_wanted: bool,
    pub removal: RemoveEvents,
}

/// Deletes the events of a page. Does nothing if they are no longer the oldest ones.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemoveEvents {
    backlog: BacklogId,
    start: u64,
    sequences: Vec<u64>,
}

/// Whether an author may still send the events of a bucket to a queue. `None` while this node cannot know that.
pub(super) fn may_send(
    rows: &Transaction,
    author: Option<&Author>,
    bucket: &str,
    queue: &str,
) -> Option<bool> {
    let grants = rows.permissions_of(author)?;
    let may_read = grants.allows(Action::Read, Resource::named(ResourceKind::Bucket, bucket.as_bytes()));
    Some(may_read && grants.allows(Action::Append, Resource::named(ResourceKind::Queue, queue.as_bytes())))
}

impl Outbox {
    pub fn of(rows: &Transaction, shard: ShardId) -> Result<Self> {
        Ok(get(rows, &shard.key(Tag::Outbox, &[]))?.unwrap_or_default())
    }

    fn save(&self, rows: &Transaction, shard: ShardId) -> Result<()> {
        put(rows, shard.key(Tag::Outbox, &[]), self)
    }
}

impl Backlog {
    /// No event is older than this time.
    pub fn since_ms(&self) -> u64 {
        Timestamp::from_u64(self.start).unix_ms()
    }
}

impl BacklogId {
    fn key(&self, rows: &Transaction, suffix: &[u8]) -> Bytes {
        self.shard
            .key(Tag::Outbox, &[&rows.hash_name(format!("s3-events/{}", self.queue).as_bytes()), suffix])
    }
}

impl Shard<'_> {
    /// Appends an event to the outbox if a rule matches it. Returns its backlog.
    pub fn record_event(&self, event: &ObjectEvent<'_>) -> Result<Option<BacklogId>> {
        if !self.settings.has_notifications {
            return Ok(None);
        }
        let rows = self.rows;
        let notifications: Notifications =
            get(rows, &self.id.key(Tag::Notifications, &[]))?.ok_or(Code::InternalError)?;
        let Some(rule) = notifications.rules.iter().find(|rule| rule.matches(event.kind, event.key)) else {
            return Ok(None);
        };
        if may_send(rows, notifications.author.as_ref(), &notifications.bucket, &rule.queue) == Some(false) {
            return Ok(None);
        }
        let mut outbox = Outbox::of(rows, self.id)?;
        if outbox.backlogs.values().map(|backlog| backlog.events).sum::<u64>() >= MAX_EVENTS {
            return Err(Code::SlowDown.with(
                "Too many events of this bucket wait for their queue. Check that the queue exists and is below its \
                 quota, or remove it from the notification configuration.",
            ));
        }
        let sequence = Timestamp::from_unix_ms(rows.now_ms()).get().max(outbox.last_sequence + 1);
        outbox.last_sequence = sequence;
        outbox.backlogs.entry(rule.queue.clone()).or_insert(Backlog { events: 0, start: sequence }).events +=
            1;
        outbox.save(rows, self.id)?;
        let backlog = BacklogId { shard: self.id, queue: rule.queue.clone() };
        let message = event.message(&notifications, &rule.id, sequence, rows.now_ms());
        let stored = StoredEvent { sequence, message, author: notifications.author };
        put(rows, backlog.key(rows, &sequence.to_be_bytes()), &stored)?;
        Ok(Some(backlog))
    }
}

impl LeaderCommand<Error> for ReadEvents {
    const NAME: &'static str = "read-events";
    type Output = Option<EventPage>;

    fn home(&self) -> Bytes {
        self.0.shard.partition()
    }

    fn run(self, rows: &Transaction) -> Result<Self::Output> {
        let Self(backlog) = self;
        let Some(Backlog { events, start }) =
            Outbox::of(rows, backlog.shard)?.backlogs.remove(&backlog.queue)
        else {
            return Ok(None);
        };
        let mut page = Vec::new();
        scan(rows, &backlog.key(rows, &[]), &start.to_be_bytes(), |_, event: StoredEvent| {
            page.push(event);
            Ok((page.len() as u64) < events.min(EVENTS_PER_PAGE))
        })?;
        let bucket = page.first().and_then(|event| bucket_of(&event.message)).ok_or(Code::InternalError)?;
        let sequences = page.iter().map(|event| event.sequence).collect();
        let mut messages = Vec::new();
        for StoredEvent { sequence, message, author } in page {
            if may_send(rows, author.as_ref(), &bucket, &backlog.queue).ok_or(Code::ServiceUnavailable)? {
                messages.push((sequence, message));
            }
        }
        let notifications = get::<Notifications>(rows, &backlog.shard.key(Tag::Notifications, &[]))?;
        let is_wanted =
            notifications.is_some_and(|all| all.rules.iter().any(|rule| rule.queue == backlog.queue));
        Ok(Some(EventPage { messages, is_wanted, removal: RemoveEvents { backlog, start, sequences } }))
    }
}

impl LeaderCommand<Error> for RemoveEvents {
    const NAME: &'static str = "remove-events";
    type Output = ();

    fn home(&self) -> Bytes {
        self.backlog.shard.partition()
    }

    fn run(self, rows: &Transaction) -> Result<()> {
        let BacklogId { shard, queue } = &self.backlog;
        let mut outbox = Outbox::of(rows, *shard)?;
        let Some(backlog) = outbox.backlogs.get_mut(queue).filter(|backlog| backlog.start == self.start)
        else {
            return Ok(());
        };
        for sequence in self.sequences {
            let key = self.backlog.key(rows, &sequence.to_be_bytes());
            // A restore may have removed the end of the page.
            if rows.get(&key)?.is_some() {
                rows.delete(key)?;
                *backlog = Backlog { events: backlog.events.saturating_sub(1), start: sequence + 1 };
            }
        }
        outbox.backlogs.retain(|_, backlog| backlog.events > 0);
        outbox.save(rows, *shard)
    }
}

#[cfg(test)]
mod tests {
    use elastickv_store::record::assert_format;

    use super::*;

    #[test]
    fn the_records_of_events_keep_their_format() {
        let backlogs = [("q".to_owned(), Backlog { events: 2, start: 3 })].into();
        assert_format(&Outbox { last_sequence: 1, backlogs }, b"\x92\x01\x81\xa1q\x92\x02\x03");
        assert_format(
            &StoredEvent { sequence: 1, message: "{}".into(), author: None },
            b"\x93\x01\xa2{}\xc0",
        );
        assert_format(
            &Notifications { bucket: "b".into(), region: "r".into(), rules: Vec::new(), author: None },
            b"\x94\xa1b\xa1r\x90\xc0",
        );
    }
}
