//! A steady load on all five protocols, with a constant amount of live data. It checks every acknowledged write.
//!
//! Each protocol has one writer and a ring of slots. Write N goes to slot N modulo the size of the ring, and is repeated
//! until it is acknowledged. Before that, the writer checks the value that it replaces. A FIFO queue is such a ring too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use elastickv_tests::client::{Consistency, NodeClient, request_id};
use elastickv_tests::dynamodb::{DynamoClient, simple_table};
use elastickv_tests::redis::Connection;
use elastickv_tests::s3::{CHUNK_BYTES, S3Client};
use elastickv_tests::sqs::SqsClient;
use elastickv_tests::wait::TIMEOUT;
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::artifacts::setup::Account;
use crate::sharing::Protocol;

const RETRY_PAUSE: Duration = Duration::from_millis(100);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
const VALUE_BYTES: usize = 4 << 10;
const WRITES_PER_LARGE_OBJECT: u64 = 200;
const WRITES_PER_CONNECTION: u64 = 50;
const QUEUE: &str = "ring.fifo";

pub struct Load {
    writers: JoinSet<Result<Ring>>,
    is_stopped: Arc<AtomicBool>,
    /// The number of nodes that were ever started. The writers skip those that are down.
    pub nodes: Arc<AtomicUsize>,
}

/// What one writer has written.
pub struct Ring {
    protocol: Protocol,
    slots: u64,
    /// When each write began, and how long it took with its retries.
    pub writes: Vec<(Instant, Duration)>,
}

impl Load {
    /// Returns when the rings are full, so that every later write comes with a read.
    pub async fn start(account: &Account, nodes: usize, slots: u64, writes_per_second: u32) -> Result<Self> {
        account.dynamodb(0).create_table(simple_table("ring")).await?;
        account
            .sqs(0)
            .create(QUEUE, json!({"ContentBasedDeduplication": "true", "VisibilityTimeout": "3"}))
            .await?;
        account.s3(0).run("PUT /ring", "").await?;
        let mut load =
            Self { writers: JoinSet::new(), is_stopped: Arc::default(), nodes: Arc::new(nodes.into()) };
        for protocol in Protocol::ALL {
            let mut ring = Ring { protocol, slots, writes: Vec::new() };
            let mut session = Session::new(account, &ring, load.nodes.clone());
            for number in 0..slots {
                ring.write_one(&mut session, number).await?;
            }
            load.writers.spawn(ring.write(session, writes_per_second, load.is_stopped.clone()));
        }
        Ok(load)
    }

    /// Fails as soon as a writer fails.
    pub async fn during<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            result = work => result,
            Some(ended) = self.writers.join_next() => {
                ended??;
                bail!("a writer has ended")
            }
        }
    }

    pub async fn stop(self) -> Result<Vec<Ring>> {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.writers.join_all().await.into_iter().collect()
    }
}

impl Ring {
    async fn write(
        mut self,
        mut session: Session,
        per_second: u32,
        is_stopped: Arc<AtomicBool>,
    ) -> Result<Self> {
        let mut pace = interval(Duration::from_secs(1) / per_second);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in (self.slots..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
            pace.tick().await;
            if number.is_multiple_of(WRITES_PER_CONNECTION) {
                session.use_next_node();
            }
            session.check(number - self.slots).await?;
            self.write_one(&mut session, number).await?;
        }
        Ok(self)
    }

    async fn write_one(&mut self, session: &mut Session, number: u64) -> Result<()> {
        let began = Instant::now();
        session.retry(Request::Write(number)).await?;
        self.writes.push((began, began.elapsed()));
        Ok(())
    }

