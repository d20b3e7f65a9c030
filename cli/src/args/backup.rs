//! `elastickv-admin backup …`

use std::num::NonZeroU64;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};
use elastickv_types::{ClusterName, NodeName, PeerAddress};

use super::KekArgs;
use super::change::reason;
use super::scan::rate;

const LEGEND: &str = "\
A backup is a directory. It contains MANIFEST.json, one data file for each Raft
group, and keys.json. This last file holds the data encryption keys (DEKs),
wrapped (encrypted) with the key encryption key (KEK). Store the KEK separately
from the backup: anyone who has both can read the data.

Examples:
  elastickv-admin backup create /backup/2026-11-21
  elastickv-admin backup verify /backup/2026-11-21 --kek file:/etc/elastickv/kek
  elastickv-admin backup needs-keys /backup/2026-11-21
  elastickv-admin backup restore /backup/2026-11-21 --data-dir /var/lib/elastickv --node-name r1 \\
      --address 10.0.0.21:50051 --cluster-name prod-restored --kek file:/etc/elastickv/kek";

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = LEGEND)]
pub enum BackupCommand {
    /// Back up a running cluster to a new directory
    #[command(after_help = "\
The backup contains all writes that were acknowledged before the backup began.
It is consistent across all ranges, at one timestamp.
Encrypted values stay encrypted. Until the backup is complete, the directory is
called DIR.partial. Use --resume to continue an interrupted backup.

Examples:
  elastickv-admin backup create /backup/2026-11-21
  elastickv-admin backup create /backup/2026-11-21 --rate 50MiB/s
  elastickv-admin backup create /backup/2026-11-21 --resume")]
    Create(CreateArgs),

    /// Verify a backup offline; exits with 9 if the backup is damaged or incomplete
    #[command(after_help = "\
The command compares all files with the manifest and reads all values. It checks
that the backup contains every DEK that the values need. With --kek, the command
also unwraps each DEK and uses it to decrypt one value.

Examples:
  elastickv-admin backup verify /backup/2026-11-21
  elastickv-admin backup verify /backup/2026-11-21 --kek file:/etc/elastickv/kek")]
    Verify(VerifyArgs),

    /// List the DEKs that a backup needs, and the KEK that encrypts each DEK
    #[command(after_help = "\
Examples:
  elastickv-admin backup needs-keys /backup/2026-11-21
  elastickv-admin backup needs-keys /backup/2026-11-21 -o json | jq '.data.keys[] | {key_hex, kek}'")]
    NeedsKeys(NeedsKeysArgs),

    /// Create a data directory from a backup, for the first node of a new cluster
    #[command(after_help = "\
The new cluster gets its own id and DEKs, so the original cluster can keep
running. Start the node with the name, address and KEK that you pass to this
command. During its first start, the node encrypts all values with a new DEK.
This takes a while. Then add more nodes with `cluster add-learner`.

All data must fit on this first node. The new cluster keeps the ranges of the
backup, and spreads them again when nodes join.

If the backup contains DEKs, --kek is required. The restored data does not
depend on the KEK in --kek-previous.

Examples:
  elastickv-admin backup restore /backup/2026-11-21 --data-dir /var/lib/elastickv --node-name r1 \\
      --address 10.0.0.21:50051 --cluster-name prod-restored --kek file:/etc/elastickv/kek")]
    Restore(RestoreArgs),
}

#[derive(Args, Debug, Clone)]
pub struct CreateArgs {
    /// Directory to create; it must not exist
    #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,

    /// Continue an unfinished backup
    #[arg(long)]
    pub resume: bool,

    /// Maximum speed, such as 50MiB/s
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub rate: Option<NonZeroU64>,

    /// Continue only if the cluster has this name
    #[arg(long, value_name = "NAME", help_heading = "Safety")]
    pub expect_cluster: Option<String>,

    /// Reason to record in the audit log of the servers
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, value_parser = reason)]
    #[arg(help_heading = "Safety")]
    pub reason: String,
}

#[derive(Args, Debug, Clone)]
pub struct VerifyArgs {
    /// Directory of the backup
    #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,

    #[command(flatten)]
    pub keks: KekArgs,

    /// Maximum speed, such as 50MiB/s
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub rate: Option<NonZeroU64>,
}

#[derive(Args, Debug, Clone)]
pub struct NeedsKeysArgs {
    /// Directory of the backup
    #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,
}

#[derive(Args, Debug, Clone)]
pub struct RestoreArgs {
    /// Directory of the backup
    #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,

    /// Data directory to create; if it exists, it must be empty
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub data_dir: PathBuf,

    /// Name of the new node. Prefer a name that the original cluster has never used
    #[arg(long, value_name = "NAME")]
    pub node_name: NodeName,

    /// Address at which other nodes can reach the new node
    #[arg(long, value_name = "HOST:PORT", value_parser = super::endpoint, value_hint = ValueHint::Hostname)]
    pub address: PeerAddress,

    /// Name of the new cluster
    #[arg(long, value_name = "NAME")]
    pub cluster_name: ClusterName,

    #[command(flatten)]
    pub keks: KekArgs,

    /// Maximum speed, such as 50MiB/s
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub rate: Option<NonZeroU64>,
}
