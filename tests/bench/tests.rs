//! Checks that the benchmark program runs. The test ignores the results, because they depend on the machine.

use std::fs;

use anyhow::{Result, ensure};
use clap::Parser;
use elastickv_tests::scratch::Scratch;

use crate::Arguments;

#[tokio::test(flavor = "multi_thread")]
async fn the_benchmark_runs_against_elastickv() -> Result<()> {
    let scratch = Scratch::new("benchmark")?;
    let output = scratch.path().join("result.json");
    let line = "bench compare --quick --crowded --stores=ours --media=tmpfs --operations=put,get --clients=4 \
                --seconds=1 --warm-up=1 --keys=500 --output";
    Arguments::parse_from(line.split(' ').chain(output.to_str())).run().await?;

    let result: serde_json::Value = serde_json::from_str(&fs::read_to_string(&output)?)?;
    let cells = result["cells"].as_array().cloned().unwrap_or_default();
    ensure!(cells.len() == 2, "expected one result for puts and one for gets: {cells:?}");
    for cell in cells {
        let side = &cell["sides"]["ours"];
        ensure!(side["per_second"].as_f64().is_some_and(|rate| rate > 0.0), "{cell}");
        ensure!(side["errors"] == 0, "{cell}");
        let writes = cell["operation"] == "put";
        ensure!(!writes || side["syncs_per_operation"].as_f64().is_some_and(|syncs| syncs > 0.0), "{cell}");
    }
    Ok(())
}
