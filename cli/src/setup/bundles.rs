//! The directory that `cluster init` writes. Each node has a *bundle* in it, with all files that the node needs.
//!
//! ```text
//! settings.yaml, its schema       a first file for `cluster apply`
//! cluster.yaml                    what a new bundle must contain
//! ca.crt ca.key                   the certificate authority
//! operator.crt operator.key       the identity in the context
//! access.yaml                     copied into each bundle
//! kek                             a generated KEK; it is in the bundles only if the operator has chosen that
//! recovery-key.txt                a generated private recovery key, until the operator has moved it offline
//! nodes/NAME/elastickv.yaml …     a bundle
//! ```

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use elastickv_kek::{Kek, KekUri};
use elastickv_repository::RecoveryKey;
use elastickv_sys::private_files::{self, OthersAccess};
use elastickv_sys::random::SystemRandom;
use elastickv_types::{ClusterName, NodeName, PeerAddress};
use serde::{Deserialize, Serialize};
use serde_yaml::{Mapping, Value};

use super::args::{DEFAULT_PORT, NewNode};
use super::reports::BundleView;
use crate::certs::args::NodeCertificateArgs;
use crate::error::{CliError, Code};
use crate::runner::file_error;
use crate::{certs, local_files};

pub const ACCESS_FILE: &str = "access.yaml";
pub const KEK_FILE: &str = "kek";
pub const RECOVERY_KEY_FILE: &str = "recovery-key.txt";
/// The server resolves this URI in the directory of its configuration.
pub const BUNDLED_KEK: &str = "file:./kek";
/// systemd decrypts the credential to this place in memory.
pub const SEALED_KEK: &str = "file:/run/credentials/elastickv.service/kek";
const UNIT_SETTINGS: &str =
    "[Service]\nLoadCredentialEncrypted=kek:/etc/elastickv/kek.cred\nDeviceAllow=/dev/tpmrm0 rw\n";
