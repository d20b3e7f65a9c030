//! The transcripts of `user issuer`, mappings to roles, and tokens and access keys with an end.

use std::fs;

use anyhow::{Context, Result, ensure};
use elastickv_tests::s3::sha256;
use elastickv_tests::test_slots;
use elastickv_tests::transcripts;
use elastickv_tests::wait::{self, TIMEOUT};

use super::kubernetes::Kubernetes;
use super::{ACCOUNTS, AUDIENCE, TrustingCluster};
use crate::sharing::SharedCluster;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Kubernetes"]
async fn an_operator_manages_issuers_and_the_ends_of_secrets() -> Result<()> {
    Kubernetes::install()?;
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("identity-commands").await?;
    let kubernetes = Kubernetes::start(cluster.trial.operator.home()).await?;
    let mut trusting = TrustingCluster { cluster, kubernetes };
    record_issuer_commands(&mut trusting).await?;
    let operator = &trusting.cluster.trial.operator;
    transcripts::compare_commands(&Vec::from_iter(
        operator.recorded().iter().filter(|run| run.line.contains("user issuer")).cloned(),
    ))?;
    check_warnings(&mut trusting).await?;
    check_ended_secrets(&trusting).await?;
    trusting.cluster.trial.operator.compare_with_golden()
}

async fn record_issuer_commands(trusting: &mut TrustingCluster) -> Result<()> {
    trusting.run("user add shop all=*")?;
    let url = trusting.kubernetes.url.clone();
    let operator = &mut trusting.cluster.trial.operator;
    operator.add_placeholder(&url, "https://k8s.example.com");
    // These errors name the leader. The comparison treats all addresses of this form as equal.
    for number in 1..=3 {
        operator.add_placeholder(format!("127.0.0.1{number}"), &format!("10.0.0.1{number}"));
    }
    fs::copy(&trusting.kubernetes.ca, operator.home().join("k8s.crt"))?;
    let set = format!("user issuer set k8s {url} --ca-file k8s.crt");
    operator.expect_error("EK-1115", &set, 3)?;
    trusting.kubernetes.publish_keys().await?;
    ensure!(operator.run_json(&format!("user issuer set k8s {url}"))?["error"]["code"] == "EK-1115");
    operator.record(&set, 0)?;
    operator
        .record(&format!("user issuer map k8s sub={ACCOUNTS}:web --audience {AUDIENCE} --user shop"), 0)?;
    let dba = format!("k8s /kubernetes.io/serviceaccount/name=dba --audience {AUDIENCE}");
    operator.record(&format!("user issuer map {dba} --role operate,admin"), 0)?;
    operator.record("user issuer list", 0)?;
    operator.expect_error("EK-1113", "user issuer remove k9s", 2)?;
    operator.advice("EK-1113").shows("k8s");
    operator.expect_error(
        "EK-1114",
        "user issuer map k8s email=*@example.com --audience kv --user shop",
        2,
    )?;
    operator.expect_error("EK-1116", "user list --token-command false", 2)?;

    let token = trusting.kubernetes.token("dba", AUDIENCE)?;
    ensure!(trusting.run_with_token(0, &token, "user grant shop monitor")?["ok"] == true);
    ensure!(trusting.run_with_token(0, &token, "kv get a")?["error"]["name"] == "NotPermitted");
    trusting.assume_role(0, &token).await?.expect_error("AccessDenied")?;
    let actor = format!("role:operate,admin (k8s:{ACCOUNTS}:dba)");
    let is_logged =
        async || trusting.cluster.logs().lines().any(|line| line.contains(&actor) && line.contains("grant"));
    wait::until_true("the audit line", TIMEOUT, is_logged).await?;

    let session = trusting.begin_session(0, &trusting.kubernetes.token("web", AUDIENCE)?).await?;
    trusting.cluster.trial.operator.record("user issuer rotate k8s", 0)?;
    ensure!(!trusting.accepts_session(&session).await?);
    let operator = &mut trusting.cluster.trial.operator;
    operator.record_text(&format!("user issuer unmap {dba}"), 0)?;
    operator.record_json(&format!("user issuer unmap k8s sub={ACCOUNTS}:web --audience {AUDIENCE}"), 0)?;
    operator.record_text("user issuer remove k8s", 0)?;
    operator.run_successfully(&set)?;
    operator.record_json("user issuer remove k8s", 0).map(drop)
}

async fn check_warnings(trusting: &mut TrustingCluster) -> Result<()> {
    let monitor =
        trusting.cluster.trial.account(&trusting.cluster.trial.add_user("prometheus", "monitor")?)?;
    trusting.run("user add ci monitor --valid-for 3d")?;
    let rotated = trusting.run("user rotate ci")?;
    let end: jiff::Timestamp = rotated["user"]["secrets_expire_at"].as_str().context("no end")?.parse()?;
    let metric = format!("elastickv_credential_expires_unix_seconds {}\n", end.as_second());
    ensure!(monitor.http(2, "/metrics").await?.body.contains(&metric));
    let own =
        trusting.run_with_token(0, rotated["token"].as_str().context("no token")?, "doctor")?.to_string();
    ensure!(own.contains("your token (ci) expires in 2d"), "{own}");
    let other = trusting.run_with_token(0, &monitor.token, "doctor")?.to_string();
    ensure!(!other.contains("EK-1117"), "{other}");

    let trial = &mut trusting.cluster.trial;
    // The other finding is the paused placement.
    trial
        .wait_for("doctor", |report| report["data"]["findings"].as_array().is_some_and(|all| all.len() == 2))
        .await?;
    trial.operator.expect_error("EK-1117", "doctor", 0)?;
    trial.operator.advice("EK-1117").printed_by("doctor").resolves();
    Ok(())
}

async fn check_ended_secrets(trusting: &TrustingCluster) -> Result<()> {
    let trial = &trusting.cluster.trial;
    let end = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(20);
    let token = "a-token-of-the-access-file";
    for number in 1..=3 {
        let path = trial.node_dir(number).join("access.yaml");
        let entry =
            format!("{{ name: old, sha256: {}, roles: [read], expires: {end} }}", sha256(token.as_bytes()));
        fs::write(&path, format!("{}\ntokens: [{entry}]\n", fs::read_to_string(&path)?))?;
    }
    let user = trusting.cluster.add_user("guest", "all=* --valid-for 20s")?;
    let mut redis = user.redis(0).await?;
    user.s3(1).run("GET /", "").await?;
    wait::until("the new access file", TIMEOUT, async || trusting.redis(0, token).await?.context("refused"))
        .await?;
    // The old secrets must not gain time.
    trusting.run("user rotate guest --keep-old 1h --valid-for forever")?;

    let has_ended = async || user.s3(1).call("GET /", &[], "").await?.expect_error("InvalidAccessKeyId");
    wait::until("the end of the access key", TIMEOUT, has_ended).await?;
    ensure!(redis.call(&["GET", "a"]).await?.is_error("NOAUTH"));
    for token in [&user.token, token] {
        let document = trusting.run_with_token(0, token, "kv get a")?;
        ensure!(document["error"].to_string().contains("the token has expired"), "{document}");
    }
    let report = trial.operator.run_json("doctor")?.to_string();
    ensure!(report.contains("of old in the access file has expired"), "{report}");
    Ok(())
}
