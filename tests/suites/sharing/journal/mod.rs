//! The journal says who did what, also after crashes, restores and attacks (ADR 121).

mod faults;
mod tables;

use std::io::{BufRead, BufReader};
use std::mem::DropGuard;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_store::JournalKeys;
use elastickv_tests::client::{Consistency, request_id};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::transcripts::{self, Operator};
use elastickv_tests::{test_slots, wait};
use serde_json::{Value, json};

use super::{SharedCluster, Tenant, YES};

impl SharedCluster {
    /// All entries that match the options.
    pub(super) fn journal(&self, options: &str) -> Result<Vec<Value>> {
        let mut listed = self.trial.run(&format!("audit list --after 0 {options}"))?;
        Ok(serde_json::from_value(listed["entries"].take())?)
    }

    /// The number of the newest intent that matches the options.
    fn last_intent(&self, options: &str) -> Result<u64> {
        let entries = self.journal(options)?;
        let intent = entries.iter().rfind(|entry| entry["type"] == "intent");
        intent.and_then(|entry| entry["entry"].as_u64()).with_context(|| format!("{options}: {entries:#?}"))
    }

    /// Waits for the backup that has the entry.
    async fn undo(&self, entry: u64) -> Result<()> {
        let line = format!("backup restore --before {entry} {YES}");
        wait::until(&line, wait::TIMEOUT, async || self.trial.run(&line)).await.map(drop)
    }

    async fn wait_for_first_backup(&self) -> Result<()> {
        self.trial.wait_for("backup list", |list| list["data"]["windows"][0].is_object()).await
    }
}

fn item(key: &str) -> Value {
    json!({"TableName": "orders", "Key": {"pk": {"S": key}}})
}

async fn add_order(user: &Tenant<'_>, key: &str) -> Result<()> {
    user.dynamodb(1).run("UpdateItem", item(key)).await.map(drop)
}

async fn has_order(user: &Tenant<'_>, key: &str) -> Result<bool> {
    Ok(user.dynamodb(2).run("GetItem", item(key)).await?["Item"].is_object())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn two_commands_find_a_deletion_and_undo_it() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("undo").await?;
    let trial = &cluster.trial;
    let user = cluster.add_user("shop", "all=*")?;
    cluster.wait_for_first_backup().await?;
    user.dynamodb(0).create_table(simple_table("orders")).await?;
    add_order(&user, "last").await?;
    user.dynamodb(0).run("DeleteTable", json!({"TableName": "orders"})).await?;

    let listed = trial.operator.run("audit list --call DeleteTable", "", &[])?;
    let listed = String::from_utf8(listed.stdout)?;
    ensure!(listed.contains("shop") && listed.contains("table:orders"), "{listed}");
    let entry = listed
        .split("--before ")
        .nth(1)
        .and_then(|rest| rest.split('`').next())
        .with_context(|| listed.clone())?;
    cluster.undo(entry.parse()?).await?;
    ensure!(has_order(&user, "last").await?);

    check_other_deletions(&cluster, &user).await?;
    check_restores_keep_the_journal(&cluster, &user).await
}

async fn check_other_deletions(cluster: &SharedCluster, user: &Tenant<'_>) -> Result<()> {
    let trial = &cluster.trial;
    let mut redis = user.redis(0).await?;
    for flush in ["FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "EVAL return(redis.call('FLUSHDB')) 0"] {
        redis.call(&["SET", "cart", flush]).await?;
        redis.run(flush).await?;
        cluster.undo(cluster.last_intent("--user shop --resource redis/0")?).await?;
        ensure!(format!("{:?}", redis.run("GET cart").await?).contains(&flush[..4]), "{flush}");
    }
    user.sqs(0).create("jobs", json!({})).await?;
    user.sqs(0).send("jobs", "urgent").await?;
    trial.run(&format!("sqs purge jobs {YES}"))?;
    cluster.undo(cluster.last_intent("--resource queue:jobs")?).await?;
    ensure!(trial.run("sqs show jobs")?.to_string().contains("urgent"));

    user.s3(0).run("PUT /photos", "").await?;
    user.s3(0).run("DELETE /photos", "").await?;
    cluster.undo(cluster.last_intent("--resource bucket:photos")?).await?;
    user.s3(0).run("HEAD /photos", "").await?;

    trial.run("kv put größe*/1 kept")?;
    trial.run(&format!("kv delete-range --prefix größe*/ {YES}"))?;
    trial.run("kv put other later")?;
    cluster.undo(cluster.last_intent("--call DeleteRange")?).await?;
    trial.run("kv get größe*/1")?;
    trial.run("kv get other")?;

    // This range is deleted in two calls, because it has two groups.
    for key in ["left", "right"] {
        trial.run(&format!("kv put {key} kept"))?;
    }
    trial.run(&format!("kv delete-range --all {YES}"))?;
    cluster.undo(cluster.last_intent("--resource kv:right")?).await?;
    trial.run("kv get left")?;

    user.dynamodb(0)
        .run("UpdateTable", json!({"TableName": "orders", "DeletionProtectionEnabled": true}))
        .await?;
    ensure!(user.dynamodb(0).run("DeleteTable", json!({"TableName": "orders"})).await.is_err());
    let failed = cluster.last_intent("--call DeleteTable")?;
    trial.expect_failure(
        &format!("backup restore --before {failed} {YES}"),
        "Usage",
        "has deleted nothing",
    )?;
    let grant = cluster.last_intent("--call ChangeUser")?;
    trial.expect_failure(&format!("backup restore --before {grant} {YES}"), "Usage", "not the deletion")?;
    trial.expect_failure(&format!("backup restore --before 999999 {YES}"), "Usage", "no entry")
}

