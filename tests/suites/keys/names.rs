//! A stolen disk shows no name, and only the files that the security model lists.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use elastickv_proto::{self as pb, v1};
use elastickv_tests::canaries::{self, Canary, CanarySearch};
use elastickv_tests::client::request_id;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, kek};
use elastickv_tests::data_files::node_files;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{test_slots, workspace};
use serde_json::json;

use super::common::leader_client;
use crate::backups::run_on;

#[derive(Default)]
struct Written {
    /// Only the encryption of files hides these.
    names: Vec<Canary>,
    /// These also have their own encryption, or are stored as a hash.
    values: Vec<Canary>,
}

fn add_canary(list: &mut Vec<Canary>) -> String {
    let canary = [(); canaries::BYTES].map(|()| rand::random_range(b'a'..=b'z'));
    list.push(canary);
    String::from_utf8_lossy(&canary).into_owned()
}

impl Written {
    fn name(&mut self) -> String {
        add_canary(&mut self.names)
    }

    fn value(&mut self) -> String {
        add_canary(&mut self.values)
    }

    async fn use_adapters(&mut self, node: &Node) -> Result<()> {
        node.redis().await?.call(&["HSET", &self.value(), &self.value(), &self.value()]).await?;
        let (table, key, sort_key) = (self.value(), self.value(), self.value());
        let definition = json!({
            "TableName": table,
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": key, "KeyType": "HASH"}, {"AttributeName": sort_key, "KeyType": "RANGE"}],
            "AttributeDefinitions":
                [{"AttributeName": key, "AttributeType": "S"}, {"AttributeName": sort_key, "AttributeType": "S"}],
        });
        node.dynamodb().create_table(definition).await?;
        let item = json!({key: {"S": self.value()}, sort_key: {"S": self.name()}, self.value(): {"S": self.value()}});
        node.dynamodb().run("PutItem", json!({"TableName": table, "Item": item})).await?;
        let queue = self.value() + ".fifo";
        node.sqs().create(&queue, json!({})).await?;
        let message = json!({"MessageBody": self.value(), "MessageGroupId": self.value(), "MessageDeduplicationId": self.value()});
        node.sqs().run("SendMessage", &queue, message).await?;
        let bucket = self.value();
        node.s3().run(&format!("PUT /{bucket}"), "").await?;
        node.s3().run(&format!("PUT /{bucket}/{}", self.name()), self.value().repeat(10_000)).await.map(drop)
    }

    /// Leaves a transaction open that has locks in two groups.
    async fn use_grpc(&mut self, cluster: &Cluster) -> Result<()> {
        let client = leader_client(cluster).await?;
        let mut mutations = Vec::new();
        for side in ["a", "z"] {
            let key = format!("{side}{}", self.name());
            client.put(key.clone().into(), self.value().into(), request_id()).await?;
            run_on(cluster, &format!("range split {key}")).await?;
            mutations.push(pb::Kv {
                key: format!("{side}{}", self.name()).into(),
                value: self.value().into(),
                ..pb::Kv::default()
            });
        }
        ensure!(client.lock(client.begin().await?, 600_000, mutations).await?.is_empty());
        Ok(())
    }

    /// Kills all nodes while both groups have prepared the server's own commit of one request. Its keys are in the
    /// logs and in the snapshots.
    async fn kill_during_a_commit(&mut self, cluster: &Cluster) -> Result<()> {
        let mutations = ["a", "z"].map(|side| v1::Mutation {
            key: format!("{side}{}", self.name()).into(),
            change: Some(v1::mutation::Change::Put(self.value().into())),
            ..v1::Mutation::default()
        });
        for node in cluster.nodes() {
            node.fault_points.pause_at("transaction-prepared", 1)?;
        }
        let client = leader_client(cluster).await?;
        let commit = client.commit(v1::CommitRequest { mutations: mutations.into(), ..Default::default() });
        let all_replicas_have_prepared = || async {
            let prepared = cluster.sum_of_metric("elastickv_prepared_transactions").await?;
            ensure!(prepared == 2 * cluster.nodes().len() as u64, "{prepared} replicas have prepared it");
            Ok(())
        };
        let kill = async {
            wait::until("the prepare", TIMEOUT, all_replicas_have_prepared).await?;
            run_on(cluster, "cluster snapshot --all").await?;
            all_replicas_have_prepared().await?;
            cluster.kill(&cluster.node_indexes()).map(drop)
        };
        let (committed, killed) = tokio::join!(commit, kill);
        ensure!(committed.is_err(), "the commit was not paused");
        killed
    }

