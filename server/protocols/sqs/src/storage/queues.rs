//! The commands for the definitions of queues.
//!
//! The directory has the definition, and each shard has a copy of the settings that messages need. One transaction
//! changes all of them. This makes the rare changes expensive, but a send or a receive needs only one group.
//!
//! A queue can have more messages than one transaction can delete. The keys of messages therefore contain a
//! *generation*. A purge starts a new generation, and records the old one as [`Garbage`] for the background work.

use std::collections::BTreeMap;

use bytes::Bytes;
use elastickv_access::{Author, Permissions, Resource, ResourceKind};
use elastickv_store::Transaction;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::layout::{DirectoryRow, directory, get, put, scan_records};
use super::redrive::may_write;
use super::shard::QueueSettings;
use super::{Garbage, LeaderCommand, QueueId, QueueName, SHARDS};
use crate::Json;
use crate::attributes::{self, POLICY, QueueAttributes, REDRIVE, is_fifo};
use crate::error::{Code, Error, Result};

const MAX_TAGS: usize = 50;
const PURGE_INTERVAL_MS: u64 = 60_000;

/// The definition of a queue.
#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("{name:?}")]
pub struct Queue {
    pub name: QueueName,
    pub(super) generation: u64,
    pub(super) shards: u8,
    pub created_ms: u64,
    pub modified_ms: u64,
    pub(super) purged_ms: u64,
    pub attributes: QueueAttributes,
    pub tags: BTreeMap<String, String>,
    /// The queue that a restore has copied. The hashes of ids in the rows still depend on it.
    pub(super) original: Option<QueueId>,
    /// The user who has set the redrive policy.
    pub(super) redrive_author: Option<Author>,
}

/// If the queue exists with the same attributes, the command succeeds and changes nothing.
#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("CreateQueue({name:?})")]
pub struct CreateQueue {
    pub name: QueueName,
    pub generation: u64,
    pub attributes: QueueAttributes,
    pub tags: BTreeMap<String, String>,
    pub author: Option<Author>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct GetQueue(pub QueueId);

#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("ChangeQueue({_0})")]
pub struct ChangeQueue(pub QueueId, pub QueueChange);

#[derive(Serialize, Deserialize)]
pub enum QueueChange {
    Attributes(QueueAttributes),
    AttributesOfUser(QueueAttributes, Author),
    Tag(BTreeMap<String, String>),
    Untag(Vec<String>),
    /// The statement is JSON.
    AddPermission {
        label: String,
        statement: String,
        arn: String,
    },
    RemovePermission {
        label: String,
    },
    /// As on AWS, a client can purge a queue once per minute. An operator has no such limit.
    Purge {
        generation: u64,
        is_limited: bool,
    },
    Delete,
}

/// Returns the first queues that the client may see, in the order of their names.
#[derive(Clone, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("ListQueues")]
pub struct ListQueues {
    pub permissions: Permissions,
    pub prefix: String,
    /// Only the queues with this dead-letter queue.
    pub sources_of: Option<String>,
    pub after: String,
    pub limit: usize,
}

#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("{name:?}")]
pub struct QueueSummary {
    pub name: QueueName,
    pub dead_letter_queue: Option<String>,
    /// The author of the redrive policy has lost a grant for it.
    pub is_redrive_revoked: bool,
}

impl Queue {
    pub fn find(rows: &Transaction, id: QueueId) -> Result<Option<Self>> {
        get(rows, &id.record(DirectoryRow::Queue, &[]))
    }

    pub(super) fn settings(&self) -> Result<QueueSettings> {
        let values = &self.attributes;
        Ok(QueueSettings {
            generation: self.generation,
            shards: self.shards,
            is_fifo: is_fifo(&self.name.name),
            delay_seconds: values.number(attributes::DELAY)?,
            max_bytes: values.number(attributes::MAX_SIZE)?,
            retention_seconds: values.number(attributes::RETENTION)?,
            wait_seconds: values.number(attributes::WAIT)?,
            visibility_seconds: values.number(attributes::VISIBILITY)?,
            deduplicates_by_content: values.is_true(attributes::CONTENT_DEDUPLICATION),
            deduplicates_per_group: values.deduplicates_per_group(),
            // AWS accepts a queue as its own dead-letter queue.
            redrive: values.redrive_policy()?.filter(|policy| policy.queue != self.name.name),
            original: self.original,
            redrive_author: self.redrive_author.clone(),
        })
    }

