//! Clients that send, receive, abandon and delete messages through random nodes, and record what they see.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::task::JoinSet;

use super::checker::{self, Delivery, MessageHistory, Period};
use super::{Message, SqsClient, redrive_policy};
use crate::endpoint::Endpoint;
use crate::process::locked;
use crate::wait::{self, TIMEOUT};
use crate::workload::{RequestOutcome, WorkloadProgress};

const VISIBILITY: Duration = Duration::from_secs(2);
const ERROR_PAUSE: Duration = Duration::from_millis(50);
const DEAD_LETTERS: &str = "dead-letters";
/// The second FIFO queue uses all shards.
const QUEUES: [&str; 4] = [DEAD_LETTERS, "standard", "one.fifo", "spread.fifo"];

#[derive(Default, Debug)]
pub struct QueueRecorder {
    pub progress: WorkloadProgress,
    last_number: AtomicU64,
    messages: Mutex<BTreeMap<u64, MessageHistory>>,
}

#[derive(Debug)]
pub struct QueueClients {
    pub recorder: Arc<QueueRecorder>,
    running: JoinSet<()>,
    last: HistoryClient,
}

#[derive(Debug)]
struct HistoryClient {
    id: u32,
    nodes: Vec<SqsClient>,
    random: StdRng,
    recorder: Arc<QueueRecorder>,
}

pub async fn create_queues(node: &Endpoint) -> Result<()> {
    let mut client = SqsClient::new(node.clone());
    for queue in QUEUES {
        let timeout = VISIBILITY.as_secs().to_string();
        let attributes = match queue {
            "standard" => {
                json!({"VisibilityTimeout": timeout, "RedrivePolicy": redrive_policy(DEAD_LETTERS, 1)})
            }
            "spread.fifo" => json!({"VisibilityTimeout": timeout, "DeduplicationScope": "messageGroup"}),
            _ => json!({"VisibilityTimeout": timeout}),
        };
        client.create(queue, attributes).await?;
    }
    Ok(())
}

impl QueueClients {
    pub fn start(nodes: &[Endpoint], count: u32, seed: u64) -> Self {
        let recorder = Arc::new(QueueRecorder::default());
        let client = |id| HistoryClient {
            id,
            nodes: nodes.iter().cloned().map(SqsClient::new).collect(),
            random: StdRng::seed_from_u64(seed ^ u64::from(id)),
            recorder: recorder.clone(),
        };
        let (running, last) = ((0..count).map(|id| client(id).run()).collect(), client(count));
        Self { recorder, running, last }
    }

