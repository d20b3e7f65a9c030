//! Unchanged clients keep working while the leader of an encrypted cluster is killed, over HTTP and over HTTPS.
//!
//! Each application repeats a round of work, and checks the result. It has its own load balancer in front of the
//! leader. The leader dies when all of them wait for a response. OpenTofu uses a follower, because even AWS cannot tell
//! it whether a lock is its own after a lost response.

use std::ffi::OsString;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::request_id;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::operator::{admin_with, endpoint_flag};
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::s3::Proxy;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, PermanentError, TIMEOUT};
use elastickv_tests::{conda, python, test_slots, workspace};
use futures_util::future::try_join_all;

use super::events::expect_events;
use super::{add_user, config, divide_buckets, random_bytes};
use crate::dynamodb::clients::FailoverTest;
use crate::dynamodb::clients::terraform::OpenTofu;

const APPLICATIONS: [&str; 5] = ["aws", "rclone", "restic", "parquet", "tofu"];
const PROGRAMS: [&str; 3] = ["rclone=1.73.3", "restic=0.18.1", "opentofu=1.11.5"];

struct Application {
    name: String,
    proxy: Proxy,
    /// `None` for the backups of another cluster.
    process: Option<Process>,
    backup_rounds: AtomicUsize,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Python, rclone, restic and OpenTofu"]
async fn applications_continue_when_the_leader_is_killed() -> Result<()> {
    let python = python::s3_environment()?;
    let mut path = PROGRAMS.into_iter().map(conda::install).collect::<Result<Vec<_>>>()?;
    path.extend([python.with_file_name(""), "/usr/bin".into(), "/bin".into()]);
    let _slot = test_slots::acquire_all().await?;
    let config = config("s3-clients").election_timeout(Duration::from_secs(3));
    let cluster = config.with_tls().encrypted().start().await?;
    cluster.encrypt().await?;
    let key = add_user(&Operator::of(&cluster)?, "apps", "all=bucket:apps")?;
    let tls = cluster.authority()?.http_client_config(None)?;
    let mut client =
        cluster.node(cluster.leader(TIMEOUT).await?).s3().with_tls(tls.clone()).with_credentials(key.clone());
    client.run("PUT /apps", "").await?;
    divide_buckets(&cluster).await?;
    let [victim, follower, _] = cluster.leader_and_followers().await?;
    let environment = [
        ("AWS_ACCESS_KEY_ID", key.access_key_id.into()),
        ("AWS_SECRET_ACCESS_KEY", key.secret_access_key.into()),
        ("SSL_CERT_FILE", cluster.authority()?.certificate().into()),
        ("PATH", std::env::join_paths(path)?),
        ("no_proxy", "127.0.0.1".into()),
        ("NO_PROXY", "127.0.0.1".into()),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value));

