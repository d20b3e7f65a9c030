//! The S3 protocol: its throughput beside Garage and SeaweedFS, and the cost of a very large object.

mod peers;

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use elastickv_proto::v1;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::dynamodb::Credentials;
use elastickv_tests::process::cpu_seconds;
use elastickv_tests::s3::S3Client;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{partitions, test_slots, workspace};
use elastickv_types::key_spaces::S3_SHARDS;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use rand::Rng;
use serde::Serialize;
use serde_json::{Value as Json, json};
use tokio::io::AsyncReadExt;

use crate::comparison::{self, Contender, TurnSeries};
use crate::medium::Medium;
use crate::resource_usage::{disk_usage, mib};
use crate::turns::Turn;
use crate::{elastickv, report};
use peers::Peer;

const BUCKET: &str = "bench";
/// The size of the objects, and the number of clients.
const WORKLOADS: [(&str, usize, usize); 3] =
    [("4 KiB", 4 << 10, 32), ("1 MiB", 1 << 20, 8), ("64 MiB", 64 << 20, 2)];
const TURN: Duration = Duration::from_millis(1500);
const PIECE_BYTES: usize = 1 << 20;

#[derive(clap::Args, Clone, Debug, Serialize)]
pub struct S3Options {
    /// Run a short trial, which also works with a debug build
    #[arg(long)]
    quick: bool,
    /// Run only these parts
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Limit the transfers of the large object to this many MiB per second
    #[arg(long)]
    rate: Option<NonZeroU32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
enum Part {
    Throughput,
    Listing,
    Large,
}

/// A store with three copies and the bucket [`BUCKET`].
struct Server {
    name: &'static str,
    address: SocketAddr,
    credentials: Credentials,
    processes: Vec<u32>,
}

struct Load<'a> {
    server: &'a Server,
    /// Without it, the clients download what they have uploaded first.
    is_upload: bool,
    body: &'a Bytes,
    clients: usize,
}

pub async fn run(options: S3Options, file: &Path) -> Result<()> {
    ensure!(
        options.quick || workspace::profile() == "release",
        "use a release build: cargo run --release -p bench -- s3"
    );
    let _slot = test_slots::acquire_all().await?;
    let mut results = Vec::new();
    for part in
        Part::value_variants().iter().filter(|part| options.only.is_empty() || options.only.contains(part))
    {
        eprintln!("measuring {part:?}");
        results.push(match part {
            Part::Throughput => json!(throughput(if options.quick { 1 } else { 4 }).await?),
            Part::Listing => json!(beside_a_lister().await?),
            Part::Large => large(if options.quick { 64 } else { 2048 }, options.rate).await?,
        });
    }
    report::save(file, json!({"settings": options, "results": results}))
}

impl Server {
    async fn start(config: ClusterConfig) -> Result<(Cluster, Self)> {
        let cluster = config.encrypted().with_s3().start().await?;
        cluster.encrypt().await?;
        let server = Self {
            name: "elastickv",
            address: elastickv::leader(&cluster).await?.s3_address,
            credentials: Credentials::default(),
            processes: cluster.nodes().iter().filter_map(|node| node.process.id()).collect(),
        };
        server.client().run(&format!("PUT /{BUCKET}"), "").await?;
        Ok((cluster, server))
    }

    fn client(&self) -> S3Client {
        S3Client::new(self.address).with_credentials(self.credentials.clone())
    }
}

fn random_bytes(count: usize) -> Bytes {
    let mut bytes = vec![0; count];
    rand::rng().fill_bytes(&mut bytes);
    bytes.into()
}

fn percentile(durations: &mut [Duration], share: f64) -> f64 {
    durations.sort();
    durations.get((durations.len() as f64 * share) as usize).map_or(0.0, |it| it.as_secs_f64() * 1e6)
}

impl Load<'_> {
    /// Every object has other bytes in each MiB, because Garage stores equal blocks only once.
    async fn run_client(&self, round: u32, number: usize, began: Instant) -> Result<Vec<Duration>> {
        let (mut client, mut durations) = (self.server.client(), Vec::new());
        let mut body = if self.is_upload { self.body.to_vec() } else { Vec::new() };
        while durations.is_empty() || began.elapsed() < TURN {
            let index = if self.is_upload { durations.len() } else { 0 };
            let path = format!("/{BUCKET}/{}/{round}-{number}-{index}", self.body.len());
            body.chunks_mut(PIECE_BYTES)
                .filter_map(<[u8]>::first_chunk_mut::<16>)
                .for_each(|it| *it = rand::random());
            let sent = Instant::now();
            let response =
                client.run(&format!("{} {path}", if self.is_upload { "PUT" } else { "GET" }), &body).await?;
            ensure!(
                self.is_upload || response.body.len() == self.body.len(),
                "the download has a wrong size"
            );
            durations.push(sent.elapsed());
        }
        Ok(durations)
    }
}

