//! What a restore does to queues.

use std::collections::BTreeMap;

use elastickv_store::restore::{
    NamedSettings, Rename, RestoreContext, RestoreSelection, RowSource, SelectError, SelectResult,
};
use elastickv_store::{NameHasher, record};
use elastickv_types::key_spaces::SQS_DIRECTORY;
use elastickv_types::{Span, SpanSet};

use super::layout::{DirectoryRow, decode};
pub use super::layout::{is_message as is_entry, is_watermark};
use super::queues::Queue;
use super::{QueueId, QueueName, SHARDS};
use crate::attributes::{POLICY, REDRIVE, REDRIVE_ALLOW, is_fifo, is_queue_name};

const QUEUE: &str = "queue";

/// The move tasks are omitted, because a task that was running then must not run again.
fn spans(id: QueueId) -> SpanSet {
    let directory =
        [DirectoryRow::Queue, DirectoryRow::Garbage].map(|kind| Span::with_prefix(&id.record(kind, &[])));
    shards(id).union(&SpanSet::from_iter(directory))
}

fn shards(id: QueueId) -> SpanSet {
    (0..SHARDS).map(|shard| Span::with_prefix(&id.shard(shard))).collect()
}

async fn find(source: &dyn RowSource, id: QueueId) -> SelectResult<Option<Queue>> {
    let found = source.value(&id.record(DirectoryRow::Queue, &[])).await?;
    found.map(|value| decode(&value).map_err(|_| SelectError::Undecodable(QUEUE))).transpose()
}

/// A damaged definition must not prevent the restore of all data, so this skips it.
async fn queues(source: &dyn RowSource) -> SelectResult<BTreeMap<String, Queue>> {
    let rows =
        source.read(Span::with_prefix(&[SQS_DIRECTORY, &[DirectoryRow::Queue as u8]].concat())).await?;
    let queues = rows.values().filter_map(|row| decode::<Queue>(&row.value).ok());
    Ok(queues.map(|queue| (queue.name.name.clone(), queue)).collect())
}

/// The name and the keys of each queue.
pub async fn names(source: &dyn RowSource) -> SelectResult<Vec<(String, SpanSet)>> {
    Ok(queues(source).await?.into_iter().map(|(name, queue)| (name, shards(queue.name.id))).collect())
}

/// The keys that a queue has or had, without its definition.
pub fn keys_of(hasher: &NameHasher, name: &str) -> SpanSet {
    shards(QueueName::new(|name| hasher.hash(name), name).id)
}

/// The queues that can have copies of the messages of a queue.
pub async fn copies(source: &dyn RowSource, hasher: &NameHasher, name: &str) -> SelectResult<Vec<String>> {
    let id = QueueName::new(|name| hasher.hash(name), name).id;
    let all = queues(source).await?;
    let redrive = all.get(name).and_then(|queue| queue.settings().ok()?.redrive);
    let dead_letters =
        redrive.map(|redrive| format!("queue:{}, which has received its dead letters", redrive.queue));
    let restored = all.values().filter(|queue| queue.original == Some(id) && queue.name.id != id);
    let restored = restored.map(|queue| format!("queue:{}, which was restored from it", queue.name.name));
    Ok(dead_letters.into_iter().chain(restored).collect())
}

pub async fn select(
    context: &RestoreContext<'_>,
    name: &str,
    new_name: Option<&str>,
) -> SelectResult<RestoreSelection> {
    let [source, target] =
        [name, new_name.unwrap_or(name)].map(|name| QueueName::new(|name| context.hasher.hash(name), name));
    let queue = find(context.backup, source.id).await?.ok_or(SelectError::Missing(QUEUE))?;
    let current = find(context.cluster, target.id).await?;
    match new_name {
        Some(_) if current.is_some() => Err(SelectError::Exists(QUEUE)),
        Some(_) => select_copy(queue, target),
        None => {
            let mut selection = RestoreSelection::in_place(spans(source.id));
            replace(&mut selection, current.as_ref(), queue);
            Ok(selection)
        }
    }
}

/// Adjusts a restore of all data.
pub async fn adjust_all(context: &RestoreContext<'_>, selection: &mut RestoreSelection) -> SelectResult<()> {
    let mut current = queues(context.cluster).await?;
    for (name, queue) in queues(context.backup).await? {
        replace(selection, current.remove(&name).as_ref(), queue);
    }
    for (name, queue) in current {
        selection.report(&format!("queue {name}"), Some(settings(&queue)), None);
    }
    Ok(())
}

/// The copy has no redrive policy, because it would fill the dead-letter queue of the original.
fn select_copy(source: Queue, name: QueueName) -> SelectResult<RestoreSelection> {
    if !is_queue_name(&name.name) || is_fifo(&name.name) != is_fifo(&source.name.name) {
        return Err(SelectError::InvalidName(
            "use up to 80 letters, digits, hyphens and underscores, and end with .fifo exactly if the original does",
        ));
    }
    let id = name.id;
    let rename = |shard| Rename {
        from: source.name.id.generation(shard, source.generation),
        to: id.generation(shard, source.generation),
    };
    let mut selection = RestoreSelection::renaming((0..SHARDS).map(rename).collect());
    selection.replaced = spans(id);
    selection.effects.push(format!("queue {} is created without a policy or a dead-letter queue", name.name));
    let mut queue =
        Queue { original: source.original.or(Some(source.name.id)), name, redrive_author: None, ..source };
    queue.attributes.0.retain(|name, _| name != POLICY && name != REDRIVE);
    let settings = record::encode(&queue.settings().map_err(|_| SelectError::Undecodable(QUEUE))?);
    for shard in 0..SHARDS {
        selection.put(id.settings_key(shard), settings.clone());
    }
    selection.put(id.record(DirectoryRow::Queue, &[]), record::encode(&queue));
    Ok(selection)
}

fn replace(selection: &mut RestoreSelection, current: Option<&Queue>, mut queue: Queue) {
    let subject = format!("queue {}", queue.name.name);
    for name in [POLICY, REDRIVE_ALLOW] {
        let Some(kept) = current.map(|current| current.attributes.0.get(name)) else { break };
        if queue.attributes.0.remove(name).as_ref() != kept {
            selection.effects.push(format!("{subject} keeps its current {name}"));
        }
        queue.attributes.0.extend(kept.map(|value| (name.to_owned(), value.clone())));
    }
    selection.report(&subject, current.map(settings), Some(settings(&queue)));
    selection.put(queue.name.id.record(DirectoryRow::Queue, &[]), record::encode(&queue));
}

fn settings(queue: &Queue) -> NamedSettings {
    let mut settings = queue.attributes.0.clone();
    settings.insert("Tags".to_owned(), format!("{:?}", queue.tags));
    settings
}
