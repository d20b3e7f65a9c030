//! Workloads for profile-guided optimization (`packaging/build-optimized.sh`).
//!
//! If no workload runs a function, the compiler optimizes it for size. So each frequent request needs a workload.

use anyhow::Result;
use clap::Parser;
use elastickv_tests::scratch::Scratch;
use elastickv_tests::workspace;

use crate::{Arguments, dynamodb, redis};

pub async fn run() -> Result<()> {
    let scratch = Scratch::new("train")?;
    let output = scratch.path().join("result.json").display().to_string();
    let baseline = format!("--baseline={}", workspace::plain_server()?.display());
    let compare =
        "compare --quick --crowded --stores=sealed --media=tmpfs --seconds=2 --warm-up=0 --keys=50000";
    for (benchmark, options) in [
        (compare, ["--operations=put,get", "--clients=1,64"]),
        ("ranges --quick --ranges=8", ["--only=one-group,three-groups,latency", &baseline]),
        ("rewrite", ["--quick", "--rounds=1"]),
    ] {
        let arguments = ["bench", "--output", &output].into_iter().chain(benchmark.split(' ')).chain(options);
        Box::pin(Arguments::parse_from(arguments).run()).await?;
    }
    redis::train().await?;
    dynamodb::train().await
}
