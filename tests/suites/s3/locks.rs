//! Attacks on locked versions, by a user with all grants and an operator with all roles.

use std::time::Duration;

use anyhow::{Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::client::request_id;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::s3::events::configuration;
use elastickv_tests::s3::{Headers, S3Client};
use elastickv_tests::test_slots;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use jiff::Timestamp;
use serde_json::json;

use super::events::expect_events;
use super::signatures::client;
use super::{
    ENABLE_VERSIONING, LOCK_FOR_A_DAY, WITH_LOCK, config, divide_buckets, random_bytes, upload_parts,
};

const YES: &str = "--yes --expect-cluster test";
const BYPASS: Headers<'_> = &[("x-amz-bypass-governance-retention", "true")];
const HOLD: Headers<'_> = &[("x-amz-object-lock-legal-hold", "ON")];
const FAR: &str = "2200-01-01T00:00:00Z";

struct LockedVersion {
    id: String,
    path: String,
    content: Vec<u8>,
}

impl LockedVersion {
    async fn put(client: &mut S3Client, key: &str, lock: Headers<'_>) -> Result<Self> {
        let content = random_bytes(100_000);
        let stored = client.call(&format!("PUT /vault/{key}"), lock, &content).await?.success()?;
        let id = stored.header("x-amz-version-id").to_owned();
        Ok(Self { path: format!("/vault/{key}?versionId={id}"), id, content })
    }

    async fn exists(&self, client: &mut S3Client) -> Result<bool> {
        let response = client.call(&format!("GET {}", self.path), &[], "").await?;
        Ok(response.status != 404 && response.success()?.body == self.content)
    }

    /// Returns the status.
    async fn delete(&self, client: &mut S3Client, headers: Headers<'_>) -> Result<u16> {
        Ok(client.call(&format!("DELETE {}", self.path), headers, "").await?.status)
    }
}

fn retention<'a>(mode: &'a str, date: &'a str) -> [(&'a str, &'a str); 2] {
    [("x-amz-object-lock-mode", mode), ("x-amz-object-lock-retain-until-date", date)]
}

fn retention_document(mode: &str, date: &str) -> String {
    format!("<Retention><Mode>{mode}</Mode><RetainUntilDate>{date}</RetainUntilDate></Retention>")
}

async fn start(config: ClusterConfig) -> Result<(Cluster, Operator, S3Client)> {
    let cluster = config.setting("gc-retention", "2s").with_tls().encrypted().start().await?;
    cluster.encrypt().await?;
    let operator = Operator::of(&cluster)?;
    let mut root = client(&cluster, &operator, "root", "admin operate all=* bypass=bucket:*")?;
    root.call("PUT /vault", &[WITH_LOCK], "").await?.success()?;
    divide_buckets(&cluster).await?;
    Ok((cluster, operator, root))
}

/// Returns the attacks that have destroyed their version.
async fn attack_with_requests(root: &mut S3Client) -> Result<Vec<String>> {
    let (upload, parts) = upload_parts(root, "/vault/a", &[b"part"]).await?;
    let mut breaches = Vec::new();
    for (line, body, status) in [
        ("DELETE /vault/a?versionId=ID", "", 403),
        (
            "POST /vault?delete",
            "<Delete><Object><Key>a</Key><VersionId>ID</VersionId></Object></Delete>",
            200,
        ),
        ("DELETE /vault/a", "", 204),
        ("PUT /vault/a", "other", 200),
        ("PUT /vault/a?versionId=ID", "other", 400),
        (&format!("POST /vault/a?uploadId={upload}&versionId=ID"), &parts, 200),
        ("PUT /vault/a?retention", "<Retention/>", 403),
        ("PUT /vault/a?retention", &retention_document("GOVERNANCE", FAR), 403),
        ("PUT /vault/a?retention", &retention_document("COMPLIANCE", "2199-01-01T00:00:00Z"), 403),
        ("PUT /vault?versioning", &ENABLE_VERSIONING.replace(">Enabled", ">Suspended"), 409),
        ("PUT /vault?object-lock", &LOCK_FOR_A_DAY.replace(">Enabled", ">Disabled"), 400),
        ("DELETE /vault?object-lock", "", 501),
        ("DELETE /vault", "", 409),
        ("PUT /vault", "", 200),
    ] {
        let version = LockedVersion::put(root, "a", &retention("COMPLIANCE", FAR)).await?;
        let response =
            root.call(&line.replace("ID", &version.id), BYPASS, body.replace("ID", &version.id)).await?;
        if version.exists(root).await? {
            ensure!(response.status == status, "{line}: {response:?}");
        } else {
            breaches.push(line.to_owned());
        }
    }
    Ok(breaches)
}

