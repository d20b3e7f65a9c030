//! Measures all figures of docs/performance.md in one run, and replaces the generated parts of that page.

use std::fs;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use elastickv_tests::{test_slots, workspace};

use crate::comparison::TurnSeries;
use crate::medium::Medium;
use crate::report::Row;
use crate::scale_out::ScaleOutOptions;
use crate::{chart, compare, dynamodb, encryption, machine, redis, round_trips, s3, scale_out, sqs};

const ROUNDS: u32 = 6;
/// These turns are longer.
const S3_ROUNDS: u32 = 3;

pub async fn run() -> Result<()> {
    ensure!(workspace::profile() == "release", "use a release build: cargo run --release -p bench -- page");
    let _slot = test_slots::acquire_all().await?;
    let commit = machine::commit();
    let growth = Box::pin(scale_out::measure_all(&ScaleOutOptions::parse_from(["scale-out"]))).await?;
    let parts = [
        (
            "commit",
            format!("Measured at commit {commit}, on {} cores.\n", std::thread::available_parallelism()?),
        ),
        ("growth", table(&Vec::from_iter(growth.iter().map(growth_row)))),
        ("round-trips", Box::pin(round_trips::measure()).await?),
        ("grpc", comparison(&Box::pin(compare::throughput()).await?)),
        ("encryption", Box::pin(encryption::measure()).await?),
        ("redis", comparison(&Box::pin(redis::throughput(ROUNDS)).await?)),
        (
            "dynamodb",
            comparison(&Box::pin(dynamodb::throughput(ROUNDS, dynamodb::PARTITIONS, Medium::Disk)).await?),
        ),
        ("sqs", comparison(&Box::pin(sqs::throughput(ROUNDS)).await?)),
        ("lister", table(&Box::pin(s3::beside_a_lister()).await?)),
        ("s3", comparison(&Box::pin(s3::throughput(S3_ROUNDS)).await?)),
    ];
    update(&parts)?;

    let bars =
        Vec::from_iter(growth.iter().map(|row| (row.workload.title(), row.nine_nodes / row.three_nodes)));
    let chart = chart::ratios("Capacity of nine nodes, relative to three", &bars);
    Ok(fs::write(workspace::root().join("docs/images/growth.svg"), chart)?)
}

/// Replaces the parts with these names.
pub fn update(parts: &[(&str, String)]) -> Result<()> {
    let path = workspace::root().join("docs/performance.md");
    let page = parts
        .iter()
        .try_fold(fs::read_to_string(&path)?, |page, (name, text)| replace_part(&page, name, text))?;
    Ok(fs::write(path, page)?)
}

fn replace_part(page: &str, name: &str, text: &str) -> Result<String> {
    let (begin, end) = (format!("<!-- {name}: generated -->\n"), "<!-- end -->");
    let (before, rest) = page.split_once(&begin).with_context(|| format!("the page has no part {name}"))?;
    let (_, after) = rest.split_once(end).with_context(|| format!("the part {name} has no end"))?;
    Ok([before, &begin, text, end, after].concat())
}

fn growth_row(row: &scale_out::Row) -> Row {
    vec![
        ("requests", row.workload.title().to_owned()),
        ("3 nodes", rounded(row.three_nodes)),
        ("9 nodes", rounded(row.nine_nodes)),
    ]
}

/// One row for each workload, and one column for each contender.
fn comparison(all: &[TurnSeries]) -> String {
    let cell = |series: &TurnSeries| {
        let (rate, p99_us) = (series.median(|turn| turn.per_second), series.median(|turn| turn.p99_us));
        (series.contender, format!("{} ({})", rounded(rate), rounded(p99_us / 1e3)))
    };
    let rows = all.chunk_by(|left, right| left.workload == right.workload).map(|contenders| {
        let workload = contenders.first().map(|series| ("workload", series.workload.clone()));
        workload.into_iter().chain(contenders.iter().map(cell)).collect()
    });
    table(&Vec::from_iter(rows))
}

pub fn table(rows: &[Row]) -> String {
    let headings = Vec::from_iter(rows.iter().take(1).flatten().map(|(heading, _)| *heading));
    let mut text = format!("| {} |\n{}|\n", headings.join(" | "), "|---".repeat(headings.len()));
    for row in rows {
        let cells = (0..headings.len()).map(|column| row.get(column).map_or("–", |(_, cell)| cell));
        text += &format!("| {} |\n", Vec::from_iter(cells).join(" | "));
    }
    text
}

/// Two significant digits, because further ones would be noise.
fn rounded(value: f64) -> String {
    let value: f64 = format!("{value:.1e}").parse().unwrap_or(value);
    match value as u64 {
        whole @ 1000.. => format!("{},{:03}", whole / 1000, whole % 1000),
        _ => value.to_string(),
    }
}