    /// Writes the definition. If the settings differ from `earlier`, it also writes their copies.
    fn save(&self, rows: &Transaction, earlier: Option<QueueSettings>) -> Result<()> {
        let id = self.name.id;
        let settings = self.settings()?;
        if self.tags.len() > MAX_TAGS {
            return Err(Code::InvalidParameterValue
                .with(format!("Too many tags added for queue {}.", self.name.name)));
        }
        if earlier.as_ref() != Some(&settings) {
            for shard in 0..SHARDS {
                put(rows, id.settings_key(shard), &settings)?;
            }
        }
        put(rows, id.record(DirectoryRow::Queue, &[]), self)
    }

    fn change_attributes(
        &mut self,
        rows: &Transaction,
        change: &QueueAttributes,
        author: Option<Author>,
    ) -> Result<()> {
        if change.0.contains_key(REDRIVE) {
            self.redrive_author = None;
        }
        if let Some(policy) = change.redrive_policy()? {
            self.redrive_author = author;
            let target = Self::find(rows, QueueName::of(rows, &policy.queue).id)?;
            let target =
                target.ok_or_else(|| change.refuse_redrive_policy("Dead letter target does not exist."))?;
            if !target.attributes.accepts_dead_letters_of(&self.name.name)? {
                return Err(
                    change.refuse_redrive_policy("The RedriveAllowPolicy of the target excludes this queue.")
                );
            }
        }
        self.modified_ms = rows.now_ms();
        self.attributes.apply(change)
    }

    /// Replaces the statement with a label. Returns whether there was one.
    fn replace_statement(&mut self, label: &str, new: Option<Json>, arn: &str) -> Result<bool> {
        let default = || json!({"Version": "2008-10-17", "Id": format!("{arn}/SQSDefaultPolicy")});
        let Json::Object(mut policy) = self.attributes.document(POLICY)?.unwrap_or_else(default) else {
            return Err(Error::damaged());
        };
        let mut statements = match policy.remove("Statement") {
            Some(Json::Array(all)) => all,
            single => Vec::from_iter(single),
        };
        let existed = statements
            .extract_if(.., |statement| statement.get("Sid").is_some_and(|sid| sid == label))
            .count()
            > 0;
        policy.insert("Statement".to_owned(), statements.into_iter().chain(new).collect());
        self.attributes.set_policy(&policy.into())?;
        Ok(existed)
    }

    fn purge(&mut self, rows: &Transaction, new_generation: u64, is_limited: bool) -> Result<()> {
        if is_limited && rows.now_ms() < self.purged_ms + PURGE_INTERVAL_MS {
            let message =
                format!("Only one PurgeQueue operation on {} is allowed every 60 seconds.", self.name.name);
            return Err(Code::PurgeQueueInProgress.with(message));
        }
        self.discard_messages(rows)?;
        self.generation = new_generation;
        self.purged_ms = rows.now_ms();
        Ok(())
    }

    fn delete(self, rows: &Transaction) -> Result<()> {
        let id = self.name.id;
        self.discard_messages(rows)?;
        for shard in 0..SHARDS {
            rows.delete(id.settings_key(shard))?;
        }
        rows.delete(id.record(DirectoryRow::Queue, &[]))?;
        rows.delete(id.record(DirectoryRow::MoveTasks, &[]))?;
        Ok(())
    }

