//! Sends the same generated requests to elastickv and to dynoxide, and compares the answers.
//!
//! [`answer`] removes what AWS leaves unspecified. Every remaining difference must match one of the [`rules`].

mod answer;
mod generator;
mod report;
mod rules;
mod servers;

use std::cell::RefCell;

use anyhow::{Result, ensure};
use elastickv_tests::{scale, test_slots};
use futures_util::future::try_join_all;
use serde_json::json;

use generator::Request;
use generator::tables::TABLES;
use report::Report;
use servers::Servers;

#[tokio::test]
#[ignore = "release: foreign suite"]
async fn generated_requests_get_the_same_answers_as_from_dynoxide() -> Result<()> {
    // The default is fixed, so that the result does not change from run to run.
    let seed: u64 = std::env::var("ELASTICKV_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let (streams, requests) = scale::pick((2, 2_500), (4, 25_000));
    // The first start builds dynoxide, which needs all cores.
    let _slot = test_slots::acquire_all().await?;
    let mut pairs = Vec::new();
    for _ in 0..streams {
        let servers = Servers::start().await?;
        pairs.push(servers);
    }
    let report = RefCell::new(Report::default());
    let seeds = (0..).map(|stream| seed.rotate_left(8) ^ stream);
    let runs = pairs.iter_mut().zip(seeds).map(|(servers, seed)| run(servers, seed, requests, &report));
    let finished = try_join_all(runs).await;
    let report = report.into_inner();
    println!("ELASTICKV_SEED={seed}\n{report}");
    finished?;
    ensure!(report.unexplained() == 0, "{} answers differ", report.unexplained());
    require_coverage(&report)?;
    a_difference_is_detected(&mut pairs[0]).await?;
    try_join_all(pairs.into_iter().map(Servers::finish)).await.map(drop)
}

async fn run(servers: &mut Servers, seed: u64, requests: usize, report: &RefCell<Report>) -> Result<()> {
    let final_scans = TABLES.iter().map(|table| Request::new("Scan", json!({"TableName": table.name})));
    for request in generator::requests(seed).take(requests - TABLES.len()).chain(final_scans) {
        let comparison = servers.compare(request).await?;
        report.borrow_mut().add(comparison);
    }
    Ok(())
}

/// Equal answers prove little if nearly all requests fail, find nothing, or match a rule.
fn require_coverage(report: &Report) -> Result<()> {
    let minimums = [
        ("successes", report.count("ok"), 40),
        ("answers with items", report.with_data, 15),
        ("validation errors", report.count("Validation"), 20),
        ("failed conditions", report.count("ConditionalCheckFailed"), 3),
        ("cancelled transactions", report.count("TransactionCanceled"), 1),
        ("answers that need no rule", report.requests() - report.explained(), 87),
    ];
    for (what, count, percent) in minimums {
        ensure!(count * 100 >= report.requests() * percent, "only {count} {what}; expected {percent}%");
    }
    let successful = report.outcomes.values().filter(|outcomes| outcomes.contains_key("ok")).count();
    ensure!(successful == 20, "only {successful} operations have succeeded");
    ensure!(report.messages.len() >= 200, "only {} distinct error messages", report.messages.len());
    Ok(())
}

/// The control: after a change of one digit in elastickv alone, each kind of read must report a difference.
async fn a_difference_is_detected(servers: &mut Servers) -> Result<()> {
    let key = json!({"pk": {"S": "control"}});
    let put = |number| json!({"TableName": "plain", "Item": {"pk": key["pk"], "m": {"M": {"ns": {"NS": [number]}}}}});
    let conditions = json!({"pk": {"ComparisonOperator": "EQ", "AttributeValueList": [key["pk"]]}});
    let reads = [
        Request::new("GetItem", json!({"TableName": "plain", "Key": key})),
        Request::new("Query", json!({"TableName": "plain", "KeyConditions": conditions})),
        Request::new("Scan", json!({"TableName": "plain", "Limit": 2})),
        Request::new("BatchGetItem", json!({"RequestItems": {"plain": {"Keys": [key]}}})),
        Request::new("UpdateItem", json!({"TableName": "plain", "Key": key, "UpdateExpression": "REMOVE s"})),
    ];
    servers.compare(Request::new("PutItem", put("1"))).await?;
    for (number, expected) in [("1", 0), ("2", reads.len())] {
        servers.ours.run("PutItem", put(number)).await?;
        let mut report = Report::default();
        for request in reads.clone() {
            report.add(servers.compare(request).await?);
        }
        ensure!(report.unexplained() == expected, "expected {expected} differences:\n{report}");
    }
    Ok(())
}
