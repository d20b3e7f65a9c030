//! The S3 tests of moto, minio-py and s3fs. We must pass each test, unless a list gives a reason.
//!
//! With `ELASTICKV_SCALE=full`, the suites also run against SeaweedFS, and we must pass more tests of each.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_tests::conformance::{Results, SourceArchive, runner};
use elastickv_tests::object_stores::ObjectStore;
use elastickv_tests::s3::Proxy;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::{python, scale, test_slots, workspace};
use elastickv_types::key_spaces::{S3_CHUNKS, S3_SHARDS};
use tokio::process::Command;

use super::{add_user, config};
use crate::dynamodb::conformance::differences::{Differences, OurResults, has_passed};
use crate::dynamodb::conformance::moto::Moto;

/// The same versions as in `tests/python/s3-requirements.txt`.
const MINIO: SourceArchive = SourceArchive {
    file: "minio-7.2.20.tar.gz",
    sha256: "95898b7a023fbbfde375985aa77e2cd6a0762268db79cf886f002a9ea8e68598",
};
const S3FS: SourceArchive = SourceArchive {
    file: "s3fs-2026.9.0.tar.gz",
    sha256: "ec078ff0122d28fd21d36ea4987794e4f42ecd6e8785eeaa083208771c1464e5",
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: foreign suite"]
async fn we_pass_the_tests_of_moto() -> Result<()> {
    let moto = Moto::install(python::environment()?)?;
    let other_services = moto.start_server().await?;
    let tests = |server| {
        let mut command = moto.tests(server, &other_services);
        command.env("SERVICE", "s3");
        command
    };
    compare("moto", include_str!("moto_differences.txt"), tests).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: foreign suite"]
async fn we_pass_the_tests_of_minio() -> Result<()> {
    let python = python::s3_environment()?;
    let source = MINIO.install_from_pypi(&python, "minio", "7.2.20")?;
    compare("minio", include_str!("minio_differences.txt"), suite("minio", python, source)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: foreign suite"]
async fn we_pass_the_tests_of_s3fs() -> Result<()> {
    let python = python::s3_environment()?;
    let source = S3FS.install_from_pypi(&python, "s3fs", "2026.9.0")?;
    compare("s3fs", include_str!("s3fs_differences.txt"), suite("s3fs", python, source)).await
}

fn suite(name: &str, python: PathBuf, source: PathBuf) -> impl Fn(SocketAddr) -> Command {
    move |server| {
        let mut command = Command::new(&python);
        command.current_dir(&source).arg(workspace::root().join("tests/python/s3_suites.py"));
        command.args([name, &format!("http://{server}")]);
        command
    }
}

async fn compare(name: &str, differences: &'static str, tests: impl Fn(SocketAddr) -> Command) -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config(&format!("s3-{name}")).nodes(1).with_sqs().with_tls().encrypted().start().await?;
    cluster.encrypt().await?;
    cluster.allow_public_data().await?;
    let starts = [[S3_CHUNKS, &[0]], [S3_CHUNKS, &[32]], [S3_SHARDS, &[0]], [S3_SHARDS, &[0x80]]];
    cluster.divide_at(&starts.map(|parts| Bytes::from(parts.concat()))).await?;
    let key = add_user(&Operator::of(&cluster)?, "suite", "all,bypass=bucket:* all=queue:*")?;
    let tls = cluster.authority()?.http_client_config(None)?;
    let queues = Proxy::start(cluster.nodes()[0].sqs_address, Some(tls.clone())).await?;
    let key = [
        ("AWS_ACCESS_KEY_ID", key.access_key_id),
        ("AWS_SECRET_ACCESS_KEY", key.secret_access_key),
        ("SQS_URL", format!("http://{}", queues.address)),
    ];
    let proxy = Proxy::start(cluster.nodes()[0].s3_address, Some(tls)).await?;
    let run = async |server, key: Vec<(String, OsString)>| {
        runner::run(tests(server).envs(key).env("no_proxy", "*")).await
    };
    let theirs = async {
        if !scale::is_full() {
            return anyhow::Ok(None);
        }
        let seaweedfs = ObjectStore::seaweedfs().await?;
        seaweedfs.create_target().await?;
        run(seaweedfs.address, ObjectStore::credentials()).await.map(Some)
    };
    let key = key.map(|(name, value)| (name.to_owned(), value.into())).into();
    let (unchanged, theirs) = tokio::try_join!(run(proxy.address, key), theirs)?;
    cluster.finish().await?;

    let ours = OurResults { unchanged, ..OurResults::default() };
    let all = BTreeSet::from_iter(ours.unchanged.names());
    let count = |results: &Results| all.iter().filter(|test| has_passed(results, test)).count();
    if let Some(theirs) = &theirs {
        println!(
            "{name}: SeaweedFS passes {} of {}, and we pass {}",
            count(theirs),
            all.len(),
            count(&ours.unchanged)
        );
        for test in all.iter().filter(|test| has_passed(theirs, test) && !has_passed(&ours.unchanged, test)) {
            println!("  only SeaweedFS passes {test}");
        }
    }
    Differences::parse(differences)?.check(&all, &ours)?;
    ensure!(
        theirs.is_none_or(|theirs| theirs.interruption.is_none() && count(&theirs) < count(&ours.unchanged))
    );
    Ok(())
}
