//! The reports of `sqs …`

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, Millis, counted, duration_text, non_empty, utc};
use crate::output::notation::{DisplayBytes, Notation};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

/// The text form shows this many characters of a body or an attribute.
const SHOWN_CHARACTERS: usize = 300;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct QueuesReport {
    pub cluster_name: String,
    /// The queues, in the order of their names.
    pub queues: Vec<QueueView>,
}

/// The counts are null if a group of the queue does not answer, or if you may not read the queue.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct QueueView {
    pub name: String,
    /// The label of the queue in metrics.
    pub id: String,
    pub visible: Option<Decimal>,
    pub in_flight: Option<Decimal>,
    pub delayed: Option<Decimal>,
    /// The age of the oldest message in any state.
    pub oldest_age_ms: Option<Millis>,
    pub dead_letter_queue: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct MessagesReport {
    pub queue: String,
    /// The oldest message is the first.
    pub messages: Vec<MessageView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct MessageView {
    pub id: String,
    /// "visible", "in flight" or "delayed".
    pub state: String,
    pub sent_at: String,
    pub receives: u32,
    pub group_id: Option<String>,
    /// Set for a dead letter.
    pub source_queue: Option<String>,
    pub attributes: BTreeMap<String, DisplayBytes>,
    pub body: DisplayBytes,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct PurgeReport {
    pub queue: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RedriveReport {
    pub queue: String,
    /// COMPLETED, CANCELLED, FAILED or UNKNOWN. Null if there was no redrive to cancel.
    pub status: Option<String>,
    /// Null if each message returns to the queue that it came from.
    pub destination: Option<String>,
    pub moved: Decimal,
    /// The number of messages at the start.
    pub to_move: Decimal,
}

impl From<v1::SqsQueue> for QueueView {
    fn from(v1::SqsQueue { name, id, dead_letter_queue, depth }: v1::SqsQueue) -> Self {
        Self {
            name,
            id,
            visible: depth.map(|depth| Decimal(depth.visible)),
            in_flight: depth.map(|depth| Decimal(depth.in_flight)),
            delayed: depth.map(|depth| Decimal(depth.delayed)),
            oldest_age_ms: depth.and_then(|depth| depth.oldest_age_ms).map(Millis),
            dead_letter_queue: non_empty(&dead_letter_queue),
        }
    }
}

impl From<v1::SqsMessage> for MessageView {
    fn from(message: v1::SqsMessage) -> Self {
        let attributes = message.attributes.into_iter();
        Self {
            id: message.id,
            state: message.state,
            sent_at: utc(message.sent_ms),
            receives: message.receives,
            group_id: non_empty(&message.group_id),
            source_queue: non_empty(&message.source_queue),
            attributes: attributes
                .map(|(name, value)| (name, DisplayBytes::new(value, Notation::Text)))
                .collect(),
            body: DisplayBytes::new(message.body, Notation::Text),
        }
    }
}

impl Report for QueuesReport {
    const KIND: &'static str = "SqsQueues";

    fn table(&self) -> Table {
        let count = counted(self.queues.len() as u64, "queue");
        let page = Table::new().line(format!("Cluster {}   {count}", self.cluster_name));
        if self.queues.is_empty() {
            return page;
        }
        let age =
            |queue: &QueueView| queue.oldest_age_ms.map(|age| duration_text(Duration::from_millis(age.0)));
        let grid = Grid::of(&self.queues)
            .left("QUEUE", Always, |queue| &queue.name)
            .may_be_cut(16)
            .right("VISIBLE", Always, |queue| {
                queue.visible.map_or(Cell::new(Tone::Warn, "unknown"), Cell::from)
            })
            .right("IN FLIGHT", Always, |queue| Cell::maybe(queue.in_flight))
            .right("DELAYED", IfRoom(2), |queue| Cell::maybe(queue.delayed))
            .right("OLDEST", Always, |queue| Cell::maybe(age(queue)))
            .left("DEAD LETTERS", IfRoom(3), |queue| Cell::maybe(queue.dead_letter_queue.as_ref()))
            .left("ID", IfRoom(1), |queue| &queue.id);
        page.grid(grid)
    }

    fn short(&self) -> String {
        self.queues.iter().map(|queue| format!("{}\n", queue.name)).collect()
    }
}

/// Senders choose the text, so it may contain control characters.
fn excerpt(value: &DisplayBytes) -> String {
    let text = String::from_utf8_lossy(&value.bytes);
    let safe =
        |it: char| if it == '"' || it == '\'' { it.to_string() } else { it.escape_debug().to_string() };
    let shown: String = text.chars().take(SHOWN_CHARACTERS).map(safe).collect();
    if text.chars().count() <= SHOWN_CHARACTERS {
        return shown;
    }
    format!("{shown}... (-o json shows all {} bytes)", value.bytes.len())
}

impl Report for MessagesReport {
    const KIND: &'static str = "SqsMessages";

    fn table(&self) -> Table {
        if self.messages.is_empty() {
            return Table::new().line(format!("{} has no messages.", self.queue));
        }
        let heading =
            format!("Queue {}   the oldest {}", self.queue, counted(self.messages.len() as u64, "message"));
        self.messages.iter().fold(Table::new().line(heading), |page, message| {
            let MessageView { id, state, sent_at, receives, group_id, source_queue, attributes, body } =
                message;
            page.line("")
                .line(Cell::new(Tone::Heading, id))
                .line(format!("sent {sent_at}, {state}, {}", counted((*receives).into(), "receive")))
                .lines(group_id.iter().map(|group| format!("group: {group}")))
                .lines(source_queue.iter().map(|queue| format!("dead letter of: {queue}")))
                .lines(attributes.iter().map(|(name, value)| format!("attribute {name}: {}", excerpt(value))))
                .line(format!("body: {}", excerpt(body)))
        })
    }

    fn short(&self) -> String {
        self.messages.iter().map(|message| format!("{}\n", message.id)).collect()
    }
}

impl Report for PurgeReport {
    const KIND: &'static str = "SqsPurge";

    fn table(&self) -> Table {
        Table::new().line(format!("Deleted all messages of {}.", self.queue))
    }
}

impl RedriveReport {
    pub fn of(queue: &str, task: Option<v1::Redrive>) -> Self {
        let task = task.unwrap_or_default();
        Self {
            queue: queue.to_owned(),
            status: non_empty(&task.status),
            destination: non_empty(&task.destination),
            moved: Decimal(task.moved),
            to_move: Decimal(task.to_move),
        }
    }
}

impl Report for RedriveReport {
    const KIND: &'static str = "SqsRedrive";

    fn table(&self) -> Table {
        let Self { queue, status, destination, moved, to_move } = self;
        let to = destination.as_deref().unwrap_or("the queues that they came from");
        let summary = format!("Moved {moved} of {} from {queue} to {to}.", counted(to_move.0, "message"));
        match status.as_deref() {
            None => Table::new().line(format!("No redrive of {queue} is running.")),
            Some("CANCELLED") => Table::new().line("The redrive is cancelled.").line(summary),
            Some("COMPLETED") if moved.0 < to_move.0 => {
                Table::new().line(summary).line("The others were in flight, delayed, deleted or expired.")
            }
            Some(_) => Table::new().line(summary),
        }
    }
}
