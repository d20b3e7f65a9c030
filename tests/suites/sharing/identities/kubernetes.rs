//! A real OpenID Connect issuer: the API server of Kubernetes, with its service accounts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use elastickv_tests::certificates::TestCa;
use elastickv_tests::process::{self, Process, ProcessConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{conda, ports};
use rcgen::{KeyPair, SignatureAlgorithm};
use serde_json::Value;

const PACKAGES: &str = "kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd";

pub struct Kubernetes {
    pub url: String,
    pub ca: PathBuf,
    pub server: Process,
    _etcd: Process,
    programs: PathBuf,
    dir: PathBuf,
    key: KeyPair,
}

fn start_process(programs: &Path, dir: &Path, name: &str, arguments: &str) -> Result<Process> {
    let process = Process::new(ProcessConfig {
        name: name.to_owned(),
        binary: programs.join(name),
        arguments: arguments.split_whitespace().map(Into::into).collect(),
        environment: Vec::new(),
        log: dir.join(format!("{name}.log")),
    });
    process.start()?;
    Ok(process)
}

fn new_signing_key(dir: &Path, algorithm: &'static SignatureAlgorithm) -> Result<KeyPair> {
    let key = KeyPair::generate_for(algorithm)?;
    fs::write(dir.join("accounts.key"), key.serialize_pem())?;
    fs::write(dir.join("accounts.pub"), key.public_key_pem())?;
    Ok(key)
}

impl Kubernetes {
    pub fn install() -> Result<PathBuf> {
        conda::install(PACKAGES)
    }

    /// It has the service accounts `web`, `batch` and `dba`.
    pub async fn start(home: &Path) -> Result<Self> {
        let programs = Self::install()?;
        let dir = home.join("kubernetes");
        let authority = TestCa::new(&dir)?;
        authority.issue_for_hosts("api", &["127.0.0.1"])?;
        fs::write(dir.join("tokens"), "secret,admin,admin,system:masters\n")?;
        let key = new_signing_key(&dir, &rcgen::PKCS_ECDSA_P256_SHA256)?;
        let at = dir.display();
        let clients = format!("http://127.0.0.1:{}", ports::free()?.port());
        let arguments = format!(
            "--data-dir {at}/etcd --unsafe-no-fsync --listen-client-urls {clients} --advertise-client-urls {clients} \
             --listen-peer-urls http://127.0.0.1:{}",
            ports::free()?.port()
        );
        let _etcd = start_process(&programs, &dir, "etcd", &arguments)?;
        let port = ports::free()?.port();
        let url = format!("https://127.0.0.1:{port}");
        let arguments = format!(
            "--etcd-servers {clients} --bind-address 127.0.0.1 --secure-port {port} --advertise-address 10.0.0.1 \
             --endpoint-reconciler-type none --tls-cert-file {at}/api.crt --tls-private-key-file {at}/api.key \
             --token-auth-file {at}/tokens --authorization-mode RBAC --service-cluster-ip-range 10.1.0.0/24 \
             --service-account-issuer {url} --service-account-jwks-uri {url}/openid/v1/jwks \
             --service-account-signing-key-file {at}/accounts.key --service-account-key-file {at}/accounts.pub"
        );
        let server = start_process(&programs, &dir, "kube-apiserver", &arguments)?;
        let started = Self { url, ca: authority.certificate(), server, _etcd, programs, dir, key };
        started.wait_for("get --raw /readyz").await?;
        started.wait_for("get namespace default").await?;
        for account in ["web", "batch", "dba"] {
            started.kubectl(&format!("create serviceaccount {account}"))?;
        }
        Ok(started)
    }

    /// Lets anyone read the public keys, as the guide says.
    pub async fn publish_keys(&self) -> Result<()> {
        self.kubectl(
            "create clusterrolebinding public-keys --clusterrole system:service-account-issuer-discovery \
             --group system:unauthenticated",
        )?;
        self.wait_for("get --raw /openid/v1/jwks --as system:anonymous").await
    }

    /// The server forgets its old key.
    pub async fn rotate_key(&mut self, algorithm: &'static SignatureAlgorithm) -> Result<()> {
        self.server.kill()?;
        self.key = new_signing_key(&self.dir, algorithm)?;
        self.server.start()?;
        self.wait_for("get --raw /readyz").await
    }

    pub fn token(&self, account: &str, audience: &str) -> Result<String> {
        Ok(self.kubectl(&format!("create token {account} --audience {audience}"))?.trim().to_owned())
    }

    /// Changes claims of a token, and signs it with the server's first key. The server itself issues no token for less
    /// than ten minutes.
    pub fn sign_again(&self, token: &str, changes: Value) -> Result<String> {
        let message = changed_message(token, 1, changes)?;
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, self.key.serialized_der())?;
        let signature = key.sign(&SystemRandom::new(), message.as_bytes())?;
        Ok(format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
    }

    pub fn public_key(&self) -> String {
        self.key.public_key_pem()
    }

    /// The program and the flags for the administrator.
    pub fn kubectl_line(&self) -> String {
        let Self { programs, url, ca, dir, .. } = self;
        let [programs, ca, dir] = [programs, ca, dir].map(|path| path.display());
        format!(
            "{programs}/kubectl --server {url} --certificate-authority {ca} --token secret --cache-dir {dir}/cache"
        )
    }

    fn kubectl(&self, line: &str) -> Result<String> {
        process::run(Command::new("sh").arg("-c").arg(format!("{} {line}", self.kubectl_line())))
    }

    async fn wait_for(&self, line: &str) -> Result<()> {
        let waiting = wait::until(line, TIMEOUT * 3, async || self.kubectl(line).map(drop));
        waiting.await.with_context(|| self.server.log_tail())
    }
}

/// The signed text of a token, with changes in its header (part 0) or in its claims (part 1).
pub fn changed_message(token: &str, part: usize, changes: Value) -> Result<String> {
    let mut parts = Vec::from_iter(token.split('.').take(2).map(str::to_owned));
    let mut json: Value = serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(&parts[part])?)?;
    for (name, value) in changes.as_object().context("no object")? {
        json[name] = value.clone();
    }
    parts[part] = BASE64_URL_SAFE_NO_PAD.encode(json.to_string());
    Ok(parts.join("."))
}
