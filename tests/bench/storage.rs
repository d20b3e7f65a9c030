//! Check the targets for large stores and long runs, with three encrypted nodes on disk.
//!
//! Bytes and block reads are counts, so their stores run one after another. Speeds come from alternating runs. A missed
//! target does not change the exit code.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::process::ProcessConfig;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{test_slots, workspace};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use serde_json::json;

use crate::compare::{self, CompareOptions};
use crate::comparison::{self, TurnSeries};
use crate::grpc::GrpcConnection;
use crate::load::{Caller, LoadGenerator, LoadOperation, LoadShape, VALUE_BYTES, key, run_clients};
use crate::medium::Medium;
use crate::redis::RedisContender;
use crate::redis::server::RedisServer;
use crate::redis::workload::{self, RedisLoad, RedisOperation};
use crate::resource_usage::{ResourceUsage, disk_usage, file_reads, mib};
use crate::store::{StoreCluster, StoreKind};
use crate::verdict::Limit::{AtLeast, AtMost};
use crate::verdict::Verdict;
use crate::{elastickv, etcd, probe, report};

const GIB: u64 = 1 << 30;
const NODES: f64 = 3.0;
const CLIENTS: usize = 64;
const REDIS_ROUNDS: u32 = 10;
const MANY_KEYS: u64 = 10_000_000;
/// With the default of ten minutes, a store would have to keep every version of the run.
const RETENTION: &str = "30s";

