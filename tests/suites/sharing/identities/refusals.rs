//! Which tokens and temporary credentials a cluster refuses, and which it keeps accepting.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use elastickv_client::{ChangeBatch, Client, Config, Credentials, Error, KeyRange};
use elastickv_tests::redis::Connection;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::timeout;

use super::kubernetes::{Kubernetes, changed_message};
use super::{AUDIENCE, AwsSession, TrustingCluster};
use crate::artifacts::setup::YES;

/// Long enough to open some connections on a busy machine.
const SHORT_LIFE_SECONDS: i64 = 15;

/// What a client has opened with one token.
struct OpenClient {
    token: String,
    session: AwsSession,
    redis: Connection,
    subscriber: Connection,
    watch: BoxStream<'static, Result<ChangeBatch, Error>>,
}

impl OpenClient {
    async fn new(trusting: &TrustingCluster, token: &str) -> Result<Self> {
        let ca = trusting.cluster.trial.operator.home().join("trial/ca.crt");
        let config = Config::new([trusting.grpc_address(0).to_string()])?;
        let client = Client::unconnected(Config { credentials: Credentials::token(&ca, token)?, ..config });
        let mut watch = client.watch(KeyRange::prefix("watched")).await?;
        watch.next().await.context("no heartbeat")??;
        let mut subscriber = trusting.redis(1, token).await?.context("the token is refused")?;
        subscriber.run("SUBSCRIBE news").await?;
        let redis = trusting.redis(2, token).await?.context("the token is refused")?;
        Ok(Self {
            token: token.to_owned(),
            session: trusting.begin_session(0, token).await?,
            redis,
            subscriber,
            watch,
        })
    }

    async fn wait_for_end(&mut self, trusting: &TrustingCluster) -> Result<()> {
        let first_error = async {
            loop {
                if let Err(error) = self.watch.next().await.context("the watch has ended without an error")? {
                    return anyhow::Ok(error.to_string());
                }
            }
        };
        println!("the watch has ended: {}", timeout(TIMEOUT, first_error).await??);
        ensure!(!trusting.accepts_token(&self.token).await?);
        ensure!(self.redis.call(&["GET", "a"]).await?.is_error("NOAUTH"));
        ensure!(
            timeout(TIMEOUT, self.subscriber.receive()).await?.is_err(),
            "the subscriber is still connected"
        );
        Ok(())
    }

    async fn check_revoked(mut self, trusting: &TrustingCluster) -> Result<()> {
        ensure!(!trusting.accepts_session(&self.session).await?);
        self.wait_for_end(trusting).await
    }
}

/// The names of the wrong tokens that the cluster accepts.
async fn accepted_wrong_tokens(trusting: &TrustingCluster) -> Result<Vec<&'static str>> {
    let kubernetes = &trusting.kubernetes;
    let valid = kubernetes.token("web", AUDIENCE)?;
    ensure!(trusting.accepts_token(&kubernetes.sign_again(&valid, json!({}))?).await?);
    let (_, signature) = valid.rsplit_once('.').context("no signature")?;
    let symmetric = changed_message(&valid, 0, json!({"alg": "HS256"}))?;
    let public_key = hmac::Key::new(hmac::HMAC_SHA256, kubernetes.public_key().as_bytes());
    let tag = BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&public_key, symmetric.as_bytes()));
    let mut accepted = Vec::new();
    for (name, token) in [
        ("issuer", kubernetes.sign_again(&valid, json!({"iss": "https://127.0.0.1:1"}))?),
        ("subject", kubernetes.token("batch", AUDIENCE)?),
        ("audience", kubernetes.token("web", "other")?),
        ("no algorithm", changed_message(&valid, 0, json!({"alg": "none"}))? + "."),
        ("algorithm", format!("{symmetric}.{tag}")),
        (
            "signature",
            format!("{}.{signature}", changed_message(&valid, 1, json!({"exp": 9_999_999_999_u64}))?),
        ),
        ("expired", kubernetes.sign_again(&valid, json!({"exp": jiff::Timestamp::now().as_second() - 1}))?),
    ] {
        if trusting.accepts_token(&token).await? {
            accepted.push(name);
        }
    }
    Ok(accepted)
}

async fn session_survives_leak(trusting: &TrustingCluster) -> Result<bool> {
    let token = trusting.kubernetes.token("web", AUDIENCE)?;
    let before = trusting.begin_session(0, &token).await?;
    ensure!(trusting.accepts_session(&before).await?);
    let trial = &trusting.cluster.trial;
    trial.set_keks(&["n1", "n2", "n3"], &trial.new_kek("kek-2")?, "file:./kek")?;
    let leak = trusting.run(&format!("encryption replace-kek --leaked {YES}"))?["leak"].to_string();
    let survives = trusting.accepts_session(&before).await?;
    ensure!(leak.contains("OldSessionSecret") == survives, "{leak}");
    ensure!(trusting.accepts_session(&trusting.begin_session(1, &token).await?).await?);
    Ok(survives)
}

