//! Response times of the command line: status, help and shell completion.
//!
//! Each command runs in a new process, as in a shell, and is measured from start to exit. The cluster is fully
//! encrypted and has no other load. If a command exceeds its time limit, the benchmark saves all results and then exits
//! with an error.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use elastickv_tests::workspace;
use serde::Serialize;
use serde_json::json;

use crate::medium::Medium;
use crate::{elastickv, report};

#[derive(clap::Args, Clone, Debug)]
pub struct OperatorOptions {
    /// Runs of each command
    #[arg(long, default_value_t = 500)]
    runs: usize,
}

/// Name, command line, and limit for the 99th percentile in milliseconds.
const COMMANDS: [(&str, &str, Option<f64>); 6] = [
    ("help", "--help", Some(10.0)),
    ("cluster status", "cluster status", Some(50.0)),
    ("encryption status", "encryption status", Some(50.0)),
    ("keys list", "encryption keys list", None),
    ("doctor", "doctor", None),
    ("tab key: ids of keys", "-- 6 elastickv-admin --endpoint ENDPOINT encryption keys show", Some(250.0)),
];

#[derive(Debug, Serialize)]
struct ResponseTimes {
    name: &'static str,
    p50_ms: f64,
    p99_ms: f64,
    most_ms: f64,
    limit_ms: Option<f64>,
}

pub async fn run(options: OperatorOptions, file: &Path) -> Result<()> {
    let cluster = elastickv::cluster_config(Medium::Disk)?.encrypted().start().await?;
    elastickv::enable_encryption(&cluster).await?;
    let endpoint = cluster.nodes().first().context("no nodes")?.address.to_string();
    let mut answered = Vec::new();
    for (name, line, limit_ms) in COMMANDS {
        let times = measure(&endpoint, line, options.runs).context(name)?;
        answered.push(ResponseTimes::of(name, &times, limit_ms));
    }
    cluster.finish().await?;
    report::print_table(answered.iter().map(ResponseTimes::columns));
    report::save(file, json!({ "runs": options.runs, "answered": answered }))?;
    check_limits(&answered)
}

fn check_limits(answered: &[ResponseTimes]) -> Result<()> {
    let missed: Vec<_> = answered.iter().filter(|times| !times.holds()).map(|times| times.name).collect();
    ensure!(missed.is_empty(), "slower than the limit: {}", missed.join(", "));
    Ok(())
}

/// Run a command several times in a row. Returns the times in milliseconds, sorted.
fn measure(endpoint: &str, line: &str, runs: usize) -> Result<Vec<f64>> {
    let admin = workspace::admin()?;
    let mut times = Vec::with_capacity(runs);
    for _ in 0..runs {
        let mut command = Command::new(&admin);
        command.env("ELASTICKV_ENDPOINT", endpoint).stdin(Stdio::null());
        command.args(line.split(' ').map(|word| if word == "ENDPOINT" { endpoint } else { word }));
        let completes = line.starts_with("-- ");
        if completes {
            command.arg("").env("ELASTICKV_ADMIN_COMPLETE", "bash");
        }
        let began = Instant::now();
        let output = command.output()?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
        ensure!(output.status.success() && !output.stdout.is_empty(), "{output:?}");
        // If no member answers in time, the completion offers flags instead of ids.
        let mut lines = output.stdout.split(|byte| *byte == b'\n');
        let ids = lines.any(|line| line.first().is_some_and(u8::is_ascii_digit));
        ensure!(!completes || ids, "no ids offered: {output:?}");
    }
    times.sort_by(f64::total_cmp);
    Ok(times)
}

impl ResponseTimes {
    fn of(name: &'static str, sorted_ms: &[f64], limit_ms: Option<f64>) -> Self {
        let at = |percent: usize| {
            *sorted_ms.get(sorted_ms.len() * percent / 100).or(sorted_ms.last()).unwrap_or(&f64::NAN)
        };
        Self { name, p50_ms: at(50), p99_ms: at(99), most_ms: at(100), limit_ms }
    }

    /// Returns whether the command meets its limit. A missing measurement (NaN) does not meet the limit.
    fn holds(&self) -> bool {
        self.limit_ms.is_none_or(|limit| self.p99_ms <= limit)
    }

    fn columns(&self) -> report::Row {
        let verdict = if self.holds() { "met" } else { "MISSED" };
        vec![
            ("COMMAND", self.name.to_owned()),
            ("P50 MS", format!("{:.1}", self.p50_ms)),
            ("P99 MS", format!("{:.1}", self.p99_ms)),
            ("MAX MS", format!("{:.1}", self.most_ms)),
            ("LIMIT", self.limit_ms.map_or("none".to_owned(), |limit| format!("{verdict}: {limit:.0} ms"))),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceeding_a_latency_limit_is_an_error() {
        let (met, no_limit) =
            (ResponseTimes::of("a", &[9.0], Some(10.0)), ResponseTimes::of("b", &[99.0], None));
        assert!(check_limits(&[met, no_limit]).is_ok());
        let missed = ResponseTimes::of("c", &[10.1], Some(10.0));
        assert!(missed.columns().iter().any(|(_, cell)| cell.contains("MISSED")));
        let error = check_limits(&[missed, ResponseTimes::of("d", &[], Some(10.0))]).unwrap_err();
        assert_eq!(error.to_string(), "slower than the limit: c, d");
    }
}