    /// Checks the writes that were not replaced. This empties the queue.
    pub async fn check(&self, account: &Account) -> Result<()> {
        let mut session = Session::new(account, self, Arc::new(1.into()));
        let written = self.writes.len() as u64;
        for number in written - self.slots..written {
            session.check(number).await?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
enum Request {
    Write(u64),
    Read(u64),
}

enum AnyClient {
    Grpc(NodeClient),
    Redis(Connection),
    Dynamodb(DynamoClient),
    Sqs(SqsClient),
    S3(S3Client),
}

/// A connection that moves to the next node after an error.
struct Session {
    account: Account,
    protocol: Protocol,
    slots: u64,
    nodes: Arc<AtomicUsize>,
    node: usize,
    client: Option<AnyClient>,
    /// The body of a message whose deletion has an unknown outcome.
    in_doubt: Option<String>,
}

impl Session {
    fn new(account: &Account, ring: &Ring, nodes: Arc<AtomicUsize>) -> Self {
        let Ring { protocol, slots, .. } = *ring;
        Self { account: account.clone(), protocol, slots, nodes, node: 0, client: None, in_doubt: None }
    }

    fn use_next_node(&mut self) {
        self.client = None;
        self.node = (self.node + 1) % self.nodes.load(Ordering::Relaxed);
    }

    fn value(&self, number: u64) -> String {
        let is_large =
            matches!(self.protocol, Protocol::S3) && number.is_multiple_of(WRITES_PER_LARGE_OBJECT);
        let bytes = if is_large { 2 * CHUNK_BYTES } else { VALUE_BYTES };
        format!("{number}-{}", Alphanumeric.sample_string(&mut StdRng::seed_from_u64(number), bytes))
    }

    async fn check(&mut self, number: u64) -> Result<()> {
        let found = self.retry(Request::Read(number)).await?;
        ensure!(
            found == self.value(number),
            "{:?} has lost write {number}, and returns '{found:.20}'",
            self.protocol
        );
        Ok(())
    }

    async fn retry(&mut self, request: Request) -> Result<String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let error = match timeout(ATTEMPT_TIMEOUT, self.attempt(request)).await {
                Ok(Ok(found)) => return Ok(found),
                Ok(Err(error)) => error,
                Err(elapsed) => elapsed.into(),
            };
            ensure!(
                Instant::now() < deadline,
                "{:?} is unavailable for {request:?}: {error:#}",
                self.protocol
            );
            self.use_next_node();
            if self.node == 0 {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn attempt(&mut self, request: Request) -> Result<String> {
        let mut client = match (self.client.take(), self.protocol) {
            (Some(client), _) => client,
            (None, Protocol::Grpc) => AnyClient::Grpc(self.account.grpc(self.node)?),
            (None, Protocol::Redis) => AnyClient::Redis(self.account.redis(self.node).await?),
            (None, Protocol::Dynamodb) => AnyClient::Dynamodb(self.account.dynamodb(self.node)),
            (None, Protocol::Sqs) => AnyClient::Sqs(self.account.sqs(self.node)),
            (None, Protocol::S3) => AnyClient::S3(self.account.s3(self.node)),
        };
        let key = |number| format!("slot-{}", number % self.slots);
        let found = match request {
            Request::Write(number) => {
                client.write(key(number), self.value(number)).await.map(|()| String::new())?
            }
            Request::Read(number) => client.read(key(number), &mut self.in_doubt).await?,
        };
        self.client = Some(client);
        Ok(found)
    }
}

impl AnyClient {
    async fn write(&mut self, key: String, value: String) -> Result<()> {
        match self {
            Self::Grpc(client) => Ok(client.put(key.into(), value.into(), request_id()).await.map(drop)?),
            Self::Redis(client) => client.run(&format!("SET {key} {value}")).await.map(drop),
            Self::Dynamodb(client) => {
                let item = json!({"pk": {"S": key}, "text": {"S": value}});
                client.run("PutItem", json!({"TableName": "ring", "Item": item})).await.map(drop)
            }
            Self::Sqs(client) => client
                .run("SendMessage", QUEUE, json!({"MessageBody": value, "MessageGroupId": "all"}))
                .await
                .map(drop),
            Self::S3(client) => client.run(&format!("PUT /ring/{key}"), value).await.map(drop),
        }
    }

    /// A missing value is an empty text. As an error, it would be retried, and a stale read would stay hidden.
    async fn read(&mut self, key: String, in_doubt: &mut Option<String>) -> Result<String> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(match self {
            Self::Grpc(client) => {
                text(&client.get(key.into(), Consistency::Linearizable).await?.unwrap_or_default())
            }
            Self::Redis(client) => client.run(&format!("GET {key}")).await?.text().unwrap_or_default(),
            Self::Dynamodb(client) => {
                let request = json!({"TableName": "ring", "Key": {"pk": {"S": key}}, "ConsistentRead": true});
                client.run("GetItem", request).await?["Item"]["text"]["S"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned()
            }
            Self::Sqs(client) => take_message(client, in_doubt).await?,
            Self::S3(client) => {
                let response = client.call(&format!("GET /ring/{key}"), &[], "").await?;
                if response.status == 404 { String::new() } else { text(&response.success()?.body) }
            }
        })
    }
}

async fn take_message(client: &mut SqsClient, in_doubt: &mut Option<String>) -> Result<String> {
    let message = client.receive(QUEUE, json!({"WaitTimeSeconds": 5})).await?.pop().context("no message")?;
    // The last deletion has taken effect. This message becomes visible again for the next read.
    if let Some(deleted) = in_doubt.take_if(|body| *body != message.body) {
        return Ok(deleted);
    }
    *in_doubt = Some(message.body.clone());
    client.delete(QUEUE, &message).await?;
    *in_doubt = None;
    Ok(message.body)
}