/// The first token of the command ends while it watches. Connections with that token end, but the command continues.
async fn check_expiry(trusting: &TrustingCluster) -> Result<()> {
    let kubernetes = &trusting.kubernetes;
    let valid = kubernetes.token("web", AUDIENCE)?;
    let end = jiff::Timestamp::now().as_second() + SHORT_LIFE_SECONDS;
    let short = kubernetes.sign_again(&valid, json!({"exp": end}))?;
    trusting.write("first", &short)?;
    let kubectl = kubernetes.kubectl_line();
    let login =
        format!("cat first 2>/dev/null && rm first || {kubectl} create token web --audience {AUDIENCE}");
    let operator = &trusting.cluster.trial.operator;
    let line = format!("context add pod --endpoint {} --tls-ca trial/ca.crt", trusting.grpc_address(0));
    ensure!(operator.run(&line, "", &["--token-command", &login])?.status.success());
    let mut command =
        tokio::process::Command::from(operator.command("--context pod kv watch watched -o short", &[]));
    let mut watcher = command.stderr(Stdio::inherit()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(watcher.stdout.take().context("no pipe")?).lines();

    let mut client = OpenClient::new(trusting, &short).await?;
    let mut renewing = trusting.redis(0, &short).await?.context("the token is refused")?;
    renewing.call(&["AUTH", &valid]).await?.success()?;
    client.wait_for_end(trusting).await?;
    renewing.run("GET a").await?;
    let now = jiff::Timestamp::now().as_second();
    ensure!(now >= end, "the token has ended too early");
    println!("all connections had ended {} s after the token", now - end);
    ensure!(trusting.accepts_session(&client.session).await?, "temporary credentials outlive their token");

    trusting.run("kv put watched later")?;
    let line = timeout(TIMEOUT, lines.next_line()).await??.context("the command has ended")?;
    ensure!(line.contains("watched"), "{line}");
    Ok(())
}

async fn check_removals(trusting: &TrustingCluster) -> Result<()> {
    let token = trusting.kubernetes.token("web", AUDIENCE)?;
    let client = OpenClient::new(trusting, &token).await?;
    trusting.run("user remove shop")?;
    // A new user with the old name inherits nothing.
    trusting.run("user add shop all=*")?;
    client.check_revoked(trusting).await?;

    trusting.map("web")?;
    let client = OpenClient::new(trusting, &token).await?;
    trusting.unmap("web")?;
    client.check_revoked(trusting).await?;

    trusting.map("web")?;
    let client = OpenClient::new(trusting, &token).await?;
    trusting.run("user issuer remove k8s")?;
    client.check_revoked(trusting).await?;
    trusting.trust("1h")?;
    trusting.map("web").map(drop)
}

/// The first request with a new key succeeds, whichever protocol it uses.
async fn check_key_rotations(trusting: &mut TrustingCluster) -> Result<()> {
    let first = trusting.kubernetes.token("web", AUDIENCE)?;
    let session = trusting.begin_session(0, &first).await?;
    let algorithms = [&rcgen::PKCS_RSA_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_RSA_SHA256];
    for (node, algorithm) in algorithms.into_iter().enumerate() {
        trusting.kubernetes.rotate_key(algorithm).await?;
        let token = trusting.kubernetes.token("web", AUDIENCE)?;
        match node {
            0 => ensure!(trusting.redis(node, &token).await?.is_some()),
            1 => drop(trusting.begin_session(node, &token).await?),
            _ => {
                let document = trusting.run_with_token(node, &token, "kv put greeting hello")?;
                ensure!(document["ok"] == true, "{document}");
            }
        }
    }
    ensure!(!trusting.accepts_token(&first).await?, "a withdrawn key is accepted");
    ensure!(trusting.accepts_session(&session).await?);
    Ok(())
}

async fn check_outage(trusting: &TrustingCluster) -> Result<()> {
    let token = trusting.kubernetes.token("web", AUDIENCE)?;
    let session = trusting.begin_session(0, &token).await?;
    trusting.kubernetes.server.kill()?;
    trusting.cluster.restart().await?;
    let reports_outage = async || {
        let report = trusting.cluster.trial.operator.run_json("doctor")?.to_string();
        ensure!(report.contains("the stored keys of the issuer k8s stay in use"), "{report}");
        Ok(())
    };
    wait::until("doctor to report the outage", TIMEOUT * 2, reports_outage).await?;
    ensure!(trusting.accepts_token(&token).await? && trusting.accepts_session(&session).await?);
    ensure!(trusting.trust("1h")?["unchanged"] == true);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Kubernetes"]
async fn wrong_expired_and_revoked_credentials_are_refused() -> Result<()> {
    Kubernetes::install()?;
    let _slot = test_slots::acquire().await?;
    let trusting = TrustingCluster::start("identity-refusals", "1h").await?;
    let accepted = accepted_wrong_tokens(&trusting).await?;
    ensure!(accepted.is_empty(), "{accepted:?}");
    check_expiry(&trusting).await?;
    check_removals(&trusting).await?;
    ensure!(!session_survives_leak(&trusting).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Kubernetes"]
async fn control_without_the_rules_wrong_tokens_and_leaked_credentials_work() -> Result<()> {
    Kubernetes::install()?;
    let _slot = test_slots::acquire().await?;
    let trusting = TrustingCluster::start("identity-control", "1h").await?;
    trusting.cluster.restart_with("--testing-without=issuer-tokens,leak-ends-sessions").await?;
    let accepted = accepted_wrong_tokens(&trusting).await?;
    ensure!(accepted == ["audience", "algorithm", "signature", "expired"], "{accepted:?}");
    ensure!(session_survives_leak(&trusting).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Kubernetes"]
async fn new_keys_and_an_outage_of_the_issuer_need_no_operator() -> Result<()> {
    Kubernetes::install()?;
    let _slot = test_slots::acquire().await?;
    let mut trusting = TrustingCluster::start("identity-keys", "1h").await?;
    check_key_rotations(&mut trusting).await?;
    check_outage(&trusting).await
}
