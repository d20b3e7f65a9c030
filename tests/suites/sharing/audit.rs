//! Each destructive or access-changing operation writes one line, and reaches the journal. The operations
//! come from the tables of the server.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::request_id;
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::sqs::arn;
use elastickv_tests::test_slots;
use serde_json::json;

use super::public_data::PUBLIC;
use super::{SharedCluster, Tenant, YES};

const DYNAMODB_OPERATIONS: &str = include_str!("../../../docs/dynamodb-operations.md");
const SQS_OPERATIONS: &str = include_str!("../../../server/protocols/sqs/src/api/mod.rs");
const S3_OPERATIONS: &str = include_str!("../../../server/protocols/s3/src/api/mod.rs");
const NAME: &str = "secret-plans";
/// More than the rate limit of the log admits.
const FLOOD: usize = 130;
/// Applications repeat these very often. All other audited calls have an intent and an outcome.
const SUMMARIZED: &str = "CreateTable CreateQueue CreateBucket PutObject CreateMultipartUpload DeleteObject \
    DeleteObjects RawPut";

/// The lines of one user in the log of the first node.
struct AuditLog<'a> {
    cluster: &'a SharedCluster,
    seen: Cell<usize>,
    calls: RefCell<BTreeSet<String>>,
}

impl AuditLog<'_> {
    fn new_lines(&self) -> Vec<String> {
        let log = self.cluster.trial.nodes[0].log();
        let all = Vec::from_iter(log.lines().filter(|line| line.contains("audit actor=\"user:suspect\"")));
        all[self.seen.replace(all.len())..].iter().copied().map(str::to_owned).collect()
    }

    fn expect(&self, call: &str, subject: &str, has_succeeded: bool) -> Result<()> {
        self.calls.borrow_mut().insert(call.to_owned());
        let lines = self.new_lines();
        let is_right = |line: &str| {
            line.contains(&format!("{call}\""))
                && line.contains(subject)
                && line.contains("result=\"Ok\"") == has_succeeded
                && !line.contains("OutcomeUnknown")
        };
        ensure!(matches!(&lines[..], [line] if is_right(line)), "{call} of {subject}: {lines:#?}");
        Ok(())
    }

    fn resolve(&self, resource: &str, field: &str) -> Result<String> {
        Ok(self.cluster.trial.run(&format!("cluster resolve {resource}"))?[field]
            .as_str()
            .context("no text")?
            .to_owned())
    }
}

fn rows(table: &str) -> impl Iterator<Item = Vec<&str>> {
    table.lines().map(|line| line.split_whitespace().collect())
}

pub async fn check(cluster: &SharedCluster) -> Result<()> {
    let grants = format!(
        "all=table:{NAME} all=queue:{NAME} all=bucket:{NAME} all=redis:* all=functions write=scripts all=kv:{NAME}*"
    );
    let user = cluster.add_user("suspect", &grants)?;
    let log = AuditLog { cluster, seen: 0.into(), calls: RefCell::default() };
    check_tables(&user, &log).await?;
    check_queues(&user, &log).await?;
    check_buckets(&user, &log).await?;
    check_redis(&user, &log).await?;

    ensure!(user.grpc(0)?.put("other".into(), "".into(), request_id()).await.is_err());
    log.expect("RawPut", "NotPermitted", false)?;
    ensure!(!cluster.logs().contains(NAME), "a log contains a name");
    check_journal(&log)
}

