//! Check the performance targets of the Redis protocol.
//!
//! All servers of a comparison run at the same time, and get load in alternating [`turns`](crate::turns). The elastickv
//! cluster has three encrypted nodes, and the clients connect to its leader. A missed target does not change the exit
//! code.

mod kvrocks;
pub mod server;
pub mod workload;

use std::num::NonZeroU64;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::ValueEnum;
use elastickv_tests::{test_slots, workspace};
use serde::Serialize;
use serde_json::json;

use self::server::RedisServer;
use self::workload::{RedisLoad, RedisOperation};
use crate::comparison::{self, Contender, TurnSeries};
use crate::medium::Medium;
use crate::report;
use crate::resource_usage::mib;
use crate::turns::{TURN, Turn};
use crate::verdict::Limit::{Above, AtLeast, AtMost};
use crate::verdict::Verdict;

const CLIENTS: usize = 64;
const FEW_MEMBERS: u64 = 1_000;
const MANY_MEMBERS: u64 = 1_000_000;
const MAX_RESIDENT_MIB: f64 = 1024.0;

#[derive(clap::Args, Clone, Debug, Serialize)]
pub struct RedisOptions {
    /// Measured seconds for each server and workload
    #[arg(long, default_value = "3")]
    seconds: NonZeroU64,
    /// Run only these parts
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PARTS")]
    only: Vec<RedisPart>,
    /// Media for the data directories; the part `members` uses only the first one
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Medium::Disk, Medium::Tmpfs])]
    media: Vec<Medium>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum RedisPart {
    /// One key for all clients compared with one key per client
    Contention,
    /// SET and GET compared with Valkey and Kvrocks
    Compare,
    /// Collections with a million members compared with small ones
    Members,
}

#[derive(Debug, Default, Serialize)]
struct RedisResults {
    rounds: u32,
    verdicts: Vec<Verdict>,
    series: Vec<TurnSeries>,
    errors: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
pub struct RedisContender<'a> {
    pub name: &'static str,
    pub server: &'a RedisServer,
    pub load: RedisLoad,
}

impl Contender for RedisContender<'_> {
    fn name(&self) -> &'static str {
        self.name
    }

    /// Rates and CPU times refer to one command. Latencies refer to a whole pipeline.
    async fn turn(&self, round: u32) -> Result<Turn> {
        let turn =
            Turn::measure(self.load.connect(self.server, round).await?, &self.server.process_ids()).await?;
        self.server.finish_replication().await?;
        let commands = self.load.commands_per_call() as f64;
        Ok(Turn {
            per_second: turn.per_second * commands,
            servers_cpu_us: turn.servers_cpu_us / commands,
            ..turn
        })
    }
}

pub async fn run(options: RedisOptions, file: &Path) -> Result<()> {
    ensure!(workspace::profile() == "release", "use a release build: cargo run --release -p bench -- redis");
    let _slot = test_slots::acquire_all().await?;
    let rounds = Duration::from_secs(options.seconds.get()).div_duration_f64(TURN) as u32;
    let (mut results, begun) = (RedisResults { rounds, ..RedisResults::default() }, Instant::now());
    for &part in RedisPart::value_variants()
        .iter()
        .filter(|part| options.only.is_empty() || options.only.contains(part))
    {
        for &medium in options.media.iter().take(if part == RedisPart::Members { 1 } else { usize::MAX }) {
            eprintln!("== {part:?}, {medium:?} ({} s since the start)", begun.elapsed().as_secs());
            if let Err(error) = Box::pin(results.measure_part(part, medium)).await {
                eprintln!("failed: {error:#}");
                results.errors.push(format!("{part:?}, {medium:?}: {error:#}"));
            }
        }
    }
    // Print the tables even if the file cannot be written.
    let saved = report::save(file, json!({ "settings": options, "results": results }));
    report::print_table(results.series.iter().map(TurnSeries::columns));
    println!();
    report::print_table(results.verdicts.iter().map(Verdict::columns));
    ensure!(results.errors.is_empty(), "these measurements failed:\n{}", results.errors.join("\n"));
    saved
}

pub async fn throughput(rounds: u32) -> Result<Vec<TurnSeries>> {
    let mut results = RedisResults { rounds, ..RedisResults::default() };
    Box::pin(results.measure_part(RedisPart::Compare, Medium::Disk)).await.map(|()| results.series)
}

