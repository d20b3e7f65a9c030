//! Two teams share a cluster with TLS, encryption and data groups. Team red tries every command against the data of
//! team blue. The commands come from the generated tables in `docs`, so a new command cannot be forgotten.

mod dynamodb;
mod grpc;
mod hot_keys;
mod redis;
mod revocation;
mod s3;
mod sqs;

use anyhow::{Context, Result, ensure};
use elastickv_tests::certificates::CertificateSpec;
use elastickv_tests::client::NodeClient;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::dynamodb::{Credentials, DynamoClient};
use elastickv_tests::redis::Connection;
use elastickv_tests::s3::S3Client;
use elastickv_tests::sqs::SqsClient;
use elastickv_tests::test_slots;
use elastickv_tests::transcripts::Operator;

use crate::cluster::common::tls_client;

/// A user with all grants for the names that start with its own name.
struct Team<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    token: String,
    access_key: Credentials,
}

impl<'a> Team<'a> {
    fn add(cluster: &'a Cluster, operator: &Operator, name: &'static str) -> Result<Self> {
        let grants = ["kv", "redis", "channel", "table", "queue", "bucket"]
            .map(|kind| format!("all={kind}:{name}*"))
            .join(" ");
        let added = operator
            .run_json(&format!("user add {name} {grants} write=scripts --access-key --certificate"))?;
        let text = |path| added.pointer(path).and_then(|it| it.as_str()).with_context(|| added.to_string());
        let access_key =
            Credentials::new(text("/data/user/access_key_id")?, text("/data/secret_access_key")?);
        Ok(Self { cluster, name, token: text("/data/token")?.to_owned(), access_key })
    }

    async fn redis(&self, node: &Node) -> Result<Connection> {
        let tls = self.cluster.authority()?.http_client_config(None)?;
        let mut connection = Connection::open_with_tls(node.redis_address, tls).await?;
        connection.run(&format!("AUTH {} {}", self.name, self.token)).await?;
        Ok(connection)
    }

    fn dynamodb(&self, node: &Node) -> Result<DynamoClient> {
        let tls = self.cluster.authority()?.http_client_config(None)?;
        Ok(node.dynamodb().with_tls(tls).with_credentials(self.access_key.clone()))
    }

    fn sqs(&self, node: &Node) -> Result<SqsClient> {
        let tls = self.cluster.authority()?.http_client_config(None)?;
        Ok(node.sqs().with_tls(tls).with_credentials(self.access_key.clone()))
    }

    fn s3(&self, node: &Node) -> Result<S3Client> {
        let tls = self.cluster.authority()?.http_client_config(None)?;
        Ok(node.s3().with_tls(tls).with_credentials(self.access_key.clone()))
    }

    fn grpc(&self, node: &Node) -> Result<NodeClient> {
        let certificate = self.cluster.authority()?.issue(self.name, &CertificateSpec::client(self.name))?;
        tls_client(self.cluster, node, Some(&certificate))
    }
}

/// The first cell of each row with a name in backticks.
fn names_in_tables(page: &str) -> impl Iterator<Item = &str> {
    page.lines().filter_map(|row| Some(row.strip_prefix("| `")?.split_once('`')?.0))
}

fn config(label: &str) -> ClusterConfig {
    // Only a missing grant may be the reason for a refusal.
    ClusterConfig::for_ranges(label)
        .setting("testing-without", "effective-settings")
        .with_tls()
        .with_redis()
        .with_dynamodb()
        .with_sqs()
        .with_s3()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_team_cannot_reach_the_data_of_another_team() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("teams").encrypted().start().await?;
    let operator = Operator::of(&cluster)?;
    operator.run_successfully("encryption enable --yes --expect-cluster test")?;
    cluster.divide_adapters().await?;
    let (red, blue) = (Team::add(&cluster, &operator, "red")?, Team::add(&cluster, &operator, "blue")?);
    let breaches = [
        redis::attack(&red, &blue).await?,
        dynamodb::attack(&red, &blue).await?,
        sqs::attack(&red, &blue).await?,
        s3::attack(&red, &blue).await?,
        grpc::attack(&red, &blue).await?,
        hot_keys::attack(&red, &blue).await?,
    ];
    ensure!(breaches.iter().all(Vec::is_empty), "{breaches:#?}");
    revocation::check_limits(&Team::add(&cluster, &operator, "small")?, &operator).await?;
    revocation::check(&red, &operator).await?;
    for node in cluster.nodes() {
        cluster.terminate(node.index).await?;
        for secret in [&blue.token, &blue.access_key.secret_access_key] {
            ensure!(!node.disk_contains(secret)?, "the disk of {} contains a secret", node.name);
            ensure!(!node.process.log().contains(secret), "the log of {} contains a secret", node.name);
        }
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn control_missing_checks_of_grants_are_detected() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("teams-control").nodes(1).setting("testing-without", "grants").start().await?;
    let operator = Operator::of(&cluster)?;
    let (red, blue) = (Team::add(&cluster, &operator, "red")?, Team::add(&cluster, &operator, "blue")?);
    let counts = [
        redis::attack(&red, &blue).await?.len(),
        dynamodb::attack(&red, &blue).await?.len(),
        grpc::attack(&red, &blue).await?.len(),
        sqs::attack(&red, &blue).await?.len(),
        s3::attack(&red, &blue).await?.len(),
        hot_keys::attack(&red, &blue).await?.len(),
    ];
    ensure!(
        counts[0] > 400
            && counts[1] > 30
            && counts[2] > 10
            && counts[3] > 20
            && counts[4] > 50
            && counts[5] >= 5,
        "only {counts:?} breaches were detected"
    );
    // Without encryption, the search finds the secret of the access key. A token is never stored.
    let node = &cluster.nodes()[0];
    node.process.kill()?;
    ensure!(node.disk_contains(&blue.access_key.secret_access_key)? && !node.disk_contains(&blue.token)?);
    cluster.abandon();
    Ok(())
}