fn check_journal(log: &AuditLog<'_>) -> Result<()> {
    let entries = log.cluster.journal("--user suspect")?;
    let calls = log.calls.borrow();
    let short_name = |entry: &serde_json::Value| Some(entry["call"].as_str()?.rsplit('/').next()?.to_owned());
    for call in calls.iter() {
        let own = Vec::from_iter(entries.iter().filter(|entry| short_name(entry).as_ref() == Some(call)));
        let has = |kind: &str| own.iter().any(|entry| entry["type"] == kind);
        let is_summarized = SUMMARIZED.split(' ').any(|name| name == call);
        let is_right =
            if is_summarized { has("summary") && !has("intent") } else { has("intent") && has("outcome") };
        ensure!(is_right, "{call}: {:#?}", own.last());
    }
    let others =
        BTreeSet::from_iter(entries.iter().filter_map(short_name).filter(|call| !calls.contains(call)));
    ensure!(others == ["Login".to_owned()].into(), "{others:?}");
    let is_deletion = |entry: &&serde_json::Value| entry["call"] == "DeleteTable" && entry["result"] == "Ok";
    let deletion = entries.iter().rfind(is_deletion).context("no deletion")?;
    ensure!(deletion["subject"] == format!("table:{NAME}"), "{deletion}");
    log.cluster.trial.run("audit verify").map(drop)
}

async fn check_tables(user: &Tenant<'_>, log: &AuditLog<'_>) -> Result<()> {
    let mut client = user.dynamodb(0);
    let id = log.resolve(&format!("table:{NAME}"), "id")?;
    let arn = format!("arn:aws:dynamodb:us-east-1:123456789012:table/{NAME}");
    let body = json!({"TableName": NAME, "TargetTableName": NAME, "ResourceArn": arn, "BackupArn": format!("{arn}/backup/1")});
    let audited = DYNAMODB_OPERATIONS.lines().filter(|row| row.contains("write, audited |"));
    let operations = Vec::from_iter(audited.filter_map(|row| row.split('`').nth(1)));
    ensure!(operations.len() >= 13, "{operations:?}");
    for operation in operations {
        log.expect(operation, &id, client.call(operation, &body).await?.status == 200)?;
    }
    client.create_table(simple_table(NAME)).await?;
    log.expect("CreateTable", &id, true)?;
    for _ in 0..FLOOD {
        client.call("DeleteTable", &json!({"TableName": "other"})).await?;
    }
    log.new_lines();
    client.run("DeleteTable", body).await?;
    log.expect("DeleteTable", &id, true)?;
    ensure!(log.resolve(&id, "name")? == format!("table:{NAME}"));
    Ok(())
}

async fn check_queues(user: &Tenant<'_>, log: &AuditLog<'_>) -> Result<()> {
    let mut client = user.sqs(0);
    let id = log.resolve(&format!("queue:{NAME}"), "id")?;
    let body = json!({"QueueName": NAME, "SourceArn": arn(NAME), "Attributes": {"DelaySeconds": "0"}, "Tags": {"a": "b"},
    "TagKeys": ["a"], "Label": "a", "AWSAccountIds": ["123456789012"], "Actions": ["*"]});
    let operations = Vec::from_iter(
        rows(SQS_OPERATIONS).filter(|row| row.get(1) == Some(&"Definition")).map(|row| row[0]),
    );
    ensure!(operations.len() >= 10, "{operations:?}");
    for operation in operations {
        client.create(NAME, json!({})).await?;
        // The queue has no dead letters, so the operations on their tasks fail.
        let can_succeed = !operation.contains("MoveTask");
        for _ in (0..FLOOD).filter(|_| can_succeed) {
            client.call(operation, "other", json!({})).await?;
        }
        log.new_lines();
        client.call(operation, NAME, body.clone()).await?;
        log.expect(operation, if operation.starts_with("Cancel") { "queue:" } else { &id }, can_succeed)?;
    }
    Ok(())
}