impl RedisResults {
    async fn measure_part(&mut self, part: RedisPart, medium: Medium) -> Result<()> {
        let ours = RedisServer::elastickv(medium).await?;
        match part {
            RedisPart::Contention => self.measure_contention(&ours, medium).await,
            RedisPart::Compare => self.measure_stores(&ours, medium).await,
            RedisPart::Members => self.measure_members(&ours, medium).await,
        }?;
        ours.end().await
    }

    async fn measure_contention(&mut self, server: &RedisServer, medium: Medium) -> Result<()> {
        for operation in [RedisOperation::Incr, RedisOperation::PushAndPop] {
            let contender =
                |name, size| RedisContender { name, server, load: RedisLoad::new(operation, size, CLIENTS) };
            let contenders = [contender("one key", 1), contender("distinct keys", CLIENTS as u64)];
            let workload = format!("{operation:?}, {medium:?}, {CLIENTS} clients");
            let [one, distinct] = self.compare(&workload, contenders).await?;
            self.verdicts.push(one.check_throughput(AtLeast(0.8), &distinct)?);
        }
        Ok(())
    }

    async fn measure_stores(&mut self, ours: &RedisServer, medium: Medium) -> Result<()> {
        const KEYS: u64 = 10_000;
        let (valkey, kvrocks) = (RedisServer::valkey(medium, 0).await?, RedisServer::kvrocks(medium).await?);
        // No target refers to this contender. It shows what replication with `WAIT` costs on this machine.
        let replicated = RedisServer::valkey(medium, 2).await?;
        let servers = [
            ("elastickv", ours),
            ("Valkey", &valkey),
            ("Kvrocks", &kvrocks),
            ("Valkey, 3 nodes", &replicated),
        ];
        for (_, server) in servers {
            workload::fill_strings(&mut server.connect().await?, KEYS).await?;
        }
        // Measure GET first, because SETs start compactions.
        for operation in [RedisOperation::Get, RedisOperation::Set] {
            for pipeline in [1, 16] {
                let load = RedisLoad { pipeline, ..RedisLoad::new(operation, KEYS, CLIENTS) };
                let workload = format!("{operation:?}, {medium:?}, {CLIENTS} clients, pipeline {pipeline}");
                let contenders = servers.map(|(name, server)| RedisContender { name, server, load });
                let [ours, valkey, kvrocks, _] = self.compare(&workload, contenders).await?;
                if operation == RedisOperation::Get {
                    self.verdicts.push(ours.check_throughput(AtLeast(0.5), &valkey)?);
                } else {
                    self.verdicts.push(ours.check_throughput(AtLeast(0.4), &valkey)?);
                    self.verdicts.push(ours.check_throughput(Above(1.0), &kvrocks)?);
                }
            }
        }
        Ok(())
    }

    async fn measure_members(&mut self, server: &RedisServer, medium: Medium) -> Result<()> {
        let empty_mib = mib(server.peak_resident_bytes()?);
        for members in [FEW_MEMBERS, MANY_MEMBERS] {
            let begun = Instant::now();
            workload::fill_collections(&mut server.connect().await?, members).await?;
            eprintln!("wrote a sorted set and a hash with {members} members in {:.0?}", begun.elapsed());
        }
        for operation in [RedisOperation::Hget, RedisOperation::Zrange, RedisOperation::Zadd] {
            // With a single client, the latency is the cost of one command and includes no time in a queue.
            let contender =
                |name, size| RedisContender { name, server, load: RedisLoad::new(operation, size, 1) };
            let contenders =
                [contender("1,000,000 members", MANY_MEMBERS), contender("1,000 members", FEW_MEMBERS)];
            let [many, few] =
                self.compare(&format!("{operation:?}, {medium:?}, 1 client"), contenders).await?;
            self.verdicts.push(many.check_latency(AtMost(2.0), &few)?);
        }
        let target =
            format!("Resident MiB of the largest node with these collections ({empty_mib:.0} when empty)");
        self.verdicts.push(AtMost(MAX_RESIDENT_MIB).check(target, mib(server.peak_resident_bytes()?)));
        Ok(())
    }

    async fn compare<const N: usize>(
        &mut self,
        workload: &str,
        contenders: [RedisContender<'_>; N],
    ) -> Result<[TurnSeries; N]> {
        eprintln!("measuring {workload}");
        let series = comparison::alternate(workload, contenders, self.rounds).await?;
        self.series.extend(series.clone());
        Ok(series)
    }
}
