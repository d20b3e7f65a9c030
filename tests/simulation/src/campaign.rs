//! Runs many seeds.
//!
//! Each seed needs a process of its own, because the time, the randomness and the disabled rules belong to the process.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use futures_util::{StreamExt, stream};
use tokio::process::Command;

use crate::RunOptions;
use crate::report::{Counts, Report};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct Campaign {
    #[arg(long, value_name = "SEED", default_value_t = 0)]
    first: u64,
    /// The number of seeds.
    #[arg(long, value_name = "N", default_value_t = 100, conflicts_with = "minutes")]
    seeds: u64,
    /// Start new seeds for this long.
    #[arg(long, value_name = "N")]
    minutes: Option<u64>,
    /// Stop at the first problem that contains this text.
    #[arg(long, value_name = "TEXT")]
    until: Vec<String>,
    #[command(flatten)]
    run: RunOptions,
}

impl Campaign {
    /// Returns whether no seed has found a problem.
    #[tokio::main(flavor = "current_thread")]
    pub async fn run(self) -> Result<bool> {
        let began = Instant::now();
        let seeds = (self.first..).take_while(|seed| match self.minutes {
            Some(minutes) => began.elapsed().as_secs() < minutes * 60,
            None => seed - self.first < self.seeds,
        });
        let jobs = std::thread::available_parallelism()?.get();
        let mut reports = stream::iter(seeds).map(|seed| self.report_of(seed)).buffer_unordered(jobs);
        let mut total = Total::default();
        let mut last_progress = began;
        while let Some((seed, report)) = reports.next().await {
            total.add(&report);
            if !report.problems.is_empty() {
                println!("seed {seed}: {}", report.problems.join("\n"));
                println!(
                    "repeat it with: cargo run --profile test -p simulate -- {} --log",
                    self.arguments(seed).join(" ")
                );
            }
            if report.problems.iter().any(|problem| self.until.iter().any(|text| problem.contains(text))) {
                println!("found by seed {seed}");
                break;
            }
            if last_progress.elapsed() > PROGRESS_INTERVAL {
                eprintln!("{} seeds so far", total.seeds);
                last_progress = Instant::now();
            }
        }
        println!("{} seeds in {} s, {} with problems", total.seeds, began.elapsed().as_secs(), total.failed);
        println!("faults: {}\nwork: {}", total.faults, total.work);
        Ok(total.failed == 0)
    }

    fn arguments(&self, seed: u64) -> Vec<String> {
        let without = self.run.without.iter().map(|rule| format!("--without={rule}"));
        let faults = self.run.faults.iter().map(|fault| format!("--faults={}", fault.name()));
        let clients = self.run.clients.and_then(|clients| clients.to_possible_value());
        let clients = clients.map(|clients| format!("--clients={}", clients.get_name()));
        ["seed".to_owned(), seed.to_string()]
            .into_iter()
            .chain(without)
            .chain(faults)
            .chain(clients)
            .collect()
    }

    async fn report_of(&self, seed: u64) -> (u64, Report) {
        let failed = |error| Report { problems: vec![format!("{error:#}")], ..Report::default() };
        (seed, self.run_process(seed).await.unwrap_or_else(failed))
    }

    async fn run_process(&self, seed: u64) -> Result<Report> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(self.arguments(seed)).arg("--json").stdin(Stdio::null()).kill_on_drop(true);
        let output = command.output().await?;
        let last_line =
            output.stdout.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        serde_json::from_slice(last_line)
            .ok()
            .with_context(|| format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)))
    }
}

#[derive(Default)]
struct Total {
    seeds: u64,
    failed: u64,
    faults: Counts,
    work: Counts,
}

impl Total {
    fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.failed += u64::from(!report.problems.is_empty());
        self.faults.add_all(&report.faults);
        self.work.add_all(&report.work);
    }
}
