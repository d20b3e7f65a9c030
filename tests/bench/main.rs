//! Benchmarks that compare elastickv with other stores, and with other builds.
//!
//! On a small shared machine, absolute numbers depend on the other users of the hardware. The ratio between two stores
//! stays stable if the stores are measured alternately. So stores A and B are measured in the order A B B A
//! ([`compare`]). Each measurement uses a new cluster and the same load generator ([`load`]).
//!
//! Before each measurement, [`probe`] records the idle CPU time and the sync speed of the disk. The number of syncs
//! comes from the metrics of each store.

#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "benchmarks use the clock, the file system and the terminal directly"
)]

mod builds;
mod chart;
mod compare;
mod comparison;
mod dynamodb;
mod elastickv;
mod encryption;
mod etcd;
mod failover;
mod grpc;
mod load;
mod machine;
mod measurement;
mod medium;
mod metrics;
mod page;
mod probe;
mod redis;
mod report;
mod resource_usage;
mod round_trips;
mod s3;
mod scale_out;
mod sqs;
mod storage;
mod store;
#[cfg(test)]
mod tests;
mod turns;
mod verdict;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Parser, Subcommand};

/// Run benchmarks of elastickv
#[derive(Parser, Debug)]
#[command(name = "bench")]
struct Arguments {
    #[command(subcommand)]
    benchmark: Benchmark,
    /// File for the result of a single benchmark (default: a new one in target/bench-results)
    #[arg(long, global = true)]
    output: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
enum Benchmark {
    /// Measure all figures of docs/performance.md, and update that page, which takes about 19 minutes
    Page,
    /// Compare throughput and latency with etcd
    Compare(compare::CompareOptions),
    /// Compare an encrypted cluster with a plaintext one, and update docs/performance.md, which takes about 4 minutes
    Encryption,
    /// Count the round trips of requests beside those of etcd, and update docs/performance.md, which takes about 3 minutes
    RoundTrips,
    /// Check the performance targets of the Redis protocol, which takes about 4 minutes
    Redis(redis::RedisOptions),
    /// Compare the DynamoDB protocol with dynalite and dynoxide, which takes about 4 minutes
    Dynamodb(dynamodb::DynamoOptions),
    /// Compare the SQS protocol with Valkey streams, and check its targets, which takes about 5 minutes
    Sqs(sqs::SqsOptions),
    /// Compare the S3 protocol with Garage and SeaweedFS, and check its targets, which takes about 7 minutes
    S3(s3::S3Options),
    /// Check the targets for large stores and long runs, which takes about 45 minutes
    Storage(storage::StorageOptions),
    /// Compare nine nodes with three, for Redis and DynamoDB clients
    ScaleOut(scale_out::ScaleOutOptions),
    /// Compare this build with another one, which takes about 5 minutes
    Builds(builds::BuildsOptions),
}

impl Arguments {
    async fn run(self) -> Result<()> {
        let file = |name| self.output.clone().unwrap_or_else(|| report::new_file(name));
        match self.benchmark {
            Benchmark::Page => page::run().await,
            Benchmark::Compare(options) => compare::run(options, &file("compare")).await,
            Benchmark::Encryption => encryption::run().await,
            Benchmark::RoundTrips => round_trips::run().await,
            Benchmark::Redis(options) => redis::run(options, &file("redis")).await,
            Benchmark::Dynamodb(options) => dynamodb::run(options, &file("dynamodb")).await,
            Benchmark::Sqs(options) => sqs::run(options, &file("sqs")).await,
            Benchmark::S3(options) => s3::run(options, &file("s3")).await,
            Benchmark::Storage(options) => storage::run(options, &file("storage")).await,
            Benchmark::ScaleOut(options) => scale_out::run(options, &file("scale-out")).await,
            Benchmark::Builds(options) => builds::run(options, &file("builds")).await,
        }
    }
}

/// The load generator shares the CPUs with the servers. With the allocator of glibc, it takes more of their time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    // One thread is enough for the gRPC load, and a second one would add wake-ups to each call.
    let workers =
        if matches!(arguments.benchmark, Benchmark::Compare(_) | Benchmark::Storage(_)) { 1 } else { 2 };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build()?;
    runtime.block_on(arguments.run())
}