impl Contender for Load<'_> {
    fn name(&self) -> &'static str {
        self.server.name
    }

    async fn turn(&self, round: u32) -> Result<Turn> {
        let processes = &self.server.processes;
        let (began, cpu_before) = (Instant::now(), cpu_seconds(processes)?);
        let clients = (0..self.clients).map(|number| self.run_client(round, number, began));
        let mut durations = try_join_all(clients).await?.concat();
        let count = durations.len() as f64;
        let per_second = count / began.elapsed().as_secs_f64();
        let [p50_us, p99_us] = [0.5, 0.99].map(|share| percentile(&mut durations, share));
        let turn = Turn { per_second, p50_us, p99_us, servers_cpu_us: 0.0 };
        // The next contender must not compete with the background work of this one.
        turn.finish_background_work(processes).await?;
        Ok(Turn { servers_cpu_us: (cpu_seconds(processes)? - cpu_before) * 1e6 / count, ..turn })
    }
}

pub async fn throughput(rounds: u32) -> Result<Vec<TurnSeries>> {
    let (cluster, ours) = Server::start(elastickv::cluster_config(Medium::Disk)?).await?;
    let (garage, seaweedfs) = (Peer::garage().await?, Peer::seaweedfs().await?);
    let (mut rows, mut results) = (Vec::new(), Vec::new());
    for (size_name, size, clients) in WORKLOADS {
        let body = &random_bytes(size);
        for (verb, is_upload) in [("PUT", true), ("GET", false)] {
            let loads = [&ours, &garage.server, &seaweedfs.server].map(|server| Load {
                server,
                is_upload,
                body,
                clients,
            });
            let all = comparison::alternate(&format!("{verb} {size_name}, {clients} clients"), loads, rounds)
                .await?;
            let [ours, ..] = &all;
            for series in &all {
                let ratio = ours.ratio(series, |turn| turn.per_second)?;
                let speed = format!("{:.0}", series.median(|turn| turn.per_second) * mib(size as u64));
                rows.push(
                    [series.columns(), vec![("MIB/S", speed), ("OURS TO THIS", ratio.text())]].concat(),
                );
            }
            results.extend(all);
        }
    }
    report::print_table(rows.into_iter());
    cluster.finish().await.map(|()| results)
}

/// Runs `work`, while one Redis client writes small values. Returns the seconds, and the p99 of these writes in µs.
async fn with_small_writes(cluster: &Cluster, work: impl Future<Output = Result<()>>) -> Result<(f64, f64)> {
    let mut redis = elastickv::leader(cluster).await?.redis().await?;
    let (began, is_done) = (Instant::now(), std::sync::Arc::new(AtomicBool::new(false)));
    let stop = is_done.clone();
    let writes = tokio::spawn(async move {
        let mut durations = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let sent = Instant::now();
            redis.run("SET small value").await?.success()?;
            durations.push(sent.elapsed());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        anyhow::Ok(percentile(&mut durations, 0.99))
    });
    work.await?;
    is_done.store(true, Ordering::Relaxed);
    Ok((began.elapsed().as_secs_f64(), writes.await??))
}

/// The p99 of small Redis writes, while one client lists a bucket again and again.
pub async fn beside_a_lister() -> Result<Vec<report::Row>> {
    let (cluster, server) = Server::start(elastickv::cluster_config(Medium::Disk)?.with_redis()).await?;
    let fill_folder = async |folder| {
        let mut client = server.client();
        for number in 0..128 {
            client.run(&format!("PUT /{BUCKET}/{folder}/{number}"), "x").await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..64).map(fill_folder)).await?;
    let list = async |query| {
        let (began, mut client) = (Instant::now(), server.client());
        while began.elapsed() < TURN * 3 {
            client.run(&format!("GET /{BUCKET}?list-type=2{query}"), "").await?;
        }
        Ok(())
    };
    let p99 = |(_, micros): (f64, f64)| format!("{:.1}", micros / 1e3);
    let mut rows = Vec::new();
    for groups in [1, 2] {
        if groups > 1 {
            divide_bucket(&cluster).await?;
        }
        rows.push(vec![
            ("groups", groups.to_string()),
            ("listing objects", p99(with_small_writes(&cluster, list("")).await?)),
            ("listing folders", p99(with_small_writes(&cluster, list("&delimiter=%2F")).await?)),
            ("no lister", p99(with_small_writes(&cluster, tokio::time::sleep(TURN * 3).map(Ok)).await?)),
        ]);
    }
    report::print_table(rows.iter().cloned());
    cluster.finish().await.map(|()| rows)
}

