//! A setting that promises protection has its effect, or is refused. Answers report only the protection that exists.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{test_slots, workspace};
use serde_json::{Value as Json, json};

const LENIENT: &str = "--testing-without=effective-settings";
const OTHER_KEY: &str = "arn:aws:kms:us-east-1:123456789012:key/invented";
const CIPHER: &str = "x-amz-server-side-encryption";
const KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const RESOURCES: [&str; 4] = ["table", "queue", "bucket", "object"];
const NOTHING: [&str; 0] = [];

async fn start(label: &str, flags: &[&str]) -> Result<Cluster> {
    let config = ClusterConfig::on_tmpfs(label).nodes(1).encrypted().with_dynamodb().with_sqs().with_s3();
    config.start_with_arguments(1, |_| flags.iter().map(|flag| (*flag).to_owned()).collect()).await
}

async fn restart(cluster: &Cluster, change: impl FnOnce(&mut Vec<std::ffi::OsString>)) -> Result<()> {
    let node = &cluster.nodes()[0];
    cluster.kill(&[node.index])?;
    node.process.change(|config| change(&mut config.arguments));
    cluster.start(node.index)?;
    cluster.settle(TIMEOUT).await.map(drop)
}

/// The resources whose request has succeeded. Each refusal must name a way out.
fn accepted<const N: usize>(results: [(&'static str, Result<()>); N]) -> Result<Vec<&'static str>> {
    let mut accepted = Vec::new();
    for (resource, result) in results {
        match result.map_err(|error| format!("{error:#}")) {
            Ok(()) => accepted.push(resource),
            Err(text) => {
                ensure!(text.contains("elastickv-admin") || text.contains("Omit"), "{resource}: {text}")
            }
        }
    }
    Ok(accepted)
}

/// Creates one resource of each kind, with a key that may depend on the service.
async fn create_encrypted(
    node: &Node,
    name: &str,
    key: impl Fn(&str) -> String,
) -> Result<Vec<&'static str>> {
    let mut table = simple_table(name);
    table["SSESpecification"] = json!({"Enabled": true, "KMSMasterKeyId": key("dynamodb")});
    let s3_key = key("s3");
    let setting = format!(
        "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>aws:kms\
         </SSEAlgorithm><KMSMasterKeyID>{s3_key}</KMSMasterKeyID></ApplyServerSideEncryptionByDefault></Rule>\
         </ServerSideEncryptionConfiguration>"
    );
    let mut s3 = node.s3();
    s3.run(&format!("PUT /{name}"), "").await?;
    let object = s3.call(&format!("PUT /{name}/a"), &[(CIPHER, "aws:kms"), (KEY_ID, &s3_key)], "").await?;
    ensure!(object.header(CIPHER) != "AES256", "the upload reports another cipher: {object:?}");
    accepted([
        ("table", node.dynamodb().create_table(table).await),
        ("queue", node.sqs().create(name, json!({"KmsMasterKeyId": key("sqs")})).await),
        ("bucket", s3.run(&format!("PUT /{name}?encryption"), setting).await.map(drop)),
        ("object", object.success().map(drop)),
    ])
}

/// What each resource says about its encryption. The text is empty if it says that there is none.
async fn claims(node: &Node, name: &str) -> Result<[String; 4]> {
    let table = node.dynamodb().run("DescribeTable", json!({"TableName": name})).await?;
    let queue = node.sqs().run("GetQueueAttributes", name, json!({"AttributeNames": ["All"]})).await?;
    let bucket = node.s3().call(&format!("GET /{name}?encryption"), &[], "").await?;
    let object = node.s3().run(&format!("GET /{name}/a"), "").await?;
    let text = |json: &Json| json.as_str().unwrap_or_default().to_owned();
    let managed = if queue["Attributes"]["SqsManagedSseEnabled"] == "true" { "managed" } else { "" };
    Ok([
        text(&table["Table"]["SSEDescription"]["KMSMasterKeyArn"]),
        text(&queue["Attributes"]["KmsMasterKeyId"]) + managed,
        [bucket.all("SSEAlgorithm"), bucket.all("KMSMasterKeyID")].concat().join(" "),
        format!("{} {}", object.header(CIPHER), object.header(KEY_ID)).trim().to_owned(),
    ])
}

async fn allow(node: &Node, name: &str, account: &str) -> Result<Vec<&'static str>> {
    let statement = json!({"Effect": "Allow", "Principal": {"AWS": account}, "Action": "*"});
    let policy = json!({"Statement": [statement]}).to_string();
    let table = json!({"ResourceArn": format!("arn:aws:dynamodb:us-east-1:123456789012:table/{name}"), "Policy": policy});
    let queue = json!({"Attributes": {"Policy": policy}});
    let permission = json!({"Label": account, "Actions": ["*"], "AWSAccountIds": [account]});
    accepted([
        ("table", node.dynamodb().run("PutResourcePolicy", table).await.map(drop)),
        ("queue", node.sqs().run("SetQueueAttributes", name, queue).await.map(drop)),
        ("permission", node.sqs().run("AddPermission", name, permission).await.map(drop)),
    ])
}

/// The period that the table reports, or `None` if the request is refused.
async fn enable_recovery(node: &Node, name: &str, days: Option<u32>) -> Result<Option<u64>> {
    let wanted = json!({"PointInTimeRecoveryEnabled": true, "RecoveryPeriodInDays": days});
    let request = json!({"TableName": name, "PointInTimeRecoverySpecification": wanted});
    match node.dynamodb().run("UpdateContinuousBackups", request).await {
        Ok(answer) => {
            let recovery = &answer["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"];
            recovery["RecoveryPeriodInDays"].as_u64().context("no period").map(Some)
        }
        Err(error) if format!("{error:#}").contains("--gc-retention") => Ok(None),
        Err(error) => Err(error),
    }
}

fn default_key(service: &str) -> String {
    format!("alias/aws/{service}")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn only_settings_with_an_effect_are_accepted_and_reported() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    // The control: without the rule, the node stores and reports false settings.
    let cluster = start("settings", &[LENIENT]).await?;
    let node = &cluster.nodes()[0];
    ensure!(create_encrypted(node, "old", |_| OTHER_KEY.to_owned()).await? == RESOURCES);
    ensure!(claims(node, "old").await?.iter().all(|claim| claim.contains(OTHER_KEY)));
    ensure!(allow(node, "old", "111122223333").await?.len() == 3);
    ensure!(enable_recovery(node, "old", None).await? == Some(35));

    restart(&cluster, |flags| flags.retain(|flag| flag != LENIENT)).await?;
    let on_plaintext = claims(node, "old").await?;
    ensure!(on_plaintext == ["", "", "", ""], "{on_plaintext:?}");
    ensure!(create_encrypted(node, "plain", default_key).await? == NOTHING);
    ensure!(node.sqs().create("plain", json!({"SqsManagedSseEnabled": "true"})).await.is_err());
    for attributes in [json!({}), json!({"SqsManagedSseEnabled": "false"})] {
        node.sqs().create("plain", attributes).await?;
    }
    ensure!(allow(node, "old", "444455556666").await? == NOTHING);
    ensure!(allow(node, "old", "123456789012").await?.len() == 3);
    for statement in [json!("Deny"), json!({"effect": "Deny", "Principal": "*"}), json!({"Effect": "Allow"})]
    {
        let policy = json!({"Statement": statement}).to_string();
        ensure!(node.sqs().create("malformed", json!({"Policy": policy})).await.is_err(), "{policy}");
    }
    ensure!(enable_recovery(node, "old", None).await?.is_none());

    cluster.encrypt().await?;
    let old = claims(node, "old").await?;
    ensure!(
        old[0].ends_with(":alias/aws/dynamodb") && old[1..] == ["managed", "AES256", "aws:kms"],
        "{old:?}"
    );
    ensure!(create_encrypted(node, "other", |_| OTHER_KEY.to_owned()).await? == NOTHING);
    ensure!(create_encrypted(node, "swapped", |_| default_key("ebs")).await? == NOTHING);
    ensure!(node.sqs().create("clear", json!({"SqsManagedSseEnabled": "false"})).await.is_err());
    let without_enabled = json!({"TableName": "old", "SSESpecification": {"KMSMasterKeyId": OTHER_KEY}});
    ensure!(node.dynamodb().run("UpdateTable", without_enabled).await.is_err());
    ensure!(create_encrypted(node, "new", default_key).await? == RESOURCES);
    let new = claims(node, "new").await?;
    let expected = ["alias/aws/dynamodb", "alias/aws/sqs", "aws:kms alias/aws/s3", "aws:kms alias/aws/s3"];
    ensure!(new == expected, "{new:?}");
    // As on AWS, a copy does not inherit the encryption of its source.
    let copy = node.s3().call("PUT /new/b", &[("x-amz-copy-source", "/new/a")], "").await?.success()?;
    ensure!((copy.header(CIPHER), copy.header(KEY_ID)) == ("AES256", ""), "{copy:?}");

    restart(&cluster, |flags| flags.push("--gc-retention=54h".into())).await?;
    for (days, expected) in [(None, Some(2)), (Some(1), Some(1)), (Some(3), None)] {
        ensure!(enable_recovery(node, "new", days).await? == expected, "{days:?}");
    }
    cluster.finish().await
}

/// The stored settings of a protocol.
struct StoredSettings {
    page: &'static str,
    /// Their names in the code.
    in_code: Vec<String>,
    /// The names that have an effect, or that a client cannot set.
    effective: &'static str,
    /// The other names, each with the settings that the page must list for it.
    ineffective: &'static [(&'static str, &'static str)],
}

pub fn read(path: &str) -> Result<String> {
    std::fs::read_to_string(workspace::root().join(path)).context(path.to_owned())
}

/// The fields or variants of a stored type. Another test keeps that file equal to the code.
pub fn members_of(name: &str) -> Result<Vec<String>> {
    let mut members = Vec::new();
    for line in read("tests/compatibility/serialized.txt")?.lines() {
        let Some(rest) = line.strip_prefix(name) else { continue };
        if let Some(fields) = rest.strip_prefix('[') {
            members.extend(fields.split(' ').filter_map(|word| word.strip_suffix(':')).map(str::to_owned));
        }
        if rest.starts_with(" has as field ") {
            members.extend(rest.rsplit(' ').find_map(|word| word.strip_suffix(':')).map(str::to_owned));
        }
        members.extend(rest.strip_prefix("::").filter(|variant| !variant.contains(' ')).map(str::to_owned));
    }
    ensure!(!members.is_empty(), "{name} is not stored");
    Ok(members)
}

/// The first string in each matching line of a source file.
fn strings_in(path: &str, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<String>> {
    let source = read(path)?;
    let lines = source.lines().filter(|line| is_wanted(line));
    Ok(lines.filter_map(|line| line.split('"').nth(1)).map(str::to_owned).collect())
}

fn listed_on(page: &str) -> Result<BTreeSet<String>> {
    let text = read(page)?;
    let (_, section) = text.split_once("# Settings without effect\n\n").context("no such section")?;
    let paragraph = section.split("\n\n").next().unwrap_or_default();
    Ok(paragraph.split('`').skip(1).step_by(2).map(str::to_owned).collect())
}

#[test]
fn each_page_lists_the_settings_without_effect() -> Result<()> {
    let is_attribute = |line: &str| line.contains(": &str = ") && !line.contains("DEFAULT_");
    let protocols = [
        StoredSettings {
            page: "docs/dynamodb.md",
            in_code: members_of("dynamodb: TableSettings")?,
            effective: "id created_ms attributes kms_key deletion_protection ttl_attribute policy recovery restore",
            ineffective: &[
                ("capacity", "BillingMode ProvisionedThroughput OnDemandThroughput WarmThroughput"),
                ("table_class", "TableClass"),
                ("tags", "Tags"),
            ],
        },
        StoredSettings {
            page: "docs/sqs.md",
            in_code: [
                members_of("sqs: Queue")?,
                strings_in("server/protocols/sqs/src/attributes.rs", is_attribute)?,
            ]
            .concat(),
            effective: "name generation shards created_ms modified_ms purged_ms attributes original DelaySeconds \
                MaximumMessageSize MessageRetentionPeriod ReceiveMessageWaitTimeSeconds VisibilityTimeout Policy \
                ContentBasedDeduplication FifoQueue DeduplicationScope RedrivePolicy RedriveAllowPolicy KmsMasterKeyId \
                KmsDataKeyReusePeriodSeconds SqsManagedSseEnabled redrive_author",
            ineffective: &[("FifoThroughputLimit", "FifoThroughputLimit"), ("tags", "Tags")],
        },
        StoredSettings {
            page: "docs/s3.md",
            in_code: [members_of("s3: Bucket")?, members_of("s3: Setting")?, members_of("s3: Attributes")?]
                .concat(),
            effective: "id name generation revision created_ms is_deleted versioning is_listable policy documents Cors \
                Lifecycle PublicAccessBlock Ownership Notifications ObjectLock tags is_public is_encrypted lock \
                events_author",
            ineffective: &[
                ("location", "LocationConstraint"),
                ("Tags", "Tagging"),
                ("Encryption", "BucketKeyEnabled"),
                ("storage_class", "x-amz-storage-class"),
                ("headers", "x-amz-website-redirect-location"),
            ],
        },
    ];
    for StoredSettings { page, in_code, effective, ineffective } in protocols {
        let known = BTreeSet::from_iter(
            effective.split_whitespace().chain(ineffective.iter().map(|(name, _)| *name)),
        );
        let in_code = BTreeSet::from_iter(in_code.iter().map(String::as_str));
        ensure!(in_code == known, "{page}: decide whether these have an effect: {:?}", &in_code ^ &known);
        let expected =
            ineffective.iter().flat_map(|(_, names)| names.split(' ')).map(str::to_owned).collect();
        ensure!(listed_on(page)? == expected, "{page} must list {expected:?}");
    }
    let path = "server/protocols/redis/src/connection/commands/config.rs";
    let ignored = BTreeSet::from_iter(strings_in(path, |line| line.contains("], Kind::Ignored("))?);
    ensure!(listed_on("docs/redis.md")? == ignored, "docs/redis.md must list {ignored:?}");
    Ok(())
}
