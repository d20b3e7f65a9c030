//! The SQS protocol: its throughput beside Valkey streams, the cost of a receive in large queues, and idle long polls.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::process::cpu_seconds;
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::sqs::{Message, SqsClient};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{test_slots, workspace};
use futures_util::future::try_join_all;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::Serialize;
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;

use crate::comparison::{self, Contender, TurnSeries};
use crate::load::{Caller, random_value};
use crate::medium::Medium;
use crate::redis::server::RedisServer;
use crate::turns::Turn;
use crate::{elastickv, report};

const CLIENTS: u64 = 64;
const BODY_BYTES: usize = 256;
/// The clients that measure the cost of a receive.
const RECEIVERS: u64 = 8;
const POLL_SECONDS: u64 = 20;

#[derive(clap::Args, Clone, Debug, Serialize)]
pub struct SqsOptions {
    /// Run a short trial, which also works with a debug build
    #[arg(long)]
    quick: bool,
    /// Run only these parts
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
enum Part {
    Throughput,
    Backlog,
    Polls,
}

/// Three encrypted nodes.
struct Server {
    cluster: Cluster,
    leader: SocketAddr,
    processes: Vec<u32>,
}

/// One operation sends, receives and deletes this many messages.
struct Load<'a> {
    server: Contestant<'a>,
    batch: usize,
}