#[derive(clap::Args, Clone, Debug, Serialize)]
pub struct StorageOptions {
    /// Run only these parts
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PARTS")]
    only: Vec<StoragePart>,
    /// Minutes of overwrites
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Another server binary, to compare the bytes of overwrites and the speed of SET
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum StoragePart {
    /// Disk use and written bytes for overwrites on 2 GiB; needs 15 GiB of disk space
    Overwrites,
    /// Written bytes for values of 1 MiB
    LargeValues,
    /// Block reads for random GETs on ten million keys
    BlockReads,
    /// Redis GET on 1 GiB, compared with Valkey
    RedisReads,
    /// Redis SET and XADD, compared with Valkey and with plaintext
    RedisWrites,
    /// PUT compared with etcd, in runs of 60 seconds
    Puts,
}

#[derive(Default)]
struct StorageResults {
    verdicts: Vec<Verdict>,
    series: Vec<TurnSeries>,
}

pub async fn run(options: StorageOptions, file: &Path) -> Result<()> {
    ensure!(
        workspace::profile() == "release",
        "use a release build: cargo run --release -p bench -- storage"
    );
    let _slot = test_slots::acquire_all().await?;
    let (mut results, mut errors) = (StorageResults::default(), Vec::new());
    let parts = StoragePart::value_variants().iter();
    for part in parts.filter(|part| options.only.is_empty() || options.only.contains(part)) {
        eprintln!("== {part:?}");
        let measured = match part {
            StoragePart::Overwrites => Box::pin(results.overwrites(&options)).await,
            StoragePart::LargeValues => Box::pin(results.large_values()).await,
            StoragePart::BlockReads => Box::pin(results.block_reads()).await,
            StoragePart::RedisReads => Box::pin(results.redis_reads()).await,
            StoragePart::RedisWrites => Box::pin(results.redis_writes(&options)).await,
            StoragePart::Puts => Box::pin(results.puts()).await,
        };
        errors.extend(measured.err().map(|error| format!("{part:?}: {error:#}")));
    }
    let StorageResults { verdicts, series } = results;
    report::print_table(series.iter().map(TurnSeries::columns));
    report::print_table(verdicts.iter().map(Verdict::columns));
    report::save(file, json!({ "settings": options, "verdicts": verdicts, "series": series }))?;
    ensure!(errors.is_empty(), "these measurements failed:\n{}", errors.join("\n"));
    Ok(())
}

fn config(memory: u64) -> Result<ClusterConfig> {
    Ok(elastickv::cluster_config(Medium::Disk)?.setting("memory", format!("{}GiB", memory / GIB)))
}

async fn start(config: ClusterConfig, binary: Option<&Path>) -> Result<Cluster> {
    let cluster = config.encrypted().setting("gc-retention", RETENTION).prepare().await?;
    if let Some(binary) = binary {
        cluster.nodes().iter().for_each(|node| node.process.change(|it| binary.clone_into(&mut it.binary)));
    }
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    elastickv::enable_encryption(&cluster).await?;
    Ok(cluster)
}

/// Returns the bytes that the disk has written per PUT.
async fn write(kind: StoreKind, leader: &str, shape: LoadShape, duration: Duration) -> Result<f64> {
    probe::wait_for_idle(TIMEOUT).await?;
    let (generator, dir) = (LoadGenerator::connect(kind, leader, shape).await?, Medium::Disk.dir()?);
    let (load, before, after) =
        generator.run(Duration::ZERO, duration, async || ResourceUsage::read(&[], &dir)).await?;
    let bytes = after.since(&before).device_written as f64 / load.operations as f64;
    eprintln!("{kind:?}: {load}, {bytes:.0} bytes written per PUT");
    Ok(bytes)
}

/// Returns the bytes per PUT, and the highest disk use of a node without its log.
async fn overwrite(cluster: &Cluster, shape: LoadShape, duration: Duration) -> Result<(f64, u64)> {
    elastickv::fill(cluster, shape.keys, VALUE_BYTES, key).await?;
    let leader = elastickv::leader(cluster).await?.address.to_string();
    let (mut most, mut most_in_log) = (0, 0);
    let watch = async {
        loop {
            for node in cluster.nodes() {
                let Ok(description) = node.client().describe().await else { continue };
                let in_log: u64 = description.groups.iter().map(|group| group.log_bytes).sum();
                most = most.max(disk_usage(&node.data_dir).saturating_sub(in_log));
                most_in_log = most_in_log.max(in_log);
            }
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
    };
    let bytes = tokio::select! {
        bytes = write(StoreKind::Encrypted, &leader, shape, duration) => bytes?,
        never = watch => never,
    };
    eprintln!("a node had at most {:.0} MiB, and a log of {:.0} MiB", mib(most), mib(most_in_log));
    Ok((bytes, most))
}

impl StorageResults {
    async fn overwrites(&mut self, options: &StorageOptions) -> Result<()> {
        const DATA: u64 = 2 * GIB;
        let shape = LoadShape { keys: DATA / VALUE_BYTES as u64, ..LoadShape::default() };
        let duration = Duration::from_secs(60 * options.minutes);
        let cluster = start(config(GIB)?, None).await?;
        let (bytes, disk) = overwrite(&cluster, shape, duration).await?;
        self.end("overwrites", cluster, GIB).await?;
        self.verdicts
            .push(AtMost(1.6).check("disk use without the log / data".into(), disk as f64 / DATA as f64));
        if let Some(binary) = &options.baseline {
            let cluster = start(elastickv::cluster_config(Medium::Disk)?, Some(binary)).await?;
            let (baseline, _) = overwrite(&cluster, shape, duration).await?;
            cluster.finish().await?;
            self.verdicts.push(AtMost(0.7).check("bytes per PUT / baseline".into(), bytes / baseline));
        }
        // etcd has no background work that needs a long run.
        let flags = [
            format!("--quota-backend-bytes={}", 4 * DATA),
            format!("--auto-compaction-retention={RETENTION}"),
        ];
        let prepare = |process: &mut ProcessConfig| process.arguments.extend(flags.iter().map(Into::into));
        let store = StoreCluster::start(StoreKind::Etcd, Medium::Disk, prepare).await?;
        etcd::fill(&store.leader().await?, shape.keys).await?;
        write(StoreKind::Etcd, &store.leader().await?, shape, duration / 5).await?;
        store.end().await
    }

    async fn large_values(&mut self) -> Result<()> {
        let shape = LoadShape { clients: 8, keys: 1_000, value_bytes: 1 << 20, ..LoadShape::default() };
        let cluster = start(config(GIB)?, None).await?;
        let leader = elastickv::leader(&cluster).await?.address.to_string();
        let bytes = write(StoreKind::Encrypted, &leader, shape, Duration::from_secs(20)).await?;
        let target = "values of 1 MiB: bytes written per byte and replica".into();
        self.verdicts.push(AtMost(2.5).check(target, bytes / shape.value_bytes as f64 / NODES));
        self.end("values of 1 MiB", cluster, GIB).await
    }

    async fn block_reads(&mut self) -> Result<()> {
        let cluster = start(config(GIB)?, None).await?;
        // In ascending order, the keys would form only one sorted run.
        let scattered = |row| key(row * 2_654_435_761 % MANY_KEYS);
        elastickv::fill(&cluster, MANY_KEYS, 100, scattered).await?;
        probe::wait_for_idle(TIMEOUT).await?;
        let leader = elastickv::leader(&cluster).await?;
        let process = leader.process.id().context("the leader has ended")?;
        let connection = GrpcConnection::open(&leader.address.to_string()).await?;
        for (name, exists) in [("present", true), ("absent", false)] {
            let reader =
                |seed| Reader { connection: connection.clone(), exists, random: StdRng::seed_from_u64(seed) };
            let (readers, time) = ((0..CLIENTS as u64).map(reader), Duration::from_secs(15));
            let (load, before, after) =
                run_clients(readers, time, time, async || file_reads(process)).await?;
            ensure!(load.errors == 0, "{load}");
            eprintln!("{name} keys: {load}");
            let target = format!("ten million keys: file reads per GET, {name} keys");
            self.verdicts.push(AtMost(1.3).check(target, (after - before) as f64 / load.operations as f64));
        }
        self.end("ten million keys", cluster, GIB).await
    }

    async fn redis_reads(&mut self) -> Result<()> {
        const KEYS: u64 = GIB / VALUE_BYTES as u64;
        const MEMORY: u64 = 5 * GIB;
        let ours = RedisServer::cluster(config(MEMORY)?.encrypted()).await?;
        let valkey = RedisServer::valkey(Medium::Disk, 0).await?;
        let servers = [("encrypted", &ours), ("Valkey", &valkey)];
        for (_, server) in servers {
            workload::fill_strings(&mut server.connect().await?, KEYS).await?;
            workload::read_strings(&mut server.connect().await?, KEYS).await?;
        }
        probe::wait_for_idle(TIMEOUT).await?;
        for pipeline in [1, 16] {
            let load = RedisLoad { pipeline, ..RedisLoad::new(RedisOperation::Get, KEYS, CLIENTS) };
            let [ours, valkey] = self.compare(load, servers).await?;
            self.verdicts.push(ours.check_throughput(AtLeast(0.6), &valkey)?);
        }
        self.check_memory("Redis GET", ours.peak_resident_bytes()?, MEMORY);
        ours.end().await
    }

    async fn redis_writes(&mut self, options: &StorageOptions) -> Result<()> {
        let ours = RedisServer::cluster(config(GIB)?.encrypted()).await?;
        let plain = RedisServer::cluster(config(GIB)?).await?;
        let valkey = RedisServer::valkey(Medium::Disk, 2).await?;
        let set = RedisLoad::new(RedisOperation::Set, 100_000, CLIENTS);
        let servers = [("encrypted", &ours), ("plaintext", &plain), ("Valkey, 3 nodes", &valkey)];
        let [encrypted, plaintext, replicated] = self.compare(set, servers).await?;
        self.verdicts.push(encrypted.check_throughput(AtLeast(1.0), &replicated)?);
        self.verdicts.push(encrypted.check_throughput(AtLeast(0.9), &plaintext)?);
        let xadd = RedisLoad::new(RedisOperation::Xadd, CLIENTS as u64, CLIENTS);
        let [encrypted, plaintext] =
            self.compare(xadd, [("encrypted", &ours), ("plaintext", &plain)]).await?;
        self.verdicts.push(encrypted.check_throughput(AtLeast(0.9), &plaintext)?);
        self.check_memory("Redis SET and XADD", ours.peak_resident_bytes()?, GIB);
        ours.end().await?;
        plain.end().await?;
        let Some(binary) = &options.baseline else { return Ok(()) };
        let defaults = || elastickv::cluster_config(Medium::Disk).map(ClusterConfig::with_redis);
        let ours = RedisServer::of(start(defaults()?, None).await?).await?;
        let baseline = RedisServer::of(start(defaults()?, Some(binary)).await?).await?;
        for load in [set, RedisLoad::new(RedisOperation::Incr, 1, CLIENTS)] {
            let [ours, baseline] =
                self.compare(load, [("this build", &ours), ("baseline", &baseline)]).await?;
            self.verdicts.push(ours.check_throughput(AtLeast(1.0), &baseline)?);
        }
        ours.end().await?;
        baseline.end().await
    }

    async fn puts(&mut self) -> Result<()> {
        let options = CompareOptions::parse_from(
            "compare --quick --rounds=1 --seconds=60 --stores=encrypted,etcd".split(' '),
        );
        for clients in [64, 256] {
            let cell =
                compare::measure(Medium::Disk, options.shape(LoadOperation::Put, clients), &options).await?;
            report::print_table(cell.rows());
            let side = |kind| cell.sides.get(&kind).context("a store is missing");
            let (ours, etcd) = (side(StoreKind::Encrypted)?, side(StoreKind::Etcd)?);
            let target = |figure| format!("PUT, {clients} clients: {figure}, encrypted / etcd");
            self.verdicts.push(AtLeast(2.5).check(target("throughput"), ours.per_second / etcd.per_second));
            self.verdicts.push(AtMost(1.0).check(target("p99"), ours.p99_us / etcd.p99_us));
        }
        Ok(())
    }

    async fn compare<const N: usize>(
        &mut self,
        load: RedisLoad,
        servers: [(&'static str, &RedisServer); N],
    ) -> Result<[TurnSeries; N]> {
        let workload = format!("Redis {:?}, pipeline {}", load.operation, load.pipeline);
        let contenders = servers.map(|(name, server)| RedisContender { name, server, load });
        let series = comparison::alternate(&workload, contenders, REDIS_ROUNDS).await?;
        self.series.extend(series.clone());
        Ok(series)
    }

    async fn end(&mut self, load: &str, cluster: Cluster, memory: u64) -> Result<()> {
        let peaks = cluster.nodes().iter().map(|node| node.process.peak_resident_bytes());
        self.check_memory(load, peaks.collect::<Result<Vec<_>>>()?.into_iter().max().unwrap_or(0), memory);
        cluster.finish().await
    }

    fn check_memory(&mut self, load: &str, peak: u64, memory: u64) {
        self.verdicts
            .push(AtMost(1.25).check(format!("{load}: peak memory / --memory"), peak as f64 / memory as f64));
    }
}

struct Reader {
    connection: GrpcConnection,
    exists: bool,
    random: StdRng,
}

impl Caller for Reader {
    async fn call(&mut self) -> Result<()> {
        // An absent key lies between two present ones, so the key ranges of the tables do not rule it out.
        let key =
            [&key(self.random.random_range(0..MANY_KEYS))[..], if self.exists { b"" } else { b"+" }].concat();
        ensure!(elastickv::get(&mut self.connection, key.into()).await? == self.exists, "wrong result");
        Ok(())
    }
}
