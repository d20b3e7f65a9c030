//! `elastickv-admin certs …`

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueHint};
use elastickv_types::{ClusterName, NodeName};

use crate::args::{ConsentArgs, ExpectArgs, duration};

const LEGEND: &str = "\
These commands create a certificate authority (CA) and certificates for tests
and small clusters. If you use your own CA instead, each node certificate must
allow server and client authentication. It must also contain the host names of
the node and the URI elastickv:node:CLUSTER/NAME. Client certificates must allow
client authentication. The common name (CN) identifies the client.

The files of the CA are ca.crt and ca.key. A certificate is written to NAME.crt
and NAME.key, a token to NAME.token, and the secret of an access key to
NAME.secret. Existing files are never overwritten, except by `certs renew`. Only the owner can read the
key, token and secret files.

Examples:
  elastickv-admin certs ca --dir certs
  elastickv-admin certs node n1 --cluster-name prod --dir certs --host 10.0.0.11
  elastickv-admin certs client alice --dir certs
  elastickv-admin certs token backup --dir certs";

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = LEGEND)]
pub enum CertsCommand {
    /// Create a certificate authority (CA)
    #[command(after_help = "\
Do not store ca.key on the nodes. Anyone who has this key can create a
certificate for any identity.

Examples:
  elastickv-admin certs ca --dir certs
  elastickv-admin certs ca --dir certs --name 'prod-tokyo' --days 3650")]
    Ca(CaArgs),

    /// Create a node certificate
    #[command(after_help = "\
Examples:
  elastickv-admin certs node n1 --cluster-name prod --dir certs
  elastickv-admin certs node n1 --cluster-name prod --host 10.0.0.11,n1.example.com --days 90")]
    Node(NodeCertificateArgs),

    /// Create a client certificate, and print an entry for the access file
    #[command(after_help = "\
Examples:
  elastickv-admin certs client alice --dir certs")]
    Client(ClientCertificateArgs),

    /// Create a token, and print an entry for the access file
    #[command(after_help = "\
Servers store only the hash of a token. Anyone who can read the token file can
use the token.

Examples:
  elastickv-admin certs token backup --dir certs")]
    Token(TokenArgs),

    /// Create an access key for DynamoDB, SQS and S3, and print an entry for the access file
    #[command(after_help = "\
The name is the access key id, and the file contains the secret access key.
Every node needs a copy of the file, beside its access file.

Examples:
  elastickv-admin certs access-key orders --dir certs")]
    AccessKey(TokenArgs),

    /// Renew the certificates of the running nodes, your own, and those in the directory of the CA
    #[command(after_help = "\
The names and the keys stay the same, and no private key is sent. The nodes need
no restart. The old certificates stay valid until they expire. To replace a key,
create a new certificate instead.

The command needs the role admin. It also works if your own certificate has
expired. If a node is down, or if its certificate has expired, copy the renewed
file to it.

Examples:
  elastickv-admin certs renew --dir prod
  elastickv-admin certs renew --dir certs --days 90 --local")]
    Renew(RenewArgs),
}

#[derive(Args, Debug, Clone)]
pub struct RenewArgs {
    /// Directory of the CA
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, default_value = ".")]
    pub dir: PathBuf,
    /// Days until the new certificates expire
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    pub days: u32,
    /// Time until the new certificates expire, such as 12h, in place of --days
    #[arg(long, value_name = "TIME", value_parser = lifetime, conflicts_with = "days")]
    pub valid_for: Option<Duration>,
    /// Renew only the files in the directory, and contact no node
    #[arg(long)]
    pub local: bool,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct CaArgs {
    /// Directory for the files; created if it does not exist
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, default_value = ".")]
    pub dir: PathBuf,

    /// Name of the CA
    #[arg(long, value_name = "NAME", default_value = "elastickv")]
    pub name: String,

    /// Days until the certificate expires
    #[arg(long, value_name = "DAYS", default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    pub days: u32,
    #[command(flatten)]
    pub consent: ConsentArgs,
}

#[derive(Args, Debug, Clone)]
pub struct NodeCertificateArgs {
    /// Name of the node (its --node-name)
    pub name: NodeName,

    /// Name of the cluster; other clusters reject the certificate
    #[arg(long, value_name = "NAME")]
    pub cluster_name: ClusterName,

    /// Directory of the CA; the new files are also written there
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, default_value = ".")]
    pub dir: PathBuf,

    /// Host name or IP address of the node; repeat the option, or separate hosts with commas
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_hint = ValueHint::Hostname)]
    #[arg(default_values = ["localhost", "127.0.0.1", "::1"])]
    pub host: Vec<String>,

    /// Days until the certificate expires
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    pub days: u32,
    #[command(flatten)]
    pub consent: ConsentArgs,
}

#[derive(Args, Debug, Clone)]
pub struct ClientCertificateArgs {
    /// Name of the client
    pub name: String,

    /// Directory of the CA; the new files are also written there
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, default_value = ".")]
    pub dir: PathBuf,

    /// Days until the certificate expires
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    pub days: u32,
    #[command(flatten)]
    pub consent: ConsentArgs,
}

#[derive(Args, Debug, Clone)]
pub struct TokenArgs {
    /// Name of the client
    pub name: String,

    /// Directory for the file
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, default_value = ".")]
    pub dir: PathBuf,
    #[command(flatten)]
    pub consent: ConsentArgs,
}

fn lifetime(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(10)..=Duration::from_hours(36_500 * 24);
    let time = duration(text)?;
    allowed.contains(&time).then_some(time).ok_or_else(|| "it must be between 10s and 36500d".to_owned())
}