    for scheme in ["http", "https"] {
        let mut applications = Vec::new();
        for program in APPLICATIONS.into_iter().chain(["backups"]) {
            let node = if program == "tofu" { follower } else { victim };
            let proxy = Proxy::start(node.s3_address, (scheme == "http").then(|| tls.clone())).await?;
            let name = format!("{program}-{scheme}");
            let directory = cluster.scratch().join(&name);
            let script = workspace::root().join("tests/python/s3_applications.py");
            let process = Process::new(ProcessConfig {
                name: name.clone(),
                binary: python.clone(),
                arguments: vec![
                    script.into(),
                    program.into(),
                    format!("{scheme}://{}", proxy.address).into(),
                    directory.into(),
                ],
                environment: environment.to_vec(),
                log: cluster.scratch().join(format!("{name}.log")),
            });
            let process = (program != "backups").then(|| process.start().map(|()| process)).transpose()?;
            applications.push(Application { name, proxy, process, backup_rounds: AtomicUsize::new(0) });
        }
        let is_done = AtomicBool::new(false);
        let kill = async {
            let interrupted = Vec::from_iter(applications.iter().filter(|it| !it.name.starts_with("tofu")));
            try_join_all(applications.iter().map(|it| it.wait_for_rounds(1))).await?;
            cluster.transfer_leadership(victim.index, TIMEOUT).await?;
            interrupted.iter().for_each(|it| it.proxy.drop_responses());
            wait::until_true("a lost response for each client", TIMEOUT, || async {
                interrupted.iter().all(|it| it.proxy.has_dropped_a_response())
            })
            .await?;
            let before = Vec::from_iter(applications.iter().map(Application::rounds));
            ensure!(cluster.kill(&[victim.index])? == 1, "the leader was not running");
            interrupted.iter().for_each(|it| it.proxy.fail_over(follower.s3_address));
            try_join_all(applications.iter().zip(before).map(|(it, before)| it.wait_for_rounds(before + 1)))
                .await?;
            is_done.store(true, Ordering::SeqCst);
            Ok(())
        };
        let backups = applications.last().context("no application")?;
        tokio::try_join!(kill, backups.back_up_and_restore(scheme, &environment, &is_done))?;
        applications.iter().for_each(|it| println!("{}: {} rounds", it.name, it.rounds()));
        drop(applications);
        cluster.start(victim.index)?;
        cluster.settle(TIMEOUT).await?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: downloads 300 MB"]
async fn opentofu_configures_notifications_and_object_lock() -> Result<()> {
    let cluster = config("s3-terraform").with_sqs().encrypted().start().await?;
    cluster.encrypt().await?;
    let test = FailoverTest::on(cluster, |node| node.s3_address).await?;
    let node = test.cluster.node(test.follower);
    let mut tofu = OpenTofu::install(&test, "tests/suites/s3/main.tf")?;
    tofu.service_endpoints = vec![("S3", node.s3_address), ("SQS", node.sqs_address)];
    let has_effects = async {
        ensure!(
            node.s3().run("HEAD /records/in/first", "").await?.header("x-amz-object-lock-mode")
                == "GOVERNANCE"
        );
        let operator = Operator::of(&test.cluster)?;
        expect_events(&operator, &mut node.sqs(), "uploads", &["ObjectCreated:Put in/first"]).await.map(drop)
    };
    tofu.manage(has_effects).await?;
    ensure!(node.s3().run("GET /", "").await?.all("Name").is_empty());
    test.cluster.finish().await
}

impl Application {
    fn rounds(&self) -> usize {
        let logged =
            self.process.as_ref().map(|process| process.log().matches("has finished a round").count());
        logged.unwrap_or_else(|| self.backup_rounds.load(Ordering::SeqCst))
    }

    async fn wait_for_rounds(&self, rounds: usize) -> Result<()> {
        let waiting = wait::until("another round", TIMEOUT * 3, || async {
            if self.process.as_ref().is_some_and(|process| process.ended().is_some()) {
                return Err(PermanentError(format!("{} has failed", self.name)).into());
            }
            ensure!(self.rounds() >= rounds, "{} has finished {} rounds", self.name, self.rounds());
            Ok(())
        });
        waiting.await.with_context(|| self.process.as_ref().map_or_default(Process::log_tail))
    }

    async fn back_up_and_restore(
        &self,
        scheme: &str,
        environment: &[(String, OsString)],
        is_done: &AtomicBool,
    ) -> Result<()> {
        let config = ClusterConfig::on_tmpfs("s3-backups").nodes(1).environment(environment.to_vec());
        let other: Cluster = config.encrypted().start().await?;
        other.encrypt().await?;
        let (client, key) = (other.nodes()[0].client(), Bytes::from("key"));
        let target = format!("s3://apps/{}?endpoint={scheme}://{}", self.name, self.proxy.address);
        let admin = async |line: String| {
            admin_with(&format!("{} {line}", endpoint_flag(&other)), environment).await?.expect_status(0)
        };
        while !is_done.load(Ordering::SeqCst) {
            let value = Bytes::from(random_bytes(1 << 20));
            client.put(key.clone(), value.clone(), request_id()).await?;
            admin(format!("backup create {target}")).await?;
            client.delete(key.clone(), request_id()).await?;
            admin(format!("backup restore {target} --prefix k --at newest --yes --expect-cluster test"))
                .await?;
            ensure!(
                client.get(key.clone(), Linearizable).await? == Some(value),
                "the restored value differs"
            );
            self.backup_rounds.fetch_add(1, Ordering::SeqCst);
        }
        other.finish().await
    }
}