#[derive(Clone, Copy)]
enum Contestant<'a> {
    Sqs(&'a Server),
    Valkey(&'a RedisServer),
}

enum Worker {
    Sqs(SqsClient),
    Valkey(Connection),
}

struct CycleCaller {
    worker: Worker,
    batch: usize,
    random: StdRng,
}

pub async fn run(options: SqsOptions, file: &Path) -> Result<()> {
    ensure!(
        options.quick || workspace::profile() == "release",
        "use a release build: cargo run --release -p bench -- sqs"
    );
    let _slot = test_slots::acquire_all().await?;
    let scale = if options.quick { 50 } else { 1 };
    let mut results = Vec::new();
    for part in
        Part::value_variants().iter().filter(|part| options.only.is_empty() || options.only.contains(part))
    {
        eprintln!("measuring {part:?}");
        let server = Server::start().await?;
        results.push(match part {
            Part::Throughput => json!(beside_valkey(&server, if options.quick { 2 } else { 14 }).await?),
            Part::Backlog => backlog(&server, 1_000_000 / scale, 8000 / scale).await?,
            Part::Polls => polls(&server, 5000 / scale).await?,
        });
        server.cluster.finish().await?;
    }
    report::save(file, json!({"settings": options, "results": results}))
}

impl Server {
    async fn start() -> Result<Self> {
        let cluster = elastickv::cluster_config(Medium::Disk)?.encrypted().with_sqs().start().await?;
        cluster.encrypt().await?;
        let leader = elastickv::leader(&cluster).await?.sqs_address;
        let processes = cluster.nodes().iter().filter_map(|node| node.process.id()).collect();
        SqsClient::new(leader).create("jobs", json!({"VisibilityTimeout": "43200"})).await?;
        Ok(Self { cluster, leader, processes })
    }

    /// Runs a step `count` times, spread over some clients.
    async fn repeat(
        &self,
        clients: u64,
        count: u64,
        step: impl AsyncFn(&mut SqsClient, &mut StdRng) -> Result<()>,
    ) -> Result<()> {
        let run = async |first| {
            let (mut client, mut random) =
                (SqsClient::new(self.leader), StdRng::seed_from_u64(rand::random()));
            for _ in (first..count).step_by(clients as usize) {
                step(&mut client, &mut random).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..clients).map(run)).await.map(drop)
    }

    async fn fill(&self, messages: u64) -> Result<()> {
        self.repeat(CLIENTS, messages / 10, async |client, random| send(client, 10, random).await).await
    }

    /// The CPU time of all nodes per receive of one message, in microseconds.
    async fn receive_cost(&self, count: u64) -> Result<f64> {
        wait::until("the end of compactions", TIMEOUT * 3, || async {
            let before = cpu_seconds(&self.processes)?;
            tokio::time::sleep(Duration::from_secs(1)).await;
            ensure!(cpu_seconds(&self.processes)? - before < 0.1, "the nodes are busy");
            Ok(())
        })
        .await?;
        let before = cpu_seconds(&self.processes)?;
        self.repeat(RECEIVERS, count, async |client, _| receive(client, 1).await.map(drop)).await?;
        Ok((cpu_seconds(&self.processes)? - before) * 1e6 / count as f64)
    }
}

fn body(random: &mut StdRng) -> String {
    hex::encode(random_value(BODY_BYTES / 2, random))
}

async fn send(client: &mut SqsClient, count: usize, random: &mut StdRng) -> Result<()> {
    let entries =
        Json::from_iter((0..count).map(|id| json!({"Id": id.to_string(), "MessageBody": body(random)})));
    client.run("SendMessageBatch", "jobs", json!({"Entries": entries})).await.map(drop)
}

async fn receive(client: &mut SqsClient, count: usize) -> Result<Vec<Message>> {
    let messages = client.receive("jobs", json!({"MaxNumberOfMessages": count})).await?;
    ensure!(messages.len() == count, "{} of {count} messages were received", messages.len());
    Ok(messages)
}

async fn receive_and_delete(client: &mut SqsClient, count: usize) -> Result<()> {
    let entry =
        |(id, message): (usize, Message)| json!({"Id": id.to_string(), "ReceiptHandle": message.handle});
    let entries = Json::from_iter(receive(client, count).await?.into_iter().enumerate().map(entry));
    let result = client.run("DeleteMessageBatch", "jobs", json!({"Entries": entries})).await?;
    ensure!(result.get("Failed").is_none(), "{result}");
    Ok(())
}

/// Runs commands, and waits until one replica has them too. Returns the first reply.
async fn replicated(connection: &mut Connection, lines: impl IntoIterator<Item = String>) -> Result<Reply> {
    let lines = Vec::from_iter(lines.into_iter().chain(["WAIT 1 0".to_owned()]));
    let commands = Vec::from_iter(lines.iter().map(|line| Vec::from_iter(line.split(' '))));
    let replies = connection.pipeline(&commands).await?.into_iter().map(Reply::success);
    replies.collect::<Result<Vec<_>>>()?.into_iter().next().context("no reply")
}

impl Caller for CycleCaller {
    async fn call(&mut self) -> Result<()> {
        let Self { worker, batch, random } = self;
        match worker {
            Worker::Sqs(client) => {
                send(client, *batch, random).await?;
                receive_and_delete(client, *batch).await
            }
            Worker::Valkey(connection) => {
                replicated(
                    connection,
                    Vec::from_iter((0..*batch).map(|_| format!("XADD jobs * b {}", body(random)))),
                )
                .await?;
                let read =
                    replicated(connection, [format!("XREADGROUP GROUP g c COUNT {batch} STREAMS jobs >")])
                        .await?;
                let entries = read
                    .items()?
                    .first()
                    .and_then(|stream| stream.items().ok()?.get(1))
                    .context("no entries")?;
                let id = |entry: &Reply| entry.items()?.first().context("no id")?.text();
                let ids = entries.items()?.iter().map(id).collect::<Result<Vec<_>>>()?.join(" ");
                replicated(connection, [format!("XACK jobs g {ids}"), format!("XDEL jobs {ids}")])
                    .await
                    .map(drop)
            }
        }
    }
}

impl Contender for Load<'_> {
    fn name(&self) -> &'static str {
        if matches!(self.server, Contestant::Sqs(_)) { "elastickv, 3 nodes" } else { "Valkey, 2 replicas" }
    }

    async fn turn(&self, round: u32) -> Result<Turn> {
        let mut callers = Vec::new();
        for number in 0..CLIENTS {
            let worker = match self.server {
                Contestant::Sqs(server) => Worker::Sqs(SqsClient::new(server.leader)),
                Contestant::Valkey(valkey) => Worker::Valkey(valkey.connect().await?),
            };
            let random = StdRng::seed_from_u64(u64::from(round) << 32 | number);
            callers.push(CycleCaller { worker, batch: self.batch, random });
        }
        let processes = match self.server {
            Contestant::Sqs(server) => server.processes.clone(),
            Contestant::Valkey(valkey) => valkey.process_ids(),
        };
        Turn::measure(callers, &processes).await
    }
}