/// A released server does not show the rows of a bucket, but it shows the id in their keys.
async fn divide_bucket(cluster: &Cluster) -> Result<()> {
    let mut service = v1::s3_client::S3Client::new(elastickv::leader(cluster).await?.client().channel());
    let listed = service.list_buckets(v1::ListBucketsRequest::default()).await?.into_inner();
    let prefix = [S3_SHARDS, &hex::decode(&listed.buckets.first().context("no bucket")?.id)?].concat();
    cluster.divide_at(&partitions::bucket_parts(&[prefix.into()].into(), 2)).await
}

async fn large(pieces: usize, rate: Option<NonZeroU32>) -> Result<Json> {
    let config = elastickv::cluster_config(Medium::Disk)?.with_redis().setting("gc-retention", "10s");
    let (cluster, server) = Server::start(config).await?;
    let (mut client, path) = (server.client(), format!("/{BUCKET}/large"));
    let random = random_bytes(PIECE_BYTES + pieces);
    let piece = |index: usize| random.slice(index..index + PIECE_BYTES);
    let disk = || cluster.nodes().iter().map(|node| mib(disk_usage(&node.data_dir))).fold(0.0, f64::max);
    let (_, usual_us) = with_small_writes(&cluster, tokio::time::sleep(TURN * 6).map(Ok)).await?;
    let memory_before =
        cluster.nodes().iter().map(|node| node.process.resident_bytes()).collect::<Result<Vec<_>>>()?;
    let extra_memory = || {
        let extra = cluster
            .nodes()
            .iter()
            .zip(&memory_before)
            .map(|(node, before)| Ok(node.process.peak_resident_bytes()? - before));
        anyhow::Ok(mib(extra.collect::<Result<Vec<_>>>()?.into_iter().max().context("no node")?))
    };
    let pace = async |began: Instant, index: usize| {
        if let Some(rate) = rate {
            tokio::time::sleep_until((began + Duration::from_secs(index as u64) / rate.get()).into()).await;
        }
    };
    let upload = async {
        let mut connection = client.begin(&format!("PUT {path}"), &[], pieces * PIECE_BYTES).await?;
        let began = Instant::now();
        for index in 0..pieces {
            pace(began, index).await;
            connection.write(&piece(index)).await?;
        }
        connection.read_response().await?.success().map(drop)
    };
    let download = async {
        let mut connection = client.begin(&format!("GET {path}"), &[], 0).await?;
        let mut found = vec![0; PIECE_BYTES];
        connection.read_head().await?.success()?;
        let began = Instant::now();
        for index in 0..pieces {
            pace(began, index).await;
            connection.0.read_exact(&mut found).await?;
            ensure!(found == piece(index), "the download has wrong bytes");
        }
        Ok(())
    };
    let (upload, upload_memory) = (with_small_writes(&cluster, upload).await?, extra_memory()?);
    let (download, memory) = (with_small_writes(&cluster, download).await?, extra_memory()?);
    println!(
        "an object of {pieces} MiB; without it, the p99 of small Redis writes is {:.1} ms",
        usual_us / 1e3
    );
    for (name, (seconds, p99_us), memory) in
        [("upload", upload, upload_memory), ("download", download, memory)]
    {
        println!(
            "  {name}: {:.0} MiB/s; p99 {:.1} ms, ratio {:.1} (target: at most 3); extra memory of a node {memory:.0} MiB \
             (target: below 256)",
            pieces as f64 / seconds,
            p99_us / 1e3,
            p99_us / usual_us
        );
    }
    let (stored, deleted_at) = (disk(), Instant::now());
    client.run(&format!("DELETE {path}"), "").await?;
    wait::until_true("free disk space", TIMEOUT * 5, || async { disk() < stored - 0.95 * pieces as f64 })
        .await?;
    let (left, seconds) = (disk(), deleted_at.elapsed().as_secs());
    println!(
        "  a data directory has {stored:.0} MiB with the object, and {left:.0} MiB {seconds} s after its deletion"
    );
    cluster.finish().await?;
    Ok(
        json!({"usual_p99_us": usual_us, "upload": upload, "download": download, "extra_mib": memory, "disk_mib": [stored, left]}),
    )
}