pub const CERTIFICATE_DAYS: u32 = 365;
const PLAN_FILE: &str = "cluster.yaml";
const MAX_FILE_BYTES: u64 = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct ClusterPlan {
    pub name: ClusterName,
    pub kek: String,
    /// Whether the directory has the KEK.
    pub generated_kek: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recovery_keys: Vec<RecoveryKey>,
    pub data_dir: Option<String>,
    pub also_hosts: Vec<String>,
    /// Zero turns a port off.
    pub redis_port: u16,
    #[serde(default)]
    pub redis_cluster_port: u16,
    pub dynamodb_port: u16,
    pub sqs_port: u16,
    pub s3_port: u16,
    pub http_port: u16,
    pub nodes: Vec<PlannedNode>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct PlannedNode {
    pub name: NodeName,
    pub address: PeerAddress,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    /// The number of earlier nodes on the same host. It is added to the ports.
    port_offset: u16,
}

impl PlannedNode {
    fn host(&self) -> &str {
        self.address.as_str().rsplit_once(':').map_or("", |(host, _)| host)
    }

    fn bare_host(&self) -> &str {
        self.host().trim_matches(['[', ']'])
    }

    pub fn is_local(&self) -> bool {
        self.host() == "localhost" || self.bare_host().parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// The advertised address may belong to a router, so a remote node listens on all its interfaces.
    fn listen_host(&self) -> &str {
        match self.host() {
            host if self.is_local() => host,
            host if host.starts_with('[') => "[::]",
            _ => "0.0.0.0",
        }
    }

    fn own_port(&self) -> Option<u16> {
        self.address.as_str().rsplit(':').next()?.parse().ok()
    }

    fn port(&self, first: u16) -> Option<u16> {
        (first > 0).then(|| first.saturating_add(self.port_offset))
    }

    pub fn bundle(&self, dir: &Path) -> PathBuf {
        dir.join("nodes").join(self.name.as_str())
    }
}

impl ClusterPlan {
    pub fn load(dir: &Path) -> Result<Self, CliError> {
        let path = dir.join(PLAN_FILE);
        let invalid = |error: &dyn std::fmt::Display| {
            CliError::new(Code::LocalFile, format!("{}: {error}", path.display()))
                .hint("pass the directory that `cluster init` has written, or omit --dir")
        };
        let bytes = private_files::read(&path, OthersAccess::Read, MAX_FILE_BYTES)
            .map_err(|error| invalid(&error))?;
        serde_yaml::from_slice(&bytes).map_err(|error| invalid(&error))
    }

    pub fn save(&self, dir: &Path) -> Result<(), CliError> {
        let text =
            yaml("# `elastickv-admin cluster add` uses this file for new nodes. No node reads it.", self)?;
        local_files::replace(&dir.join(PLAN_FILE), text.as_bytes()).map_err(file_error(dir.display()))
    }

    pub fn add(&mut self, new: &NewNode, zone: Option<&String>) -> Result<PlannedNode, CliError> {
        let port_offset =
            self.nodes.iter().filter(|node| node.host() == new.host).count().try_into().unwrap_or(u16::MAX);
        let invalid = |text| CliError::new(Code::Usage, text).hint("choose another name or address");
        let address = new.address(DEFAULT_PORT.saturating_add(port_offset));
        let address = address.ok_or_else(|| invalid(format!("{} is not a host", new.host)))?;
        for PlannedNode { name, address: taken, .. } in &self.nodes {
            if *name == new.name {
                return Err(invalid(format!("the name {name} is already used for {taken}")));
            } else if name.full_id().short() == new.name.full_id().short() {
                return Err(invalid(format!("the names {name} and {} have the same short id", new.name)));
            } else if *taken == address {
                return Err(invalid(format!("{name} already has the address {address}")));
            }
        }
        let node = PlannedNode { name: new.name.clone(), address, zone: zone.cloned(), port_offset };
        self.check_ports(&node)?;
        self.nodes.push(node.clone());
        Ok(node)
    }

    /// A node cannot start if it shares a port with itself, or with another node on its host.
    fn check_ports(&self, new: &PlannedNode) -> Result<(), CliError> {
        let mut users = BTreeMap::new();
        for node in self.nodes.iter().filter(|node| node.host() == new.host()).chain([new]) {
            let ports = [
                ("gRPC", node.own_port()),
                ("Redis", node.port(self.redis_port)),
                ("Redis Cluster", node.port(self.redis_cluster_port)),
                ("DynamoDB", node.port(self.dynamodb_port)),
                ("SQS", node.port(self.sqs_port)),
                ("S3", node.port(self.s3_port)),
                ("HTTP", node.port(self.http_port)),
            ];
            for (protocol, port) in ports {
                let user = format!("{protocol} on {}", node.name);
                if let Some(port) = port
                    && let Some(other) = users.insert(port, user.clone())
                {
                    let hint = "choose other ports, or turn one off with 0; each further node of a host adds 1 to them";
                    return Err(CliError::new(
                        Code::Usage,
                        format!("{other} and {user} both need port {port}"),
                    )
                    .hint(hint));
                }
            }
        }
        Ok(())
    }

    pub fn view(&self, dir: &Path, node: &PlannedNode) -> BundleView {
        let address = |first| Some(format!("{}:{}", node.host(), node.port(first)?));
        BundleView {
            node: node.name.to_string(),
            address: node.address.to_string(),
            redis: address(self.redis_port),
            redis_cluster: address(self.redis_cluster_port),
            dynamodb: address(self.dynamodb_port),
            sqs: address(self.sqs_port),
            s3: address(self.s3_port),
            dir: node.bundle(dir).display().to_string(),
            local: node.is_local(),
            kek_commands: self.kek_commands(dir, node),
        }
    }

    /// The KEK goes through a pipe, so that it never touches the node's main disk.
    fn kek_commands(&self, dir: &Path, node: &PlannedNode) -> Vec<String> {
        let source = dir.join(KEK_FILE).display().to_string();
        let ssh = format!("ssh root@{}", node.bare_host());
        match self.kek.trim_start_matches("file:") {
            _ if !self.generated_kek || self.kek == BUNDLED_KEK => Vec::new(),
            _ if self.kek == SEALED_KEK => vec![
                format!(
                    "{ssh} systemd-creds encrypt --with-key=tpm2 --name=kek - /etc/elastickv/kek.cred < {source}"
                ),
                format!(
                    "{ssh} 'install -Dm644 -t /etc/systemd/system/elastickv.service.d /etc/elastickv/kek.conf && systemctl daemon-reload'"
                ),
            ],
            path if node.is_local() => vec![format!("install -Dm400 {source} {path}")],
            path => vec![format!("{ssh} install -Dm400 -o elastickv /dev/stdin {path} < {source}")],
        }
    }

    /// The version in the label of the KEK. `None` if only the nodes can read the KEK.
    pub fn kek_version(&self, dir: &Path) -> Result<Option<String>, CliError> {
        let uri = if self.generated_kek { KekUri::File(dir.join(KEK_FILE)) } else { self.kek.parse()? };
        Ok(match &uri {
            KekUri::Kms(uri) => Some(uri.fingerprint()),
            _ => Kek::open(&uri, SystemRandom::shared()).ok().map(|kek| kek.label().version),
        })
    }

    /// Fails if an existing bundle has another KEK than the plan.
    pub fn check_bundle(&self, dir: &Path, node: &PlannedNode) -> Result<(), CliError> {
        let bundle = node.bundle(dir);
        let read = |path: PathBuf| private_files::read(&path, OthersAccess::Read, MAX_FILE_BYTES).ok();
        let settings = read(bundle.join("elastickv.yaml"))
            .and_then(|bytes| serde_yaml::from_slice::<Mapping>(&bytes).ok());
        let names_other =
            settings.is_some_and(|settings| settings.get("kek").and_then(Value::as_str) != Some(&self.kek));
        let has_other = read(bundle.join(KEK_FILE))
            .is_some_and(|kek| !self.generated_kek || Some(kek) != read(dir.join(KEK_FILE)));
        if names_other || has_other {
            return Err(CliError::new(
                Code::KekMismatch,
                format!("{} was written for an earlier KEK", bundle.display()),
            )
            .hint("correct kek in its elastickv.yaml, and delete or replace its file kek"));
        }
        Ok(())
    }

    /// The checks of [`Self::write_bundle`].
    pub fn check_new_bundle(&self, dir: &Path, node: &PlannedNode) -> Result<(), CliError> {
        let bundle = node.bundle(dir);
        if local_files::exists(&bundle) {
            return Err(CliError::new(
                Code::CredentialExists,
                format!("{} already exists", bundle.display()),
            ));
        }
        private_files::check_writable_directory(&bundle).map_err(file_error(bundle.display()))?;
        certs::issue::Authority::load(dir).map(drop)
    }

    /// A founder creates the cluster together with all nodes of the plan. Any other node joins.
    pub fn write_bundle(
        &self,
        dir: &Path,
        node: &PlannedNode,
        is_founder: bool,
        now_ms: u64,
    ) -> Result<(), CliError> {
        self.check_new_bundle(dir, node)?;
        let bundle = node.bundle(dir);
        let write = || {
            let certificate = NodeCertificateArgs {
                consent: Default::default(),
                name: node.name.clone(),
                cluster_name: self.name.clone(),
                dir: dir.to_owned(),
                host: [&[node.bare_host().to_owned()], &self.also_hosts[..]].concat(),
                days: CERTIFICATE_DAYS,
            };
            certs::issue::node(&certificate, (&bundle, "node"), now_ms)?;
            for name in
                ["ca.crt", ACCESS_FILE].into_iter().chain((self.kek == BUNDLED_KEK).then_some(KEK_FILE))
            {
                let original = dir.join(name);
                let content = private_files::read(&original, OthersAccess::Read, MAX_FILE_BYTES);
                let content = content.map_err(file_error(original.display()))?;
                private_files::create(&bundle.join(name), &content).map_err(file_error(bundle.display()))?;
            }
            if self.kek == SEALED_KEK {
                private_files::create(&bundle.join("kek.conf"), UNIT_SETTINGS.as_bytes())
                    .map_err(file_error(bundle.display()))?;
            }
            // A node never creates its data directory. One on another machine comes from the service manager.
            if Path::new(self.data_dir(node)).is_relative() {
                local_files::create_private_directory(&bundle.join(self.data_dir(node)))
                    .map_err(file_error(bundle.display()))?;
            }
            let header =
                "# `man elastickv` lists all settings. Relative paths start at the directory of this file.";
            let settings = yaml(header, &self.settings(node, is_founder))?;
            private_files::create(&bundle.join("elastickv.yaml"), settings.as_bytes())
                .map_err(file_error(bundle.display()))
        };
        write().inspect_err(|_| drop(local_files::remove_directory(&bundle)))
    }

    fn data_dir(&self, node: &PlannedNode) -> &str {
        self.data_dir.as_deref().unwrap_or(if node.is_local() { "data" } else { "/var/lib/elastickv" })
    }

    fn settings(&self, node: &PlannedNode, is_founder: bool) -> Mapping {
        let listen = |port: Option<u16>| {
            port.map_or("off".to_owned(), |port| format!("{}:{port}", node.listen_host()))
        };
        let founders: Vec<_> =
            self.nodes.iter().map(|node| format!("{}={}", node.name, node.address)).collect();
        let settings: [(&str, Value); 19] = [
            ("node-name", node.name.as_str().into()),
            ("cluster-name", self.name.to_string().into()),
            ("data-dir", self.data_dir(node).into()),
            ("advertise", node.address.as_str().into()),
            ("listen", listen(node.own_port()).into()),
            ("redis-listen", listen(node.port(self.redis_port)).into()),
            ("redis-cluster-listen", listen(node.port(self.redis_cluster_port)).into()),
            ("dynamodb-listen", listen(node.port(self.dynamodb_port)).into()),
            ("sqs-listen", listen(node.port(self.sqs_port)).into()),
            ("s3-listen", listen(node.port(self.s3_port)).into()),
            ("http-listen", listen(node.port(self.http_port)).into()),
            if is_founder { ("bootstrap-members", founders.join(",").into()) } else { ("join", true.into()) },
            ("tls-ca", "ca.crt".into()),
            ("tls-cert", "node.crt".into()),
            ("tls-key", "node.key".into()),
            ("access-file", ACCESS_FILE.into()),
            ("encryption-enabled", true.into()),
            ("require-encryption", true.into()),
            ("kek", self.kek.as_str().into()),
        ];
        let zone = node.zone.as_ref().map(|zone| ("locality", format!("zone={zone}").into()));
        let choice = (self.kek == BUNDLED_KEK).then(|| ("accept-kek-beside-data", true.into()));
        let keys = Vec::from_iter(self.recovery_keys.iter().map(ToString::to_string)).join(",");
        let recovery = (!keys.is_empty()).then(|| ("recovery-keys", keys.into()));
        settings
            .into_iter()
            .chain(recovery)
            .chain(choice)
            .chain(zone)
            .map(|(name, value)| (name.into(), value))
            .collect()
    }
}

fn yaml(header: &str, content: &impl Serialize) -> Result<String, CliError> {
    let text =
        serde_yaml::to_string(content).map_err(|error| CliError::new(Code::Unexpected, error.to_string()))?;
    Ok(format!("{header}\n{text}"))
}
