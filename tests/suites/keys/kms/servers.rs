//! Starts the KMS servers for a test. A proxy in front of the HTTP servers injects faults.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use elastickv_kek::kms::KmsService::{self, Aws, Azure, Gcp, Pkcs11, Vault};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::process::{Process, ProcessConfig, run};
use elastickv_tests::scratch::Scratch;
use elastickv_tests::wait::{self, PermanentError, TIMEOUT};
use elastickv_tests::{conda, http, ports, python, workspace};
use serde::de::DeserializeOwned;

use super::softhsm::SoftHsm;
use crate::keys::common::replace_flags;

/// The name of a valid key that exists in every service.
pub const KEK: &str = "kek";

pub const HTTP_SERVICES: [KmsService; 4] = [Aws, Gcp, Vault, Azure];

/// Returns the URI of a key in one of [`HTTP_SERVICES`]. For PKCS#11, use [`KmsServers::uri`].
pub fn uri(service: KmsService, name: &str) -> String {
    let parent = match service {
        Aws => "arn:aws:kms:eu-west-1:123456789012:alias",
        Gcp => "projects/p/locations/global/keyRings/r/cryptoKeys",
        Vault => "transit",
        Azure => "test/keys",
        Pkcs11 => unreachable!("the URI depends on the directory of the token"),
    };
    format!("{}://{parent}/{name}", service.scheme())
}

pub struct KmsServers {
    /// Environment variables with the credentials and endpoints of all services. The endpoints point to the proxy.
    pub environment: BTreeMap<String, String>,
    proxy_address: String,
    vault_url: String,
    hsm: Option<SoftHsm>,
    processes: Vec<Process>,
    scratch: Arc<Scratch>,
}

impl KmsServers {
    pub async fn start(services: &[KmsService]) -> Result<Self> {
        let python = python::environment()?;
        let mut servers = Self {
            environment: BTreeMap::new(),
            proxy_address: ports::free()?.to_string(),
            vault_url: format!("https://{}", ports::free()?),
            hsm: None,
            processes: Vec::new(),
            scratch: Arc::new(Scratch::new("kms")?),
        };
        // If the test is killed, the scratch directory kills all processes whose command line contains this path. The
        // final slash is required for the match.
        let dir = format!("{}/", servers.dir().display());
        if services.contains(&Vault) {
            let vault = conda::find_or_install("vault", "vault")?;
            servers.start_vault(vault, &dir).await?;
        }
        if services.contains(&Pkcs11) {
            SoftHsm::require_packages()?;
            servers.hsm = Some(SoftHsm::create(servers.dir().join("hsm"), &python)?);
        }
        let script = workspace::root().join("tests/python/kms_server.py").display().to_string();
        let mut arguments =
            vec![script, dir.clone(), servers.proxy_address.clone(), servers.vault_url.clone()];
        arguments.extend(services.iter().map(|service| service.scheme().to_owned()));
        servers.spawn("proxy", python, arguments, "ready for calls").await?;
        servers.environment = servers.control("environment").await?;
        servers.environment.extend([("HOME".into(), dir), ("NO_PROXY".into(), "127.0.0.1".into())]);
        servers.environment.extend(servers.hsm.as_ref().map(SoftHsm::variable));
        Ok(servers)
    }

    async fn start_vault(&mut self, vault: PathBuf, dir: &str) -> Result<()> {
        for name in [KEK, "missing", "wrong-type", "derived"] {
            let policy = run(self.admin(&format!("kms policy {}", uri(Vault, name)))?.env("HOME", dir))?;
            fs::write(format!("{dir}{name}.policy"), policy)?;
        }
        // With clustering enabled, Vault would also listen on a second port.
        fs::write(format!("{dir}vault.hcl"), "disable_clustering = true")?;
        let mut arguments = ["server", "-dev-tls", "-dev-no-store-token", "-dev-root-token-id=root"]
            .map(String::from)
            .to_vec();
        arguments.extend([format!("-dev-tls-cert-dir={dir}"), format!("-config={dir}vault.hcl")]);
        arguments.push(self.vault_url.replace("https://", "-dev-listen-address="));
        self.spawn("vault", vault, arguments, "Root Token").await
    }

