//! Unchanged clients of four protocols work as users of a shared cluster. They trust the CA of the client ports, and do
//! not know the CA of the nodes.
//!
//! The failover tests of each protocol run the same scripts, and describe their output.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use elastickv_tests::node_js::NodeJs;
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::wait::{self, PermanentError, TIMEOUT};
use elastickv_tests::{conda, debian, ports, python, test_slots, workspace};

use super::{HOSTS, SharedCluster, Tenant};

const JOBS: usize = 20;
const S3_PROGRAMS: [&str; 3] = ["rclone=1.73.3", "restic=0.18.1", "opentofu=1.11.5"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Python and Node.js"]
async fn redis_frameworks_run_their_jobs() -> Result<()> {
    let python = python::redis_environment()?;
    let node = NodeJs::install("node")?;
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("shared-redis").await?;
    let user = cluster.add_user("apps", "write=redis:* write=channel:* write=scripts")?;
    let mut launcher = Launcher::new(&user, &node);
    let port = cluster.trial.redis_port.to_string();

    for (name, host) in ["django", "dramatiq", "huey", "celery", "rq"].into_iter().zip(HOSTS.iter().cycle()) {
        let url = format!("rediss://apps:{}@{host}:{port}/0?ssl_cert_reqs=required", user.token);
        let arguments = [name, &url, "/dev/stdout"];
        let framework = launcher.start(name, &python, "python/redis_frameworks.py", &arguments)?;
        wait_for_jobs(&framework, "done ").await?;
    }
    launcher.set("REDIS_HOST", HOSTS[0]);
    launcher.set("REDIS_PASSWORD", &user.token);
    let arguments = ["trial", &port, "/dev/stdout"];
    let bullmq = launcher.start("bullmq", &node.program, "node/bullmq_jobs.js", &arguments)?;
    wait_for_jobs(&bullmq, "done ").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs HAProxy and Node.js"]
async fn socket_io_and_bullmq_find_their_peers_behind_haproxy() -> Result<()> {
    debian::require("haproxy", "haproxy")?;
    let node = NodeJs::install("node")?;
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("shared-balanced").await?;
    let user = cluster.add_user("apps", "write=redis:* write=channel:* write=scripts")?;
    let mut stranger = cluster.add_user("stranger", "read=redis:*")?.redis(1).await?;
    stranger.run("CLIENT SETNAME hidden").await?;
    let mut own = user.redis(2).await?;
    own.run("CLIENT SETNAME visible").await?;
    let listed = user.redis(0).await?.run("CLIENT LIST").await?.text()?;
    ensure!(listed.contains("name=visible") && !listed.contains("hidden"), "{listed}");

    let address = format!("{}:{}", HOSTS[0], ports::free()?.port());
    let servers = HOSTS.map(|host| format!("server {host} {host}:{}\n", cluster.trial.redis_port)).concat();
    let config = cluster.trial.operator.home().join("haproxy.cfg");
    fs::write(&config, format!("listen redis\nmode tcp\nbalance roundrobin\nbind {address}\n{servers}"))?;
    let mut haproxy = tokio::process::Command::new("haproxy");
    let _haproxy = haproxy.args(["-n", "100", "-f"]).arg(config).kill_on_drop(true).spawn()?;
    wait::until("HAProxy", TIMEOUT, || async { Ok(tokio::net::TcpStream::connect(&address).await?) }).await?;

    let url = format!("rediss://apps:{}@{address}", user.token);
    let program =
        Launcher::new(&user, &node).start("balanced", &node.program, "node/balanced.js", &[&url])?;
    wait::until_true("the program to end", TIMEOUT, || async { program.ended().is_some() }).await?;
    ensure!(program.log().contains("found 2 sockets and 2 workers"), "{}", program.log_tail());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Python and Node.js"]
async fn dynamodb_applications_use_their_tables() -> Result<()> {
    let python = python::environment()?;
    let node = NodeJs::install("node/dynamodb")?;
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("shared-dynamodb").await?;
    let launcher = Launcher::new(&cluster.add_user("apps", "all=table:*")?, &node);

    for host in HOSTS {
        let route = format!("{host}=https://{host}:{}", cluster.trial.dynamodb_port);
        let program = launcher.start("python", &python, "python/dynamodb_applications.py", &[&route])?;
        for name in ["resource", "client", "pynamodb", "provider"] {
            wait_for_round(&program, &format!("{name}-{host}")).await?;
        }
        let program = launcher.start("node", &node.program, "node/dynamodb/application.js", &[&route])?;
        wait_for_round(&program, &format!("javascript-{host}")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Python and Node.js"]
async fn the_default_celery_worker_and_other_sqs_clients_run_their_jobs() -> Result<()> {
    let python = python::redis_environment()?;
    let old_python = python::query_environment()?;
    let node = NodeJs::install("node/sqs")?;
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("shared-sqs").await?;
    let mut launcher = Launcher::new(&cluster.add_user("apps", "all=queue:*")?, &node);
    // Celery's event loop trusts only the file that certifi names. This module makes our CA a public one.
    let certifi = "import os\nwhere = lambda: os.environ['SSL_CERT_FILE']\n";
    fs::write(launcher.directory.join("certifi.py"), certifi)?;
    launcher.set("PYTHONPATH", launcher.directory);

    let applications = [
        ("celery-default", &python, "python/sqs_applications.py"),
        ("json", &python, "python/sqs_applications.py"),
        ("query", &old_python, "python/sqs_applications.py"),
        ("sqs-consumer", &node.program, "node/sqs/application.js"),
    ];
    for ((name, interpreter, script), host) in applications.into_iter().zip(HOSTS.iter().cycle()) {
        let url = format!("https://{host}:{}", cluster.trial.sqs_port);
        let stop_file = format!("{}/{name}.stop", launcher.directory.display());
        let application = launcher.start(name, interpreter, script, &[name, &url, &stop_file])?;
        wait_for_jobs(&application, " finished ").await?;
        fs::write(stop_file, "")?;
        let is_complete = |log: &str| {
            log.contains("has stopped sending") && jobs(log, " sent ").is_subset(&jobs(log, " finished "))
        };
        wait_for_log(&application, "all jobs", is_complete).await?;
        println!("{name}: all {} jobs are finished", jobs(&application.log(), " sent ").len());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Chromium, Python, Node.js, rclone, restic and OpenTofu"]
async fn chromium_and_other_s3_clients_upload_their_files() -> Result<()> {
    debian::require("chromium", "chromium")?;
    debian::require("certutil", "libnss3-tools")?;
    let python = python::s3_environment()?;
    let node = NodeJs::install("node/console")?;
    let mut path = S3_PROGRAMS.into_iter().map(conda::install).collect::<Result<Vec<_>>>()?;
    path.extend([&python, &node.program].map(|program| program.with_file_name("")));
    path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("shared-s3").await?;
    let user = cluster.add_user("apps", "all=bucket:apps")?;
    user.s3(0).run("PUT /apps", "").await?;
    let mut launcher = Launcher::new(&user, &node);
    launcher.set("PATH", std::env::join_paths(path)?);

    let applications = ["chromium", "aws", "rclone", "restic", "parquet", "tofu"];
    for (name, host) in applications.into_iter().zip(HOSTS.iter().cycle()) {
        let url = format!("https://{host}:{}", cluster.trial.s3_port);
        let home = format!("{}/{name}", launcher.directory.display());
        let application = launcher.start(name, &python, "python/s3_applications.py", &[name, &url, &home])?;
        wait_for_round(&application, name).await?;
    }
    Ok(())
}

/// Starts scripts with the access key of a user, and with the CA of the client ports.
pub(super) struct Launcher<'a> {
    directory: &'a Path,
    environment: Vec<(String, OsString)>,
}

impl<'a> Launcher<'a> {
    fn new(user: &Tenant<'a>, node: &NodeJs) -> Self {
        let mut launcher = Self::without_user(user.cluster, node);
        launcher.set("AWS_ACCESS_KEY_ID", &user.access_key.access_key_id);
        launcher.set("AWS_SECRET_ACCESS_KEY", &user.access_key.secret_access_key);
        launcher
    }

    pub(super) fn without_user(cluster: &'a SharedCluster, node: &NodeJs) -> Self {
        let mut launcher = Self { directory: cluster.trial.operator.home(), environment: node.environment() };
        launcher.set("AWS_REGION", "us-east-1");
        for variable in ["SSL_CERT_FILE", "AWS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"] {
            launcher.set(variable, cluster.public_ca.certificate());
        }
        for variable in ["no_proxy", "NO_PROXY"] {
            launcher.set(variable, HOSTS.join(","));
        }
        launcher
    }

    pub(super) fn set(&mut self, variable: &str, value: impl Into<OsString>) {
        self.environment.push((variable.to_owned(), value.into()));
    }

    pub(super) fn start(
        &self,
        name: &str,
        interpreter: &Path,
        script: &str,
        arguments: &[&str],
    ) -> Result<Process> {
        let script = workspace::root().join("tests").join(script).into_os_string();
        let process = Process::new(ProcessConfig {
            name: name.to_owned(),
            binary: interpreter.to_owned(),
            arguments: std::iter::once(script).chain(arguments.iter().map(OsString::from)).collect(),
            environment: self.environment.clone(),
            log: self.directory.join(format!("{name}.log")),
        });
        process.start()?;
        Ok(process)
    }
}

/// The numbers that follow `event` in the log.
fn jobs(log: &str, event: &str) -> BTreeSet<usize> {
    log.lines().filter_map(|line| line.split_once(event)?.1.parse().ok()).collect()
}

async fn wait_for_jobs(process: &Process, event: &str) -> Result<()> {
    let first: BTreeSet<usize> = (0..JOBS).collect();
    wait_for_log(process, "the first jobs", |log| first.is_subset(&jobs(log, event))).await
}

async fn wait_for_round(process: &Process, application: &str) -> Result<()> {
    let line = format!("{application} has finished a round");
    wait_for_log(process, application, |log| log.contains(&line)).await
}

pub(super) async fn wait_for_log(
    process: &Process,
    what: &str,
    condition: impl Fn(&str) -> bool,
) -> Result<()> {
    let waiting = wait::until(what, TIMEOUT * 3, || async {
        if process.ended().is_some() {
            return Err(PermanentError("the program has ended".to_owned()).into());
        }
        ensure!(condition(&process.log()), "the program is still working");
        Ok(())
    });
    waiting.await.with_context(|| process.log_tail())
}
