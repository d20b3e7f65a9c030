//! The SQS tests of moto. We must pass each test that moto's own server passes, unless a list gives a reason.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_tests::conformance::runner;
use elastickv_tests::{python, test_slots};
use elastickv_types::key_spaces::SQS_SHARDS;

use super::config;
use crate::dynamodb::conformance::differences::{Differences, OurResults, has_passed};
use crate::dynamodb::conformance::moto::Moto;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: foreign suite"]
async fn we_pass_the_tests_that_moto_passes() -> Result<()> {
    let moto = Moto::install(python::environment()?)?;
    let _slot = test_slots::acquire().await?;
    let (reference, other_services) = tokio::try_join!(moto.start_server(), moto.start_server())?;
    let cluster = config("sqs-conformance").nodes(1).encrypted().start().await?;
    cluster.encrypt().await?;
    cluster.divide_at(&[0, 0x80].map(|byte| Bytes::from([SQS_SHARDS, &[byte]].concat()))).await?;
    let run = async |server, others| runner::run(moto.tests(server, others).env("SERVICE", "sqs")).await;
    let (theirs, unchanged) = tokio::try_join!(
        run(reference.address, &reference),
        run(cluster.nodes()[0].sqs_address, &other_services)
    )?;
    cluster.finish().await?;

    ensure!(theirs.interruption.is_none(), "with moto's server: {:?}", theirs.interruption);
    let required = BTreeSet::from_iter(theirs.names().filter(|name| has_passed(&theirs, name)));
    println!("moto passes {} of the {} tests that use a server", required.len(), theirs.names().count());
    let ours = OurResults { unchanged, ..OurResults::default() };
    Differences::parse(include_str!("moto_differences.txt"))?.check(&required, &ours)
}