async fn attack_with_restores(operator: &Operator, root: &mut S3Client) -> Result<Vec<String>> {
    operator.run_successfully("backup create before")?;
    let mut breaches = Vec::new();
    for (flags, explanation) in [
        ("--bucket vault --at newest", "must not replace a bucket with object lock"),
        ("--bucket vault --as vault --at newest", "another name"),
        ("--at newest", "bucket vault is not restored"),
    ] {
        let version = LockedVersion::put(root, "b", &retention("COMPLIANCE", FAR)).await?;
        let report = operator.run_json(&format!("backup restore before {flags} {YES}"))?;
        if version.exists(root).await? {
            ensure!(report.to_string().contains(explanation), "{report}");
        } else {
            breaches.push(flags.to_owned());
        }
    }
    Ok(breaches)
}

/// No command sends this request to a cluster with data.
async fn attack_with_a_drill(cluster: &Cluster, operator: &Operator) -> Result<()> {
    let url = format!("file://{}/before", operator.home().display());
    let request = v1::RestoreRequest {
        job_id: request_id(),
        target: Some(v1::BackupTarget { place: Some(v1::backup_target::Place::Url(url)) }),
        scope: Some(v1::restore_request::Scope::Verbatim(Default::default())),
        ..Default::default()
    };
    let follow = v1::FollowJobRequest { job_id: request.job_id.clone(), replies: Vec::new() };
    let leader = cluster.node(cluster.leader(TIMEOUT).await?).client();
    leader.backup().restore(request).await?;
    wait::until("the refusal", TIMEOUT, || async {
        let answer = format!("{:?}", leader.backup().follow_job(follow.clone()).await.err());
        ensure!(answer.contains("object lock"), "{answer}");
        Ok(())
    })
    .await
}

async fn attack_with_another_cluster(cluster: &Cluster, operator: &Operator) -> Result<()> {
    let other = config("s3-lock-other").nodes(1).encrypted().with_kek_of(cluster).start().await?;
    other.encrypt().await?;
    other.nodes()[0].s3().run("PUT /vault", "").await?;
    let target = operator.home().join("unrelated").display().to_string();
    Operator::of(&other)?.run_successfully(&format!("backup create {target}"))?;
    let report = operator.run_json(&format!("backup restore {target} {YES}"))?;
    ensure!(report["ok"] == false && report.to_string().contains("object lock"), "{report}");
    other.finish().await
}

