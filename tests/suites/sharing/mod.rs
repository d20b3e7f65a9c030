//! Several users share a cluster from `cluster init`, with data groups, a backup schedule and a public certificate.

mod agreement;
mod attacks;
mod audit;
mod clients;
mod deliveries;
mod full_user;
mod identities;
mod journal;
mod ports;
mod previews;
mod public_data;
mod quotas;
mod settings;
mod settings_file;

use std::fs;
use std::ops::Deref;

use anyhow::Result;
use elastickv_tests::certificates::{CertificateFiles, TestCa};
use elastickv_tests::test_slots;

pub use self::quotas::Protocol;
use crate::artifacts::setup::{Account, GENERATED_KEK, Trial, YES, address};

const HOSTS: [&str; 3] = ["127.0.0.11", "127.0.0.12", "127.0.0.13"];

pub struct SharedCluster {
    pub trial: Trial,
    /// It has issued only the certificate of the client ports.
    pub public_ca: TestCa,
}

pub struct Tenant<'a> {
    cluster: &'a SharedCluster,
    account: Account,
}

impl SharedCluster {
    pub async fn start(label: &str) -> Result<Self> {
        Self::with_kek(label, GENERATED_KEK).await
    }

    async fn with_kek(label: &str, kek_flags: &str) -> Result<Self> {
        let mut trial = Trial::new(label)?;
        trial.run(&trial.init_line_with("trial", 3, kek_flags))?;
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
        trial.create_data_group()?;
        trial
            .run(&format!("backup schedule file://{}/backups --every 5s", trial.operator.home().display()))?;
        Ok(Self { trial, public_ca })
    }

    pub fn add_user(&self, name: &str, grants: &str) -> Result<Tenant<'_>> {
        let mut account = self.trial.account(&self.trial.add_user(name, grants)?)?;
        account.client_port_tls = self.public_ca.http_client_config(None)?;
        Ok(Tenant { cluster: self, account })
    }

    /// Restarts all nodes with another flag.
    async fn restart_with(&self, flag: &str) -> Result<()> {
        for node in &self.trial.nodes {
            node.change(|config| config.arguments.push(flag.into()));
        }
        self.restart().await
    }

    async fn restart(&self) -> Result<()> {
        for node in &self.trial.nodes {
            node.kill()?;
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

impl Deref for Tenant<'_> {
    type Target = Account;

    fn deref(&self) -> &Account {
        &self.account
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
