//! Several users share a cluster from `cluster init`, with data groups, a backup schedule and a public certificate.

mod attacks;
mod audit;
mod clients;
mod ports;
mod previews;
mod public_data;
mod quotas;

use std::fs;
use std::net::SocketAddr;

use anyhow::{Context, Result};
use elastickv_tests::certificates::{CertificateFiles, TestCa, http_client_config};
use elastickv_tests::client::Client;
use elastickv_tests::dynamodb::{Credentials, DynamoClient};
use elastickv_tests::redis::Connection;
use elastickv_tests::s3::S3Client;
use elastickv_tests::sqs::SqsClient;
use elastickv_tests::{http, test_slots};
use elastickv_tls::Dialer;

use crate::artifacts::setup::Trial;

const YES: &str = "--yes --expect-cluster trial";
const GENERATED_KEK: &str = "--generate-kek --kek-in bundle";
const HOSTS: [&str; 3] = ["127.0.0.11", "127.0.0.12", "127.0.0.13"];

pub struct SharedCluster {
    pub trial: Trial,
    /// It has issued only the certificate of the client ports.
    pub public_ca: TestCa,
}

pub struct Tenant<'a> {
    cluster: &'a SharedCluster,
    name: String,
    pub token: String,
    pub access_key: Credentials,
}

fn address(node: usize, port: u16) -> Result<SocketAddr> {
    Ok(SocketAddr::new(HOSTS[node].parse()?, port))
}

impl SharedCluster {
    pub async fn start(label: &str) -> Result<Self> {
        Self::with_kek(label, GENERATED_KEK).await
    }

    async fn with_kek(label: &str, kek_flags: &str) -> Result<Self> {
        let mut trial = Trial::new(label)?;
        trial.run(&trial.init_line("trial").replace(GENERATED_KEK, kek_flags))?;
        let public_ca = TestCa::new(&trial.operator.home().join("public"))?;
        let CertificateFiles { certificate, key } = public_ca.issue_for_hosts("ports", &HOSTS)?;
        for node in ["n1", "n2", "n3"] {
            let path = trial.operator.home().join(format!("trial/nodes/{node}/elastickv.yaml"));
            let settings = format!(
                "client-tls-cert: {certificate:?}\nclient-tls-key: {key:?}\nmemory: 2GiB\ngc-retention: 15s\n"
            );
            fs::write(&path, fs::read_to_string(&path)? + &settings)?;
        }
        trial.start_nodes().await?;
        trial.run(&format!("cluster rebalance --replicas 3 --pause {YES}"))?;
        trial.run("range split m")?;
        trial.run(&format!("range move --key m --to n1,n2,n3 {YES}"))?;
        trial
            .run(&format!("backup schedule file://{}/backups --every 5s", trial.operator.home().display()))?;
        Ok(Self { trial, public_ca })
    }

    pub fn add_user(&self, name: &str, grants: &str) -> Result<Tenant<'_>> {
        let added = self.trial.run(&format!("user add {name} {grants} --access-key --certificate"))?;
        self.trial.run(&format!("certs client {name} --dir trial"))?;
        let text = |path| added.pointer(path).and_then(|it| it.as_str()).with_context(|| added.to_string());
        let access_key = Credentials::new(text("/user/access_key_id")?, text("/secret_access_key")?);
        Ok(Tenant { cluster: self, name: name.to_owned(), token: text("/token")?.to_owned(), access_key })
    }

    /// Restarts all nodes with another flag.
    async fn restart_with(&self, flag: &str) -> Result<()> {
        for node in &self.trial.nodes {
            node.kill()?;
            node.change(|config| config.arguments.push(flag.into()));
            node.start()?;
        }
        self.wait_until_ready().await
    }

    async fn wait_until_ready(&self) -> Result<()> {
        self.trial.wait_for("cluster wait --for ready", |document| document["ok"] == true).await
    }

    fn logs(&self) -> String {
        self.trial.nodes.iter().map(|node| node.log()).collect()
    }
}

impl Tenant<'_> {
    pub async fn redis(&self, node: usize) -> Result<Connection> {
        let tls = self.cluster.public_ca.http_client_config(None)?;
        let mut connection =
            Connection::open_with_tls(address(node, self.cluster.trial.redis_port)?, tls).await?;
        connection.run(&format!("AUTH {}", self.token)).await?;
        Ok(connection)
    }

    pub fn dynamodb(&self, node: usize) -> Result<DynamoClient> {
        let client = DynamoClient::new(address(node, self.cluster.trial.dynamodb_port)?)
            .with_credentials(self.access_key.clone());
        Ok(client.with_tls(self.cluster.public_ca.http_client_config(None)?))
    }

    pub fn sqs(&self, node: usize) -> Result<SqsClient> {
        let client = SqsClient::new(address(node, self.cluster.trial.sqs_port)?)
            .with_credentials(self.access_key.clone());
        Ok(client.with_tls(self.cluster.public_ca.http_client_config(None)?))
    }

    pub fn s3(&self, node: usize) -> Result<S3Client> {
        let client = S3Client::new(address(node, self.cluster.trial.s3_port)?)
            .with_credentials(self.access_key.clone());
        Ok(client.with_tls(self.cluster.public_ca.http_client_config(None)?))
    }

    fn grpc(&self, node: usize) -> Result<Client> {
        let dir = self.cluster.trial.operator.home().join("trial");
        let [certificate, key] =
            ["crt", "key"].map(|extension| dir.join(&self.name).with_extension(extension));
        let dialer = Dialer::load(&dir.join("ca.crt"), Some((&certificate, &key)), None)?;
        Client::with_tls(&address(node, self.cluster.trial.port)?.to_string(), &dialer)
    }

    async fn http(&self, node: usize, path: &str) -> Result<http::HttpResponse> {
        let tls = http_client_config(&self.cluster.trial.operator.home().join("trial/ca.crt"), None)?;
        http::get_with_tls(
            &address(node, self.cluster.trial.http_port)?.to_string(),
            path,
            tls,
            Some(&self.token),
        )
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn users_stay_within_their_grants_and_quotas_and_are_audited() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("sharing").await?;
    public_data::check_switch(&cluster).await?;
    public_data::check_narrow_grants(&cluster).await?;
    audit::check(&cluster).await?;
    quotas::check_writers_stop(&cluster).await?;
    ports::check_certificate_replacement(&cluster).await
}