pub async fn throughput(rounds: u32) -> Result<Vec<TurnSeries>> {
    let server = Server::start().await?;
    let series = beside_valkey(&server, rounds).await?;
    server.cluster.finish().await.map(|()| series)
}

async fn beside_valkey(server: &Server, rounds: u32) -> Result<Vec<TurnSeries>> {
    let (valkey, mut rows, mut results) =
        (RedisServer::valkey(Medium::Disk, 2).await?, Vec::new(), Vec::new());
    valkey.connect().await?.run("XGROUP CREATE jobs g $ MKSTREAM").await?.success()?;
    for batch in [1, 10] {
        let workload = format!("send, receive and delete {batch}, {CLIENTS} clients");
        let loads =
            [Contestant::Sqs(server), Contestant::Valkey(&valkey)].map(|server| Load { server, batch });
        let [ours, theirs] = comparison::alternate(&workload, loads, rounds).await?;
        for series in [&ours, &theirs] {
            let ratio = series.ratio(&theirs, |turn| turn.per_second)?;
            rows.push([series.columns(), vec![("TO VALKEY", ratio.text())]].concat());
        }
        results.extend([ours, theirs]);
    }
    report::print_table(rows.into_iter());
    Ok(results)
}

async fn backlog(server: &Server, messages: u64, receives: u64) -> Result<Json> {
    server.fill(2 * receives).await?;
    server.receive_cost(receives).await?;
    let usual = server.receive_cost(receives).await?;
    server.fill(messages + receives).await?;
    let with_backlog = server.receive_cost(receives).await?;
    server.repeat(CLIENTS, messages / 10, async |client, _| receive_and_delete(client, 10).await).await?;
    server.fill(receives).await?;
    let after_deletes = server.receive_cost(receives).await?;
    println!("CPU time of a receive: {usual:.0} µs in a small queue (target for the ratios: at most 2)");
    for (name, cost) in [("with a backlog of", with_backlog), ("after deletes of", after_deletes)] {
        println!("  {name} {messages} messages: {cost:.0} µs, ratio {:.2}", cost / usual);
    }
    Ok(json!({"usual_us": usual, "with_backlog_us": with_backlog, "after_deletes_us": after_deletes}))
}

async fn polls(server: &Server, count: u64) -> Result<Json> {
    let period = Duration::from_secs(POLL_SECONDS);
    let share_of_core = async || {
        let before = cpu_seconds(&server.processes)?;
        tokio::time::sleep(period).await;
        anyhow::Ok((cpu_seconds(&server.processes)? - before) / period.as_secs_f64())
    };
    let (idle, mut polls) = (share_of_core().await?, JoinSet::new());
    for number in 0..count {
        let mut client = SqsClient::new(server.leader);
        polls.spawn(async move {
            tokio::time::sleep(period * number as u32 / count as u32).await;
            while client.receive("jobs", json!({"WaitTimeSeconds": POLL_SECONDS})).await?.is_empty() {}
            anyhow::Ok(())
        });
    }
    tokio::time::sleep(period).await;
    let polling = share_of_core().await?;
    let calls = async || server.cluster.sum_of_metric("elastickv_executed_calls").await;
    let before = calls().await?;
    SqsClient::new(server.leader).send("jobs", "wake").await?;
    polls.join_next().await.context("no poll")???;
    let calls = calls().await? - before;
    ensure!(polls.try_join_next().is_none(), "a second poll has ended");
    let [idle, polling] = [idle, polling].map(|share| share * 100.0);
    println!(
        "{count} polls that each begin again after {period:?}: {polling:.1} % of a core (target: at most 2)"
    );
    println!("  the three nodes without polls: {idle:.1} %\n  a send and its receive: {calls} calls");
    Ok(json!({"idle_percent": idle, "polling_percent": polling, "calls_per_send": calls}))
}
