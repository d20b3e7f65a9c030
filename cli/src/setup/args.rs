//! `elastickv-admin cluster init` and `cluster add`

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, ValueHint};
use elastickv_types::{ClusterName, NodeName, PeerAddress};

use super::bundles::{BUNDLED_KEK, KEK_FILE, SEALED_KEK};
use crate::args::{ChangeArgs, ConsentArgs};

pub const DEFAULT_PORT: u16 = 50051;

pub(crate) const INIT_HELP: &str = "\
The command writes a certificate authority, a directory for each node, your own
certificate, and a first file for `cluster apply`. It also adds a context with the
name of the cluster. It contacts no node. The cluster uses TLS, and encrypts its
data from the first write on.

If several nodes have the same host, each further node gets the next ports.

Examples:
  elastickv-admin cluster init prod n1=a.example.com n2=b.example.com n3=c.example.com \\
      --kek vault-transit://transit/elastickv --also-host kv.example.com
  elastickv-admin cluster init prod n1=10.0.0.11 n2=10.0.0.12 n3=10.0.0.13 --generate-kek \\
      --generate-recovery-key
  elastickv-admin cluster init trial n1=localhost n2=localhost n3=localhost \\
      --generate-kek --kek-in bundle";

pub(crate) const ADD_HELP: &str = "\
With --dir, the command first writes the files of the new node. It waits until
you have started the node, adds it, and waits until it has the data. If the
command is interrupted, run it again.

By default, the node gets a vote if the cluster has fewer than three voters or
an even number of them. A node without a vote still stores ranges and serves
clients.

Examples:
  elastickv-admin cluster add n4=10.0.0.14 --dir prod
  elastickv-admin cluster add n4=10.0.0.14 --dir prod --no-wait    only write the files
  elastickv-admin cluster add n4=10.0.0.14:50051 --voter           the node runs with --join";

/// `NAME=HOST` or `NAME=HOST:PORT`.
#[derive(Clone, Debug)]
pub struct NewNode {
    pub name: NodeName,
    /// An IPv6 address has its brackets.
    pub host: String,
    pub port: Option<u16>,
}

impl NewNode {
    pub fn address(&self, default_port: u16) -> Option<PeerAddress> {
        format!("{}:{}", self.host, self.port.unwrap_or(default_port)).parse().ok()
    }
}

fn uri_of_place(place: &str) -> Result<String, &'static str> {
    let in_directory = format!("file:{}/{KEK_FILE}", place.trim_end_matches('/'));
    match place {
        "tpm" => Ok(SEALED_KEK.to_owned()),
        "bundle" => Ok(BUNDLED_KEK.to_owned()),
        _ if place.starts_with('/')
            && place.chars().all(|letter| letter.is_alphanumeric() || "/-_.".contains(letter)) =>
        {
            Ok(in_directory)
        }
        _ => Err("expected tpm, bundle, or an absolute path without spaces or special characters"),
    }
}

fn parse_zone(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.is_empty()
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter));
    is_valid.then(|| text.to_owned()).ok_or("expected letters, digits, '-', '_' or '.', such as eu-west-1a")
}

impl FromStr for NewNode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || "expected NAME=HOST or NAME=HOST:PORT, such as n1=10.0.0.11".to_owned();
        let (name, address) = text.split_once('=').ok_or_else(invalid)?;
        let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| invalid())?)),
            None => (address, None),
        };
        let node =
            Self { name: name.parse().map_err(|error| format!("{error}"))?, host: host.to_owned(), port };
        node.address(DEFAULT_PORT).map(|_| node).ok_or_else(invalid)
    }
}

