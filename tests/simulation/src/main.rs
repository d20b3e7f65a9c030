//! Runs whole clusters on simulated time, networks and disks, and judges their histories (ADR 73).
//!
//! A *seed* determines a run completely: the size of the cluster, the clients, the faults, and the order of all events.

#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this program replaces elastickv-sys, and reports to the terminal"
)]

mod adapters;
mod ailments;
mod atomicity;
mod backups;
mod campaign;
mod clocks;
mod cluster;
mod commit_latency;
mod disk;
mod disk_faults;
mod events;
mod expiry;
mod faults;
mod healing;
mod keys;
mod network;
mod objects;
mod outages;
mod policy;
mod process;
mod queues;
mod read_order;
mod regressions;
mod report;
mod round_trips;
mod scenario;
mod target;
mod verdicts;
mod zeroed_end;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Parser, ValueEnum};

use campaign::Campaign;
use faults::Fault;

/// Runs whole clusters on simulated time, networks and disks.
#[derive(Debug, Parser)]
enum Command {
    /// Run many seeds, each in a process of its own.
    Many(Campaign),
    /// Run one seed.
    Seed(SeedOptions),
    /// Repeat the conditions of a bug that random faults rarely cause.
    Regression(regressions::RegressionOptions),
    /// Measure commits across two groups, over links with 2 ms of delay.
    CommitLatency(RunOptions),
    /// Check how many round trips everyday requests need.
    RoundTrips(round_trips::RoundTripOptions),
    /// Read two hot Redis keys of different groups, over a slow link.
    ReadOrder(RunOptions),
    /// Zero the end of a log, while the only other node with its entries is down.
    ZeroedEnd(RunOptions),
    /// Measure what the restore of a small table reads from a backup.
    RestoreCost { increments: u64 },
}

#[derive(Debug, Args)]
struct SeedOptions {
    seed: u64,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    /// Print the logs of all nodes. This does not change the run.
    #[arg(long, value_name = "FILTER", num_args = 0..=1, default_missing_value = "info,openraft=warn,audit=off")]
    log: Option<String>,
    #[command(flatten)]
    run: RunOptions,
}

#[derive(Clone, Debug, Args)]
struct RunOptions {
    /// Disable a safety rule. The names are those of the server's flag --testing-without.
    #[arg(long, value_name = "RULE")]
    without: Option<String>,
    /// Inject only these kinds of faults, instead of kinds that the seed chooses.
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Use these clients, instead of those that the seed chooses.
    #[arg(long)]
    clients: Option<Clients>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Clients {
    Grpc,
    /// Redis and DynamoDB.
    Adapters,
    /// Four times as many of these, so that the batches of a lane overlap and conflict.
    BusyAdapters,
    Sqs,
    S3,
    /// A bucket that notifies a queue.
    Events,
    /// Backups, restores and recoveries.
    Backups,
    /// Slow, full and damaged disks. Tests whether the cluster survives what it claims to survive.
    Healing,
    /// Dead, cut-off, full, slow and damaged nodes at once. Tests that the verdict equals what clients get.
    Verdicts,
    /// Disks that fail, fill up and damage any file. Tests that the cluster heals, and keeps all writes.
    Disks,
    /// File calls fail for a while, on any nodes and at any time. Tests that the cluster returns with all writes.
    Outages,
    /// Jumps of any subset of the clocks. Tests expiry, and the retention of backups.
    Clocks,
    /// A year of the key policy, with a second for each day.
    Policy,
}

impl RunOptions {
    fn server_flags(&self) -> Vec<String> {
        self.without.iter().map(|rule| format!("--testing-without={rule}")).collect()
    }
}

fn main() -> Result<ExitCode> {
    let has_passed = match Command::parse() {
        Command::Many(campaign) => campaign.run()?,
        Command::Seed(SeedOptions { seed, json, log, run }) => {
            let report = process::simulate(seed, log.as_deref(), || scenario::run(seed, &run))?;
            println!("{}", if json { serde_json::to_string(&report)? } else { report.to_string() });
            report.problems.is_empty()
        }
        Command::Regression(options) => {
            options.without.inspect(|rule| rule.disable());
            let result = process::simulate(0, options.log.as_deref(), || regressions::run(options.name));
            println!("{}", result.as_ref().map_or_else(|error| format!("{error:#}"), String::clone));
            result.is_ok()
        }
        Command::ReadOrder(run) => {
            let result = process::simulate(0, None, || read_order::run(&run));
            println!(
                "{}",
                result.as_ref().map_or_else(|error| format!("{error:#}"), |()| "in order".to_owned())
            );
            result.is_ok()
        }
        Command::ZeroedEnd(run) => {
            let result = process::simulate(0, None, || zeroed_end::run(&run));
            result.inspect_err(|error| println!("{error:#}")).is_ok()
        }
        Command::RoundTrips(options) => {
            let result =
                process::simulate(options.seed, options.log.as_deref(), || round_trips::run(&options));
            result.inspect_err(|error| println!("{error:#}")).is_ok()
        }
        Command::RestoreCost { increments } => {
            println!("{}", process::simulate(0, None, || backups::cost::measure(increments))?);
            true
        }
        Command::CommitLatency(run) => {
            let latency = process::simulate(0, None, || commit_latency::measure(&run))?;
            println!("{} ms", latency.as_millis());
            true
        }
    };
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
