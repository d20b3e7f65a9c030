//! Compare the DynamoDB protocol with dynalite and dynoxide.
//!
//! All servers run at the same time, and get load in alternating [`turns`](crate::turns). The table has 10,000 items of
//! about 1 KiB and no index. All reads are strongly consistent, and the clients of a cluster connect to its leader.

mod server;
mod workload;

use std::path::Path;

use anyhow::{Result, ensure};
use elastickv_tests::{test_slots, workspace};
use futures_util::future::try_join_all;
use serde::Serialize;
use serde_json::json;

use self::server::DynamoServer;
use self::workload::DynamoOperation::{GetItem, PutItem, Query, TransactWriteItems};
use self::workload::{CLIENTS, DynamoLoad};
use crate::comparison::{self, TurnSeries};
use crate::medium::Medium;
use crate::report;

pub const PARTITIONS: u64 = 1_000;

#[derive(clap::Args, Clone, Debug, Serialize)]
pub struct DynamoOptions {
    /// Run a short trial, which also works with a debug build
    #[arg(long)]
    quick: bool,
    /// Medium for the data directories
    #[arg(long, value_enum, default_value_t = Medium::Disk)]
    medium: Medium,
}

pub async fn run(options: DynamoOptions, file: &Path) -> Result<()> {
    ensure!(
        options.quick || workspace::profile() == "release",
        "use a release build: cargo run --release -p bench -- dynamodb"
    );
    let _slot = test_slots::acquire_all().await?;
    let (rounds, partitions) = if options.quick { (2, 100) } else { (14, PARTITIONS) };
    let series = throughput(rounds, partitions, options.medium).await?;
    report::save(file, json!({"settings": options, "series": series}))
}

pub async fn throughput(rounds: u32, partitions: u64, medium: Medium) -> Result<Vec<TurnSeries>> {
    // These two come first, because their installation could cause an election.
    let (dynoxide, dynalite) = (DynamoServer::dynoxide(medium).await?, DynamoServer::dynalite(medium).await?);
    let servers = [
        DynamoServer::one_node(medium).await?,
        DynamoServer::three_nodes(medium).await?,
        DynamoServer::two_groups(medium).await?,
        dynoxide,
        dynalite,
    ];
    try_join_all(servers.iter().map(|server| workload::fill(server, partitions))).await?;

    let mut results = Vec::new();
    // Measure reads first, because writes start compactions.
    for operation in [GetItem, Query, PutItem, TransactWriteItems] {
        let workload = format!("{operation:?}, {CLIENTS} clients");
        eprintln!("measuring {workload}");
        let all @ [with_transactions @ .., _dynalite] =
            servers.each_ref().map(|server| DynamoLoad { server, operation, partitions });
        results.push(match operation {
            TransactWriteItems => comparison::alternate(&workload, with_transactions, rounds).await?.to_vec(),
            _ => comparison::alternate(&workload, all, rounds).await?.to_vec(),
        });
    }

    let rows = results.iter().flat_map(|all| all.iter().map(move |series| columns(series, all)));
    report::print_table(rows.collect::<Result<Vec<_>>>()?.into_iter());
    println!("\nRatios of throughput have a 95% confidence interval. dynalite has no transactions.");
    println!("An acknowledged write is:");
    servers.iter().for_each(|server| println!("  {}: {}", server.name, server.durability));
    try_join_all(servers.map(DynamoServer::end)).await.map(|_| results.concat())
}

/// `all` has the results of the same workload, in the order of the servers.
fn columns(series: &TurnSeries, all: &[TurnSeries]) -> Result<report::Row> {
    let mut row = series.columns();
    for (heading, baseline) in [("TO DYNOXIDE", all.get(3)), ("TO DYNALITE", all.get(4))] {
        let ratio = baseline.map(|baseline| series.ratio(baseline, |turn| turn.per_second)).transpose()?;
        row.push((heading, ratio.map_or("-".to_owned(), |ratio| ratio.text())));
    }
    Ok(row)
}