#[derive(Args, Debug, Clone)]
pub struct InitArgs {
    /// Name of the cluster
    pub name: ClusterName,
    /// The first nodes; three survive the loss of one. The default port is 50051
    #[arg(value_name = "NAME=HOST[:PORT]", required = true)]
    pub nodes: Vec<NewNode>,
    /// The zones of the nodes, in the same order. Voters and replicas spread over the zones
    #[arg(long, value_name = "ZONES", value_delimiter = ',', value_parser = parse_zone)]
    pub zones: Vec<String>,
    /// Key encryption key (KEK) of the nodes: a KMS URI or file:/path; see `kms list-schemes`
    // Not parsed by clap: a user may pass the secret itself by mistake, and clap would print the value in its error.
    #[arg(long, value_name = "URI", required_unless_present = "generate_kek", value_hint = ValueHint::Other)]
    pub kek: Option<String>,
    /// Create a KEK file, apart from the directories of the nodes
    #[arg(long, conflicts_with = "kek")]
    pub generate_kek: bool,
    /// Where the nodes keep the generated KEK: tpm (the default: a systemd credential), a directory on another disk, or bundle (beside the data, so a stolen disk reveals everything)
    #[arg(long, value_name = "PLACE", conflicts_with = "kek", value_parser = uri_of_place, value_hint = ValueHint::Other)]
    pub kek_in: Option<String>,
    /// Do not test the KEK, because only the nodes can reach it
    #[arg(long, conflicts_with = "generate_kek")]
    pub no_kek_check: bool,
    /// Create a recovery key, whose private half opens the backups even if the KEK is lost
    #[arg(long)]
    pub generate_recovery_key: bool,
    /// The public half of a recovery key that you have made with age-keygen; can be repeated
    // Not parsed by clap, which would print a private key in its error.
    #[arg(long, value_name = "KEY", value_delimiter = ',', value_hint = ValueHint::Other)]
    pub recovery_key: Vec<String>,
    /// Directory for the files; it must be missing or empty (default: the name of the cluster)
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub dir: Option<PathBuf>,
    /// Data directory, which must exist on each node (default: /var/lib/elastickv; on loopback, `data` in the directory of the node)
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub data_dir: Option<String>,
    /// Another name under which clients reach the nodes, such as that of a load balancer; can be repeated
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_hint = ValueHint::Hostname)]
    pub also_host: Vec<String>,
    /// Port for Redis clients; 0 turns it off
    #[arg(long, value_name = "PORT", default_value_t = 6379)]
    pub redis_port: u16,
    /// Port for Redis Cluster clients; 0 turns it off, and so does --redis-port 0
    #[arg(long, value_name = "PORT", default_value_t = 7379)]
    pub redis_cluster_port: u16,
    /// Port for DynamoDB clients; 0 turns it off
    #[arg(long, value_name = "PORT", default_value_t = 8000)]
    pub dynamodb_port: u16,
    /// Port for SQS clients; 0 turns it off
    #[arg(long, value_name = "PORT", default_value_t = 9324)]
    pub sqs_port: u16,
    /// Port for S3 clients; 0 turns it off
    #[arg(long, value_name = "PORT", default_value_t = 9000)]
    pub s3_port: u16,
    /// Port for /metrics, /healthz and /readyz; 0 turns it off
    #[arg(long, value_name = "PORT", default_value_t = 50080)]
    pub http_port: u16,
    #[command(flatten)]
    pub consent: ConsentArgs,
}

#[derive(Args, Debug, Clone)]
pub struct AddNodeArgs {
    /// The new node. The default port is 50051
    #[arg(value_name = "NAME=HOST[:PORT]")]
    pub new_node: NewNode,
    /// Directory that `cluster init` has written; the files of the new node are added to it
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub dir: Option<PathBuf>,
    /// The zone of the node
    #[arg(long, value_name = "ZONE", requires = "dir", value_parser = parse_zone)]
    pub zone: Option<String>,
    /// The KEK of the node, if the cluster has replaced its KEK; later nodes get it too
    #[arg(long, value_name = "URI", requires = "dir", value_hint = ValueHint::Other)]
    pub kek: Option<String>,
    /// Give the node a vote
    #[arg(long)]
    pub voter: bool,
    /// Give the node no vote, until it must replace a voter
    #[arg(long, conflicts_with = "voter")]
    pub learner: bool,
    /// Do not wait for the node. With --dir, only write its files; otherwise, add it without a vote
    #[arg(long)]
    pub no_wait: bool,
    #[command(flatten)]
    pub change: ChangeArgs,
}