async fn check_restores_keep_the_journal(cluster: &SharedCluster, user: &Tenant<'_>) -> Result<()> {
    let trial = &cluster.trial;
    let home = trial.operator.home().display();
    trial.run("backup create full")?;
    add_order(user, "after the backup").await?;
    trial.run("quota set redis/1 1GiB")?;
    let newest = trial.run("audit verify")?["newest_call"].take();
    let newest = newest.as_str().context("no hash")?;
    trial.run(&format!("backup restore full {YES}"))?;
    ensure!(!has_order(user, "after the backup").await?);
    ensure!(trial.run(&format!("audit verify --expect {newest}"))?["compared"] == 1);
    cluster.undo(cluster.last_intent("--call Restore")?).await?;
    ensure!(has_order(user, "after the backup").await?);
    for action in ["FinishBackup", "FinishRestore", "LoadAccessFile"] {
        ensure!(!cluster.journal(&format!("--user cluster --call {action}"))?.is_empty(), "{action}");
    }

    let id = trial.run("audit status")?["journals"][0]["cluster_id"].take();
    let of_cluster = format!("--of-cluster {}", id.as_str().context("no id")?);
    let new = SharedCluster::with_kek("heir", &format!("--kek file:{home}/trial/nodes/n1/kek")).await?;
    new.trial.run(&format!("backup restore {home}/full {YES}"))?;
    ensure!(new.journal("--call DeleteTable")?.is_empty());
    ensure!(new.journal(&format!("--call DeleteTable {of_cluster}"))?.len() == 4);
    new.trial.run(&format!("audit verify {of_cluster}"))?;
    new.trial.run("audit verify").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn logins_refusals_exports_and_marked_reads_are_recorded() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("summaries").await?;
    let trial = &cluster.trial;
    let user = cluster.add_user("clerk", "all=*")?;
    let marks = ["table:orders", "bucket:files/hr/*", "queue:jobs", "redis:card:*", "kv:pay/*"];
    trial.run(&format!("audit configure --mark {}", marks.join(" --mark ")))?;
    let mut follower = trial.operator.command("audit list --follow --call Export -o ndjson", &[]).spawn()?;
    let mut followed = BufReader::new(follower.stdout.take().context("no pipe")?).lines();
    let _stop = DropGuard::new(follower, |mut follower| drop(follower.kill().and_then(|()| follower.wait())));

    let mut dynamodb = user.dynamodb(0);
    dynamodb.create_table(simple_table("orders")).await?;
    let key = json!({"pk": {"S": "a"}});
    for (operation, body) in [
        ("GetItem", item("a")),
        ("Scan", json!({"TableName": "arn:aws:dynamodb:us-east-1:123456789012:table/orders"})),
        ("BatchGetItem", json!({"RequestItems": {"orders": {"Keys": [key]}}})),
        ("TransactGetItems", json!({"TransactItems": [{"Get": item("a")}]})),
        ("ExecuteStatement", json!({"Statement": "SELECT * FROM orders"})),
    ] {
        dynamodb.run(operation, body).await?;
    }
    let mut s3 = user.s3(1);
    for line in
        ["PUT /files", "PUT /files/hr/list", "PUT /files/menu", "GET /files/hr/list", "GET /files/menu"]
    {
        s3.run(line, "").await?;
    }
    s3.call("PUT /files/copy", &[("x-amz-copy-source", "files/hr/list")], "").await?.success()?;
    user.sqs(2).create("jobs", json!({})).await?;
    user.sqs(2).call("ReceiveMessage", "jobs", json!({})).await?;
    let mut redis = user.redis(0).await?;
    for line in [
        "GET card:1",
        "GET other",
        "MULTI",
        "GET card:2",
        "EXEC",
        "EVAL_RO return(redis.call('GET','card:3')) 0",
    ] {
        redis.run(line).await?;
    }
    for key in ["pay/ann", "menu"] {
        user.grpc(1)?.get(key.into(), Consistency::Linearizable).await?;
    }
    for (mark, expected) in marks.into_iter().zip([5, 2, 1, 3, 1]) {
        ensure!(
            count(&cluster, &format!("--user clerk --call Read --resource {mark}"))? == expected,
            "{mark}"
        );
    }
    let logins = cluster.journal("--user clerk --call Login")?;
    for protocol in ["aws", "grpc", "redis"] {
        ensure!(logins.iter().any(|login| login["subject"] == protocol), "{protocol}: {logins:#?}");
    }
    for _ in 0..3 {
        redis.call(&["AUTH", "a wrong secret"]).await?;
    }
    ensure!(count(&cluster, "--user unknown --call auth")? == 3);

    trial.run("kv export --file all.ndjson")?;
    let line: Value = serde_json::from_str(&followed.next().context("the command has ended")??)?;
    ensure!(line["kind"] == "AuditEntry" && line["item"]["subject"] == "kv:*", "{line}");
    user.grpc(0)?.scan_all(Consistency::Linearizable).await?;
    ensure!(count(&cluster, "--user clerk --call ReadAll")? == 1);
    ensure!(!cluster.logs().contains("hr/"), "a log contains a name");

    trial.run(&format!("encryption policy --max-age 10s {YES}"))?;
    wait::until_true("a rotation by the policy", wait::TIMEOUT, async || {
        cluster.last_intent("--user cluster --call ReplaceKeys").is_ok()
    })
    .await
}