    /// Start a server, and wait until its log contains the text in `ready`.
    async fn spawn(
        &mut self,
        name: &str,
        binary: PathBuf,
        arguments: Vec<String>,
        ready: &str,
    ) -> Result<()> {
        let process = Process::new(ProcessConfig {
            name: name.to_owned(),
            binary,
            arguments: arguments.into_iter().map(OsString::from).collect(),
            environment: vec![("HOME".to_owned(), self.dir().into())],
            log: self.dir().join(format!("{name}.log")),
        });
        process.start()?;
        wait::until(&format!("{name} to start"), TIMEOUT, || async {
            ensure!(process.ended().is_none(), PermanentError(process.log_tail()));
            ensure!(process.log().contains(ready), process.log_tail());
            Ok(())
        })
        .await?;
        self.processes.push(process);
        Ok(())
    }

    pub fn hsm(&self) -> &SoftHsm {
        self.hsm.as_ref().expect("the servers were started without PKCS#11")
    }

    pub fn uri(&self, service: KmsService, name: &str) -> String {
        if service == Pkcs11 { self.hsm().uri(name) } else { uri(service, name) }
    }

    /// The same services behind another proxy, which has its own faults. It works as long as `self` exists.
    pub async fn with_new_proxy(&self) -> Result<Self> {
        let proxy_address = ports::free()?.to_string();
        self.control::<()>(&format!("listen?address={proxy_address}")).await?;
        let mut environment = self.environment.clone();
        environment
            .values_mut()
            .for_each(|value| *value = value.replace(&self.proxy_address, &proxy_address));
        let (vault_url, scratch) = (self.vault_url.clone(), self.scratch.clone());
        let hsm = self.hsm.as_ref().map(SoftHsm::with_faults);
        Ok(Self { environment, proxy_address, vault_url, hsm, processes: Vec::new(), scratch })
    }

    pub fn dir(&self) -> &Path {
        self.scratch.path()
    }

    /// Make new clients bypass the proxy and connect directly to Vault, with TLS.
    pub fn connect_to_vault_directly(&mut self) {
        self.environment.insert("VAULT_ADDR".to_owned(), self.vault_url.clone());
    }

    pub async fn control<T: DeserializeOwned>(&self, page: &str) -> Result<T> {
        let response = http::get(&self.proxy_address, &format!("/control/{page}")).await?;
        serde_json::from_str(&response.body).with_context(|| format!("{page}: {response:?}"))
    }

    /// Let `after` calls succeed, and inject the fault into all later calls. Also reset the counters of
    /// [`Self::calls`].
    pub async fn set_fault(&self, service: KmsService, fault: &str, after: usize) -> Result<()> {
        let page = format!("fault?service={}&fault={fault}&after={after}", service.scheme());
        self.control::<(usize, usize)>(&page).await.map(drop)
    }

    /// Returns the total number of calls, and the number of calls that got a fault.
    pub async fn calls(&self, service: KmsService) -> Result<(usize, usize)> {
        self.control(&format!("calls?service={}", service.scheme())).await
    }

    /// Prepares an `elastickv-admin` command. Its environment contains only the variables for these servers.
    pub fn admin(&self, line: &str) -> Result<Command> {
        let mut command = Command::new(workspace::admin()?);
        command.env_clear().envs(&self.environment).args(line.split(' '));
        Ok(command)
    }

    /// Prepare an encrypted cluster whose nodes have the credentials for all services. The KEK is still a file.
    pub async fn prepare(&self, config: ClusterConfig) -> Result<Cluster> {
        let cluster = config.encrypted().prepare().await?;
        for node in cluster.nodes() {
            let mut environment = self.environment.clone();
            if let Some(hsm) = &self.hsm {
                environment
                    .extend([hsm.copy_to(cluster.scratch().join(format!("hsm-{}", node.name)))?.variable()]);
            }
            let variables = environment.into_iter().map(|(name, value)| (name, value.into()));
            node.process.change(|config| config.environment.extend(variables));
        }
        Ok(cluster)
    }

    pub async fn start_cluster(&self, config: ClusterConfig, service: KmsService) -> Result<Cluster> {
        let cluster = self.prepare(config).await?;
        set_kek_flags(&cluster, &[format!("--kek={}", self.uri(service, KEK))]);
        cluster.start_all()?;
        cluster.settle(TIMEOUT).await?;
        Ok(cluster)
    }
}

/// Replace `--kek` and `--kek-previous` for the next start of all nodes.
pub fn set_kek_flags(cluster: &Cluster, flags: &[String]) {
    for node in cluster.nodes() {
        replace_flags(&node.process, &["--kek"], flags.iter().map(OsString::from).collect());
    }
}