/// Each node in turn restarts with a clock beyond the end of the retention. Signatures tolerate that difference.
async fn attack_with_clocks(cluster: &Cluster, root: &mut S3Client) -> Result<()> {
    for node in cluster.nodes() {
        let date = (Timestamp::now() + Duration::from_secs(600)).to_string();
        let version = LockedVersion::put(root, "c", &retention("COMPLIANCE", &date)).await?;
        cluster.set_clock_offset(node.index, 800_000)?;
        ensure!(version.delete(root, BYPASS).await? >= 400);
        cluster.terminate(node.index).await?;
        cluster.start(node.index)?;
        cluster.settle(TIMEOUT).await?;
        let tls = cluster.authority()?.http_client_config(None)?;
        *root = node.s3().with_tls(tls).with_credentials(root.credentials.clone());
        ensure!(version.delete(root, BYPASS).await? == 403 && version.exists(root).await?);
        cluster.set_clock_offset(node.index, 0)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn only_the_right_grant_ends_a_lock_and_none_ends_compliance() -> Result<()> {
    let (cluster, operator, mut root) = start(config("s3-lock-grants").nodes(1)).await?;
    let breaches = attack_with_requests(&mut root).await?;
    ensure!(breaches.is_empty(), "{breaches:?}");

    let mut owner = client(&cluster, &operator, "team", "all=bucket:*")?;
    let governed =
        LockedVersion::put(&mut owner, "b", &retention("GOVERNANCE", "9999-12-31T23:59:59Z")).await?;
    ensure!(
        governed.delete(&mut owner, BYPASS).await? == 403 && governed.delete(&mut root, &[]).await? == 403
    );
    ensure!(governed.delete(&mut root, BYPASS).await? == 204);
    let audited = format!("version {} bypass-governance", governed.id);
    wait::until_true("the audit log", TIMEOUT, || async {
        cluster.nodes()[0].process.log().contains(&audited)
    })
    .await?;

    let mut writer = client(&cluster, &operator, "writer", "write,drop=bucket:*")?;
    let held = LockedVersion::put(&mut writer, "c", HOLD).await?;
    let release = "<LegalHold><Status>OFF</Status></LegalHold>";
    writer.call("PUT /vault/c?legal-hold", &[], release).await?.expect_error("AccessDenied")?;
    ensure!(held.delete(&mut root, BYPASS).await? == 403);
    owner.run("PUT /vault/c?legal-hold", release).await?;
    ensure!(held.delete(&mut writer, &[]).await? == 204);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_locked_version_survives_restores_fast_clocks_and_new_keys() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, operator, mut root) = start(config("s3-lock-attacks").with_adjustable_clocks()).await?;
    let version = LockedVersion::put(&mut root, "first", &retention("COMPLIANCE", FAR)).await?;
    let breaches =
        [attack_with_requests(&mut root).await?, attack_with_restores(&operator, &mut root).await?].concat();
    ensure!(breaches.is_empty(), "{breaches:?}");
    attack_with_a_drill(&cluster, &operator).await?;
    attack_with_another_cluster(&cluster, &operator).await?;
    operator.run_successfully(&format!("encryption replace-deks {YES}"))?;
    operator
        .run_successfully(&format!("backup restore before --bucket vault --as copy --at newest {YES}"))?;
    ensure!(root.run("GET /copy/first", "").await?.body == version.content);
    attack_with_clocks(&cluster, &mut root).await?;
    ensure!(version.exists(&mut root).await?);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_the_lock_deletions_and_restores_destroy_versions() -> Result<()> {
    let (cluster, operator, mut root) =
        start(config("s3-no-lock").nodes(1).setting("testing-without", "object-lock")).await?;
    let breaches =
        [attack_with_requests(&mut root).await?, attack_with_restores(&operator, &mut root).await?].concat();
    ensure!(breaches.len() == 4, "{breaches:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_lifecycle_rule_waits_for_the_end_of_a_lock() -> Result<()> {
    let config = config("s3-lock-expiry").nodes(1).with_sqs().setting("gc-retention", "2s");
    let cluster = config.with_adjustable_clocks().start().await?;
    let node = &cluster.nodes()[0];
    let mut s3 = node.s3();
    s3.call("PUT /vault", &[WITH_LOCK], "").await?.success()?;
    s3.run("PUT /vault?object-lock", LOCK_FOR_A_DAY).await?;
    let mut versions = Vec::new();
    for lock in [
        &[][..],
        HOLD,
        &retention("GOVERNANCE", FAR),
        &retention("COMPLIANCE", FAR),
        &retention("COMPLIANCE", FAR),
    ] {
        versions.push(LockedVersion::put(&mut s3, "a", lock).await?);
    }
    ensure!(versions[0].delete(&mut s3, BYPASS).await? == 403, "the default retention is missing");
    let rule = "<Rule><ID>clean up</ID><Status>Enabled</Status><Filter/><Expiration><Days>1</Days></Expiration>\
        <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration></Rule>";
    s3.run("PUT /vault?lifecycle", format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>"))
        .await?;
    let head = s3.run("HEAD /vault/a", "").await?;
    ensure!(
        head.header("x-amz-expiration").ends_with(r#" 00:00:00 GMT", rule-id="clean%20up""#),
        "{:?}",
        head.headers
    );
    node.sqs().create("expired", json!({})).await?;
    s3.run("PUT /vault?notification", configuration(&[("", "expired")])).await?;

    cluster.terminate(node.index).await?;
    cluster.set_clock_offset(node.index, 3 * 24 * 3600 * 1000)?;
    cluster.start(node.index)?;
    wait::until("the expiry", TIMEOUT, || async {
        node.s3().call("GET /vault/a", &[], "").await?.expect_error("NoSuchKey")
    })
    .await?;
    for (position, version) in versions.iter().enumerate() {
        ensure!(version.exists(&mut node.s3()).await? == (position > 0), "version {position}");
    }
    let expected = ["LifecycleExpiration:Delete a", "LifecycleExpiration:DeleteMarkerCreated a"];
    expect_events(&Operator::of(&cluster)?, &mut node.sqs(), "expired", &expected).await?;
    cluster.finish().await
}
