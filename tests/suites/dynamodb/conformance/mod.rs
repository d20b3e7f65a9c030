//! The test suites of other projects run against our server. We must pass each test unless a list gives a reason.

pub mod differences;
pub mod moto;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use elastickv_tests::conformance::{Results, runner};
use elastickv_tests::{conda, process, python, test_slots, workspace};
use tokio::process::Command;

use crate::dynamodb::common::patient_config;
use differences::{Differences, OurResults, has_passed};
use moto::Moto;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: foreign suite"]
async fn we_pass_the_tests_that_moto_passes() -> Result<()> {
    let python = python::environment()?;
    let moto = Moto::install(python)?;
    let differences = Differences::parse(include_str!("moto_differences.txt"))?;
    let _slot = test_slots::acquire().await?;
    // Each run has its own server of moto, because a run resets that server between tests.
    let (reference, other_services) = tokio::try_join!(moto.start_server(), moto.start_server())?;
    let run_theirs = async { runner::run(&mut moto.tests(reference.address, &reference)).await };
    let run_ours = with_server(async |server| {
        let tests = || moto.tests(server, &other_services);
        Ok(OurResults {
            unchanged: runner::run(&mut tests()).await?,
            relaxed: runner::run(tests().args(&differences.wording).env("REMOVE_PREFIX", "1")).await?,
        })
    });
    let (theirs, ours) = tokio::try_join!(run_theirs, run_ours)?;

    ensure!(theirs.interruption.is_none(), "with moto's server: {:?}", theirs.interruption);
    let required = BTreeSet::from_iter(theirs.names().filter(|name| has_passed(&theirs, name)));
    println!("moto passes {} of the {} tests that use a server", required.len(), theirs.names().count());
    differences.check(&required, &ours)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: foreign suite"]
async fn each_failure_in_the_suite_of_dynalite_is_explained() -> Result<()> {
    let checkout = checkout("architect/dynalite", "v4.0.0")?;
    let node = conda::find_or_install("node", "nodejs=26")?;
    let mocha = || {
        let mut mocha = Command::new(&node);
        mocha.arg("node_modules/.bin/mocha");
        mocha.current_dir(&checkout).args(["--require", "should", "--exit", "--timeout", "30s"]);
        mocha.arg("--reporter").arg(script("dynalite_reporter.cjs"));
        mocha.env("AWS_ACCESS_KEY_ID", "test").env("AWS_SECRET_ACCESS_KEY", "test");
        mocha
    };
    let remote = |server: SocketAddr| {
        let mut mocha = mocha();
        mocha.env("REMOTE", "1").env("SLOW_TESTS", "1").env("DYNAMODB_PORT", server.port().to_string());
        mocha
    };
    let theirs = runner::run(&mut mocha()).await?;
    let (unchanged, relaxed) = tokio::try_join!(
        with_server(async |server| runner::run(&mut remote(server)).await),
        with_server(async |server| runner::run(
            remote(server).arg("--file").arg(script("dynalite_relaxed.cjs"))
        )
        .await)
    )?;

    ensure!(theirs.interruption.is_none(), "with dynalite: {:?}", theirs.interruption);
    let all = BTreeSet::from_iter(theirs.names());
    println!(
        "dynalite passes {} of {}",
        all.iter().filter(|name| has_passed(&theirs, name)).count(),
        all.len()
    );
    Differences::parse(include_str!("dynalite_differences.txt"))?
        .check(&all, &OurResults { unchanged, relaxed })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: foreign suite"]
async fn each_failure_in_the_parity_suite_is_explained() -> Result<()> {
    let checkout = checkout("nubo-db/dynamodb-conformance", "0ba4393")?;
    let mut vitest = Command::new(conda::find_or_install("node", "nodejs=26")?);
    vitest.arg("node_modules/.bin/vitest");
    vitest.current_dir(&checkout).args(["run", "--reporter"]).arg(script("parity_reporter.mjs"));
    let run = async |server| runner::run(vitest.env("DYNAMODB_ENDPOINT", format!("http://{server}"))).await;
    let ours = OurResults { unchanged: with_server(run).await?, relaxed: Results::default() };
    Differences::parse(include_str!("parity_differences.txt"))?
        .check(&ours.unchanged.names().collect(), &ours)
}

/// Calls `run` with the address of a new, encrypted server.
async fn with_server<T>(run: impl AsyncFnOnce(SocketAddr) -> Result<T>) -> Result<T> {
    // Point-in-time recovery for 35 days needs this retention.
    let cluster =
        patient_config("conformance").setting("gc-retention", "934h").nodes(1).encrypted().start().await?;
    cluster.encrypt().await?;
    cluster.divide_adapters().await?;
    let results = run(cluster.nodes()[0].dynamodb_address).await?;
    cluster.finish().await?;
    Ok(results)
}

/// Clones a suite and installs its dependencies. The packages on npm have no tests.
fn checkout(repository: &str, revision: &str) -> Result<PathBuf> {
    let npm = conda::find_or_install("npm", "nodejs=26")?;
    workspace::install_once(&repository.replace('/', "-"), revision, |dir| {
        let url = format!("https://github.com/{repository}");
        process::run(Command::new("git").args(["clone", &url]).arg(dir).as_std_mut())?;
        process::run(Command::new("git").current_dir(dir).args(["checkout", revision]).as_std_mut())?;
        let mut install = Command::new(npm.with_file_name("node"));
        install.current_dir(dir).arg(&npm).args(["install", "--no-package-lock", "--ignore-scripts"]);
        process::run(install.as_std_mut()).map(drop)
    })
}

fn script(name: impl AsRef<Path>) -> PathBuf {
    workspace::root().join("tests/suites/dynamodb/conformance").join(name)
}