fn count(cluster: &SharedCluster, options: &str) -> Result<u64> {
    Ok(cluster.journal(options)?.iter().filter_map(|entry| entry["count"].as_u64()).sum())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_commands_match_their_transcripts_and_find_a_forgery() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut cluster = SharedCluster::start("forgery").await?;
    let user = cluster.add_user("shop", "all=*")?;
    user.dynamodb(0).create_table(simple_table("orders")).await?;
    user.dynamodb(0).run("DeleteTable", json!({"TableName": "orders"})).await?;
    let account = user.account;
    let deletion = cluster.last_intent("--call DeleteTable")?;
    let status = cluster.trial.run("audit status")?;
    let keys = JournalKeys(status["journals"][0]["cluster_id"].as_str().context("no id")?.parse()?);
    let operator = &mut cluster.trial.operator;
    // The errors name the leader. The comparison treats all addresses of this form as equal.
    for number in 1..=3 {
        operator.add_placeholder(format!("127.0.0.1{number}"), &format!("10.0.0.1{number}"));
    }
    operator.record("audit list --resource table:orders", 0)?;
    operator.record("audit status", 0)?;
    operator.record("audit verify", 0)?;
    operator.record("audit configure --max-size 1MiB --mark table:salaries", 0)?;
    transcripts::compare_commands(operator.recorded())?;

    // Only a test server lets a client reach these rows. The same is possible with the key of a member.
    let (client, forger) = (account.grpc(0)?, account.grpc(0)?.as_internal());
    ensure!(
        client.delete(keys.entry(deletion), request_id()).await.is_err_and(|error| error.is("ReservedKey"))
    );
    let row = forger.get(keys.entry(deletion), Consistency::Linearizable).await?.context("no row")?;
    let position = row.windows(4).position(|word| word == b"shop").context("no name")?;
    let changed = [&row[..position], b"boss", &row[position + 4..]].concat();
    forger.put(keys.entry(deletion), changed.into(), request_id()).await?;
    ensure!(operator.run_json("audit verify")?["error"]["name"] == "JournalAltered");
    forger.put(keys.entry(deletion), row, request_id()).await?;
    operator.run_successfully("audit verify")?;
    forger.delete(keys.entry(deletion), request_id()).await?;
    operator.expect_error("EK-2026", "audit verify", 9)?;

    ensure!(flood(&account).await?, "the flood was not refused");
    let line = format!("kv delete-range --prefix a {YES} --tls-cert trial/shop.crt --tls-key trial/shop.key");
    operator.run_successfully("kv put a 1")?;
    operator.expect_error("EK-1120", &line, 3)?;
    wait::until("the warning", wait::TIMEOUT, async || {
        ensure!(operator.run_json("doctor")?.to_string().contains("the journal is nearly full"));
        Ok(())
    })
    .await?;
    operator.advice("EK-1120").with("SIZE", "16MiB").resolves();
    operator.compare_with_golden()?;

    let plain = ClusterConfig::on_tmpfs("no-journal").nodes(1).start().await?;
    let mut operator = Operator::of(&plain)?;
    operator.expect_error("EK-1121", "audit list", 3)?;
    operator.compare_with_golden()?;
    plain.finish().await
}

/// Writes more than a journal of 1 MiB holds. Returns whether that was refused.
async fn flood(user: &super::Account) -> Result<bool> {
    let client = user.grpc(0)?;
    let long = |last: u8| Bytes::from([&[b'x'; 500][..], &[last]].concat());
    let range = Some(v1::KeyRange { start: long(b'a'), end: long(b'z') });
    for _ in 0..300 {
        match client
            .delete_range(v1::DeleteRangeRequest { range: range.clone(), request_id: request_id() })
            .await
        {
            Err(error) if error.is("JournalFull") => return Ok(true),
            result => drop(result?),
        }
    }
    Ok(false)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn control_without_shares_one_user_fills_the_journal() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("no-shares").await?;
    cluster.restart_with("--testing-without=journal-shares").await?;
    cluster.trial.run("audit configure --max-size 1MiB")?;
    ensure!(!flood(&cluster.add_user("shop", "all=*")?.account).await?);
    Ok(())
}