async fn check_buckets(user: &Tenant<'_>, log: &AuditLog<'_>) -> Result<()> {
    let mut client = user.s3(0);
    let id = log.resolve(&format!("bucket:{NAME}"), "id")?;
    let operations =
        Vec::from_iter(rows(S3_OPERATIONS).filter(|row| matches!(row.get(4), Some(&"Manage" | &"Drop"))));
    ensure!(operations.len() >= 20, "{operations:?}");
    for row in operations {
        let line = |bucket| {
            format!("{} /{bucket}?{}", row[1], row[3].trim_matches('"')).trim_end_matches('?').to_owned()
        };
        client.run(&format!("PUT /{NAME}"), "").await?;
        for _ in (0..FLOOD).filter(|_| row[1] == "DELETE") {
            client.call(&line("other"), &[], "").await?;
        }
        log.new_lines();
        log.expect(row[0], &id, client.call(&line(NAME), &[], "").await?.status < 300)?;
    }
    let object = format!("{id} {}", log.resolve(&format!("object:{NAME}/a"), "id")?);
    let batch = "<Delete><Object><Key>a</Key><VersionId>null</VersionId></Object></Delete>";
    for (call, method, target, body, detail) in [
        ("PutObject", "PUT", "/a", "", "public"),
        ("PutObjectAcl", "PUT", "/a?acl", "", "public"),
        ("CreateMultipartUpload", "POST", "/a?uploads", "", "public"),
        ("DeleteObject", "DELETE", "/a?versionId=null", "", "version null"),
        ("DeleteObjects", "POST", "?delete", batch, "version null"),
    ] {
        client.call(&format!("{method} /{NAME}{target}"), &PUBLIC, body).await?.success()?;
        log.expect(call, &format!("{object} {detail}"), true)?;
    }
    Ok(())
}

async fn check_redis(user: &Tenant<'_>, log: &AuditLog<'_>) -> Result<()> {
    let mut client = user.redis(0).await?;
    client.call(&["FUNCTION", "DELETE", "missing"]).await?;
    log.expect("function|delete", "functions", false)?;
    client.pipeline(&vec![["FLUSHDB", "WRONG"]; FLOOD]).await?;
    log.new_lines();
    for (lines, call, subject) in [
        ("FLUSHDB", "flushdb", "redis/0"),
        ("FLUSHALL", "flushall", "redis/*"),
        ("SWAPDB 1 2", "swapdb", "redis/1 redis/2"),
        ("FUNCTION FLUSH", "function|flush", "functions"),
        ("SCRIPT FLUSH", "script|flush", "scripts"),
        ("MULTI;SELECT 3;FLUSHDB;EXEC", "flushdb", "redis/3"),
        ("EVAL return(redis.call('FLUSHDB')) 0", "flushdb", "redis/3"),
    ] {
        for line in lines.split(';') {
            client.run(line).await?;
        }
        log.expect(call, subject, true)?;
    }
    Ok(())
}

/// The id in the audit line of a grant creates the secret for names.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_new_cluster_with_users_restores_one_bucket_unless_it_has_data() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let original = SharedCluster::start("original").await?;
    let mut s3 = original.add_user("shop", "all=*")?.s3(0);
    s3.run("PUT /photos", "").await?;
    s3.run("PUT /photos/cat", "picture").await?;
    original.trial.run("backup create full")?;
    let home = original.trial.operator.home().display();
    let restore = format!("backup restore {home}/full --bucket photos --at newest {YES}");

    original.trial.run(&restore)?;
    let id = original.trial.run("cluster resolve bucket:photos")?["id"].take();
    ensure!(original.logs().contains(&format!("Restore\" subject=\"{}", id.as_str().context("no id")?)));

    let new = SharedCluster::with_kek("successor", &format!("--kek file:{home}/trial/nodes/n1/kek")).await?;
    let user = new.add_user("shop", "all=bucket:photos")?;
    new.trial.run(&restore)?;
    for node in 0..3 {
        ensure!(user.s3(node).run("GET /photos/cat", "").await?.body == b"picture");
    }
    drop(new);

    let used = SharedCluster::with_kek("used", &format!("--kek file:{home}/trial/nodes/n1/kek")).await?;
    used.add_user("shop", "all=*")?.redis(0).await?.run("SET own data").await?;
    let refusal = used.trial.operator.run_json(&restore)?;
    ensure!(refusal.to_string().contains("unrelated cluster"), "{refusal}");
    Ok(())
}