    fn discard_messages(&self, rows: &Transaction) -> Result<()> {
        let garbage = Garbage { queue: self.name.id, generation: self.generation };
        put(rows, garbage.key(), &garbage)
    }
}

impl LeaderCommand<Error> for CreateQueue {
    const NAME: &'static str = "create-queue";
    type Output = ();

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<()> {
        let Self { name, generation, attributes: given, tags, author } = self;
        if let Some(Queue { attributes: current, .. }) = Queue::find(rows, name.id)? {
            let mut changed = current.clone();
            changed.apply(&given)?;
            let Some(name) = given.0.keys().find(|name| changed.get(name) != current.get(name)) else {
                return Ok(());
            };
            return Err(Code::QueueNameExists.with(format!(
                "A queue already exists with the same name and a different value for attribute {name}"
            )));
        }
        // A queue-wide deduplication uses one shard. Otherwise, most sends would need two shards: that of their
        // message group, and that of the deduplication ids.
        let shards = if is_fifo(&name.name) && !given.deduplicates_per_group() { 1 } else { SHARDS };
        let attributes = QueueAttributes::defaults(&name.name);
        let created_ms = rows.now_ms();
        let mut queue = Queue {
            name,
            generation,
            shards,
            created_ms,
            modified_ms: 0,
            purged_ms: 0,
            attributes,
            tags,
            original: None,
            redrive_author: None,
        };
        queue.change_attributes(rows, &given, author)?;
        queue.save(rows, None)
    }
}

impl LeaderCommand<Error> for GetQueue {
    const NAME: &'static str = "get-queue";
    type Output = Queue;

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<Queue> {
        Queue::find(rows, self.0)?.ok_or_else(Error::no_queue)
    }
}

impl LeaderCommand<Error> for ChangeQueue {
    const NAME: &'static str = "change-queue";
    type Output = ();

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<()> {
        let Self(id, change) = self;
        let mut queue = GetQueue(id).run(rows)?;
        let earlier = queue.settings()?;
        match change {
            QueueChange::Attributes(change) => queue.change_attributes(rows, &change, None)?,
            QueueChange::AttributesOfUser(change, author) => {
                queue.change_attributes(rows, &change, Some(author))?
            }
            QueueChange::Tag(tags) => queue.tags.extend(tags),
            QueueChange::Untag(keys) => queue.tags.retain(|key, _| !keys.contains(key)),
            QueueChange::AddPermission { label, statement, arn } => {
                let statement = serde_json::from_str(&statement).map_err(|_| Error::damaged())?;
                if queue.replace_statement(&label, Some(statement), &arn)? {
                    return Err(Error::invalid("Label", label, "Already exists."));
                }
            }
            QueueChange::RemovePermission { label } => {
                if !queue.replace_statement(&label, None, "")? {
                    return Err(Error::invalid("Label", label, "can't find label."));
                }
            }
            QueueChange::Purge { generation, is_limited } => queue.purge(rows, generation, is_limited)?,
            QueueChange::Delete => return queue.delete(rows),
        }
        queue.save(rows, Some(earlier))
    }
}

impl LeaderCommand<Error> for ListQueues {
    const NAME: &'static str = "list-queues";
    type Output = Vec<QueueSummary>;

    fn home(&self) -> Bytes {
        directory()
    }

    /// The rows are ordered by the hashes of the names, so each page visits all of them.
    fn run(self, rows: &Transaction) -> Result<Vec<QueueSummary>> {
        let mut first = BTreeMap::new();
        scan_records(rows, DirectoryRow::Queue, |Queue { name, attributes, redrive_author, .. }| {
            let dead_letter_queue = attributes.redrive_policy()?.map(|policy| policy.queue);
            if name.name > self.after
                && name.name.starts_with(&self.prefix)
                && (self.sources_of.is_none() || self.sources_of == dead_letter_queue)
                && self.permissions.shows(Resource::named(ResourceKind::Queue, name.name.as_bytes()))
            {
                let grants = dead_letter_queue.as_ref().zip(rows.permissions_of(redrive_author.as_ref()));
                let is_redrive_revoked = grants.is_some_and(|(target, grants)| {
                    !may_write(&grants, &name.name) || !may_write(&grants, target)
                });
                first.insert(name.name.clone(), QueueSummary { name, dead_letter_queue, is_redrive_revoked });
            }
            if first.len() > self.limit {
                first.pop_last();
            }
            Ok(true)
        })?;
        Ok(first.into_values().collect())
    }
}

#[cfg(test)]
mod tests {
    use elastickv_store::record::assert_format;

    use super::*;

    fn queue(attributes: QueueAttributes) -> Queue {
        Queue {
            name: QueueName::example(),
            generation: 1,
            shards: 2,
            created_ms: 3,
            modified_ms: 4,
            purged_ms: 5,
            attributes,
            tags: [("team".into(), "web".into())].into(),
            original: None,
            redrive_author: None,
        }
    }

    #[test]
    fn the_records_of_a_queue_keep_their_format() {
        let queue = queue(QueueAttributes([(attributes::DELAY.into(), "0".into())].into()));
        assert_format(
            &queue,
            b"\x9a\x92\xc4\x08QUEUE_ID\xa4jobs\x01\x02\x03\x04\x05\x81\xacDelaySeconds\xa10\x81\
              \xa4team\xa3web\xc0\xc0",
        );
        assert_format(&Garbage { queue: queue.name.id, generation: 1 }, b"\x92\xc4\x08QUEUE_ID\x01");
    }

    /// With a retention of zero in place of the error, the queue would delete all messages.
    #[test]
    fn a_damaged_attribute_is_an_error() {
        for name in [attributes::RETENTION, "RedrivePolicy"] {
            let mut queue = queue(QueueAttributes::defaults("jobs"));
            assert!(queue.settings().is_ok());
            queue.attributes.0.insert(name.into(), "?".into());
            assert_eq!(queue.settings(), Err(Error::damaged()), "{name}");
        }
    }
}