    async fn operate(&mut self, cluster: &Cluster) -> Result<()> {
        run_on(cluster, &format!("user add {} read=*", self.value())).await?;
        let rotation = "encryption rotate-dek --purpose storage --yes --expect-cluster test";
        run_on(cluster, &format!("{rotation} --reason {}", self.name())).await?;
        let target = cluster.scratch().join(self.name());
        run_on(cluster, &format!("backup schedule file://{} --every 1h", target.display())).await.map(drop)
    }
}

/// Half of the canaries are in snapshots and tables. The others are also in the logs.
async fn write_and_stop(config: ClusterConfig) -> Result<(Cluster, Written)> {
    let config = config.encrypted().with_fault_points();
    let cluster = config.with_redis().with_dynamodb().with_sqs().with_s3().start().await?;
    run_on(&cluster, "encryption enable --yes --expect-cluster test").await?;
    cluster.ranges().pause().await?;
    cluster.ranges().spread(&["m".into()], &[["n1", "n2", "n3"]]).await?;
    let mut written = Written::default();
    written.operate(&cluster).await?;
    for node in &cluster.nodes()[..2] {
        run_on(&cluster, "cluster snapshot --all").await?;
        written.use_adapters(node).await?;
        written.use_grpc(&cluster).await?;
    }
    written.kill_during_a_commit(&cluster).await?;
    Ok((cluster, written))
}

/// Each number in a path becomes `N`.
fn unencrypted_files(node: &Node) -> Result<BTreeSet<String>> {
    let files = kek::files_of(&node.data_dir)?;
    let encryption = files.encryption().context("no file is encrypted")?;
    let mut found = BTreeSet::new();
    for file in node_files(&node.data_dir)? {
        // The end of the process may have interrupted a compaction.
        if file.bytes == 0 && file.path.iter().any(|name| name == "keyspaces") {
            continue;
        }
        if !file.kind.is_temporary()
            && !matches!(encryption.key_of(&node.data_dir.join(&file.path)), Ok(Some(_)))
        {
            let path = file.path.to_string_lossy();
            let is_number = |part: &str| part.chars().all(|letter| letter.is_ascii_hexdigit());
            let parts = path.trim_end_matches(".copy").split('/').map(|name| match name.split_once('.') {
                Some((stem, extension)) if is_number(stem) => format!("N.{extension}"),
                _ if is_number(name) => "N".to_owned(),
                _ => name.to_owned(),
            });
            found.insert(Vec::from_iter(parts).join("/"));
        }
    }
    Ok(found)
}

fn documented_files() -> Result<BTreeSet<String>> {
    let page = fs::read_to_string(workspace::root().join("docs/security.md"))?;
    let section =
        page.split("\n## ").find(|section| section.starts_with("What a disk shows")).context("no section")?;
    let cells = section.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    Ok(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_disk_shows_only_what_the_security_model_lists() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, Written { names, values }) = write_and_stop(ClusterConfig::for_ranges("names")).await?;
    for node in cluster.nodes() {
        let stolen =
            CanarySearch::of(&[names.clone(), values.clone()].concat())?.without_keys(&node.data_dir)?;
        ensure!(stolen.canaries() == 0, "{stolen}");
        let inside = CanarySearch::of(&names)?.below(&node.data_dir)?;
        ensure!(inside.canaries() == names.len(), "the search must find all names with the keys: {inside}");
        let inside = CanarySearch::of(&values)?.below(&node.data_dir)?;
        ensure!(inside.canaries() == 0, "values need their own encryption: {inside}");
        let (found, documented) = (unencrypted_files(node)?, documented_files()?);
        ensure!(
            found == documented,
            "these files are not encrypted: {found:#?}\ndocumented: {documented:#?}"
        );
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: a control"]
async fn without_the_encryption_of_files_a_disk_shows_all_names() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::for_ranges("names-control").setting("testing-without", "file-encryption");
    let (cluster, Written { names, .. }) = write_and_stop(config).await?;
    let stolen = CanarySearch::of(&names)?.without_keys(&cluster.nodes()[0].data_dir)?;
    ensure!(stolen.canaries() == names.len(), "{stolen}");
    cluster.finish().await
}