    /// Stops the clients, empties the queues, and checks the history. Returns some counts.
    pub async fn finish(self) -> Result<[(&'static str, usize); 3]> {
        self.recorder.progress.stop();
        self.running.join_all().await;
        let client = tokio::sync::Mutex::new(self.last);
        let drained =
            wait::until("empty queues", TIMEOUT, || async { client.lock().await.drain().await }).await;
        let messages = locked(&self.recorder.messages);
        let mut problems = checker::check(&messages, VISIBILITY);
        problems.retain(|problem| drained.is_ok() || !problem.starts_with("lost"));
        problems.dedup_by(|next, first| next.split(':').next() == first.split(':').next());
        problems.truncate(10);
        ensure!(problems.is_empty(), "SQS: {}", problems.join("\n"));
        drained?;
        let deliveries = || messages.values().flat_map(|message| &message.deliveries);
        Ok([
            ("messages", messages.len()),
            ("repeated deliveries", deliveries().filter(|it| it.receives > 1).count()),
            ("dead letters", deliveries().filter(|it| it.queue == DEAD_LETTERS).count()),
        ])
    }
}

impl HistoryClient {
    async fn run(mut self) {
        while !self.recorder.progress.is_stopped() {
            let queue = QUEUES.choose(&mut self.random).copied().unwrap_or_default();
            let result = if queue != DEAD_LETTERS && self.random.random() {
                self.send(queue).await
            } else {
                self.consume(queue, 0.15).await.map(drop)
            };
            let outcome = result
                .as_ref()
                .map_or_else(|_| RequestOutcome::Unknown(String::new()), |()| RequestOutcome::Acknowledged);
            self.recorder.progress.count(&outcome);
            if result.is_err() {
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }

    fn node(&mut self) -> Result<&mut SqsClient> {
        let index = self.random.random_range(0..self.nodes.len());
        self.nodes.get_mut(index).context("there is no node")
    }

    fn record(&self, number: u64, change: impl FnOnce(&mut MessageHistory)) {
        change(locked(&self.recorder.messages).entry(number).or_default());
    }

    async fn send(&mut self, queue: &str) -> Result<()> {
        let number = self.recorder.last_number.fetch_add(1, Ordering::Relaxed);
        let mut request = json!({"MessageBody": number.to_string(), "DelaySeconds": u8::from(self.random.random_ratio(1, 10))});
        let mut repeats = 1;
        if queue.ends_with(".fifo") {
            let group = format!("{queue}/{}/{}", self.id, self.random.random_range(0..3));
            request = json!({"MessageBody": number.to_string(), "MessageGroupId": group, "MessageDeduplicationId": number.to_string()});
            self.record(number, |message| message.group = Some(group));
            repeats += u8::from(self.random.random_ratio(1, 5));
        }
        // The next message of a group must wait until this one is certainly in the queue.
        while repeats > 0 {
            match self.node()?.run("SendMessage", queue, request.clone()).await {
                Ok(_) => {
                    self.record(number, |message| message.is_acknowledged = true);
                    repeats -= 1;
                }
                Err(error) if !queue.ends_with(".fifo") || self.recorder.progress.is_stopped() => {
                    return Err(error);
                }
                Err(_) => tokio::time::sleep(ERROR_PAUSE).await,
            }
        }
        Ok(())
    }

    /// Returns the number of received messages.
    async fn consume(&mut self, queue: &'static str, abandoned_share: f64) -> Result<usize> {
        let waits = abandoned_share > 0.0 && self.random.random_ratio(1, 30);
        let options = json!({"MaxNumberOfMessages": self.random.random_range(1..=4), "WaitTimeSeconds": u8::from(waits)});
        let begun = Instant::now();
        let messages = self.node()?.receive(queue, options).await?;
        let at = Period { begun, ended: Instant::now() };
        for Message { id, body, receives, .. } in &messages {
            let delivery = Delivery { queue, message_id: id.clone(), receives: *receives, at };
            self.record(body.parse()?, |message| message.deliveries.push(delivery));
        }
        for message in &messages {
            let number = message.body.parse()?;
            if self.random.random_bool(abandoned_share) {
                if self.random.random() {
                    self.record(number, |it| it.releases.push((message.receives, Instant::now())));
                    let request = json!({"ReceiptHandle": message.handle, "VisibilityTimeout": 0});
                    self.node()?.run("ChangeMessageVisibility", queue, request).await?;
                }
                break;
            }
            self.record(number, |it| it.delete_attempts.push(Instant::now()));
            self.node()?.delete(queue, message).await?;
            self.record(number, |it| it.deletes.push((queue, Instant::now())));
        }
        Ok(messages.len())
    }

    /// Fails unless all queues are empty in the end. The dead-letter queue is the last, because the others refill it.
    async fn drain(&mut self) -> Result<()> {
        let mut left = Vec::new();
        for queue in QUEUES.into_iter().rev() {
            for _ in 0..self.recorder.last_number.load(Ordering::Relaxed) {
                if self.consume(queue, 0.0).await? == 0 {
                    break;
                }
            }
            left.push(self.node()?.depth(queue).await?);
        }
        ensure!(left.iter().all(|depth| *depth == [0; 3]), "these messages are left: {left:?}");
        Ok(())
    }
}
