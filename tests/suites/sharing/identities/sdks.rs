//! Unchanged SDKs get and renew their credentials, with only the variables that a pod would have.

use anyhow::{Context, Result, ensure};
use elastickv_tests::node_js::NodeJs;
use elastickv_tests::process::Process;
use elastickv_tests::{python, test_slots};

use super::kubernetes::Kubernetes;
use super::{ACCOUNTS, AUDIENCE, ROLE, TrustingCluster};
use crate::artifacts::setup::address;
use crate::sharing::clients::{Launcher, wait_for_log};

/// A script prints this after all three protocols have refused the credentials that it had a while ago.
const EXPIRY: &str = "has outlived its credentials";

async fn wait_for_more_expiries(programs: &[Process], more: usize) -> Result<()> {
    let before = Vec::from_iter(programs.iter().map(|program| program.log().matches(EXPIRY).count()));
    for (program, before) in programs.iter().zip(before) {
        wait_for_log(program, "an expiry", |log| log.matches(EXPIRY).count() >= before + more).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Kubernetes, Python and Node.js"]
async fn boto3_javascript_redis_and_the_command_line_use_one_token() -> Result<()> {
    let python = python::environment()?;
    let node = NodeJs::install("node/identity")?;
    Kubernetes::install()?;
    let _slot = test_slots::acquire().await?;
    let trusting = TrustingCluster::start("identity-sdks", "10s").await?;
    let trial = &trusting.cluster.trial;
    let token = trusting.kubernetes.token("web", AUDIENCE)?;
    trusting.write("pod-token", &token)?;

    // Each SDK finds STS on another port, and uses the credentials on other nodes.
    let url = |node, port| format!("https://{}", address(node, port));
    let mut launcher = Launcher::without_user(&trusting.cluster, &node);
    launcher.set("AWS_ROLE_ARN", ROLE);
    launcher.set("AWS_WEB_IDENTITY_TOKEN_FILE", trial.operator.home().join("pod-token"));
    launcher.set("AWS_ENDPOINT_URL_DYNAMODB", url(0, trial.dynamodb_port));
    launcher.set("AWS_ENDPOINT_URL_SQS", url(1, trial.sqs_port));
    launcher.set("AWS_ENDPOINT_URL_S3", url(2, trial.s3_port));
    launcher.set("AWS_ENDPOINT_URL", url(0, trial.dynamodb_port));
    let boto3 = launcher.start("boto3", &python, "python/web_identity.py", &[])?;
    launcher.set("AWS_ENDPOINT_URL", url(1, trial.sqs_port));
    let programs = [boto3, launcher.start("javascript", &node.program, "node/identity/application.js", &[])?];
    wait_for_more_expiries(&programs, 2).await?;

    ensure!(trusting.accepts_token(&token).await?);
    let mut redis = trusting.redis(0, &token).await?.context("Redis refuses the token")?;
    ensure!(redis.run("ACL WHOAMI").await?.text()? == "shop");
    redis.run("SET colour blue").await?;
    let actor = format!("user:shop (k8s:{ACCOUNTS}:web)");
    let logs = trusting.cluster.logs();
    ensure!(logs.lines().any(|line| line.contains(&actor) && line.contains("CreateTable")), "no audit line");
    let logins = trusting.cluster.journal("--user shop --call Login")?;
    ensure!(logins.iter().any(|login| login["actor"] == actor), "{logins:#?}");
    ensure!(!logs.contains(token.rsplit('.').next().unwrap_or_default()), "a log contains the token");

    // As a kubelet does, the test replaces the file. The old token then stops working.
    trusting.map("batch")?;
    trusting.write("pod-token", &trusting.kubernetes.token("batch", AUDIENCE)?)?;
    wait_for_more_expiries(&programs, 2).await?;
    trusting.unmap("web")?;
    ensure!(!trusting.accepts_token(&token).await?);
    wait_for_more_expiries(&programs, 1).await?;
    for program in &programs {
        println!("{}", program.log());
    }
    Ok(())
}
