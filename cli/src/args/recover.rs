//! `elastickv-admin recover`

use std::path::PathBuf;

use clap::{Args, ValueHint};
use elastickv_types::{ClusterName, NodeName, PeerAddress};

use super::KekArgs;

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
Use this command only if a majority of the voters has permanently lost its data.
If a majority still has its data, restart those voters instead. A restart loses
no data. If ranges have moved to data groups, this command cannot help: restore
a backup instead.

Specify the data directories of all remaining members. The directories must be
on this machine, and their nodes must be stopped. The command chooses the member
with the most recent log, and keeps all entries of that log. If a write was
stored only on the lost members, that write is lost, even if it was
acknowledged.

The new cluster gets its own id and data encryption keys (DEKs). Nodes of the
old cluster cannot connect to the new cluster. If the lost cluster has DEKs,
--kek is required. You need free disk space of about three times the size of the
data. The command does not change the data in the old directories. It only
increases the restart counter (epoch) in a directory that contains DEKs.

To confirm, type the name of the cluster when the command asks for it. In
scripts, use both --yes and --expect-cluster.

Examples:
  elastickv-admin recover /srv/n1 /srv/n2 --dry-run
  elastickv-admin recover /srv/n1 /srv/n2 --data-dir /var/lib/elastickv --kek file:/etc/elastickv/kek
  elastickv-admin recover /srv/n2 --data-dir /var/lib/elastickv --node-name r1 --address 10.0.0.21:50051 \\
      --yes --expect-cluster prod-tokyo")]
pub struct RecoverArgs {
    /// Data directories of stopped members
    #[arg(required = true, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub survivors: Vec<PathBuf>,

    /// The data directory to create for the first node of the new cluster
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, required_unless_present = "dry_run")]
    pub data_dir: Option<PathBuf>,

    /// Name of the new node (default: the name of the recovered member)
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<NodeName>,

    /// Address at which other nodes can reach the new node (default: the address of the recovered member)
    #[arg(long, value_name = "HOST:PORT", value_parser = super::endpoint, value_hint = ValueHint::Hostname)]
    pub address: Option<PeerAddress>,

    /// Name of the new cluster (default: the name of the lost cluster)
    #[arg(long, value_name = "NAME")]
    pub cluster_name: Option<ClusterName>,

    #[command(flatten)]
    pub keks: KekArgs,

    /// Compare the members and show what may be lost, without recovering anything
    #[arg(long)]
    pub dry_run: bool,

    /// Do not ask for confirmation; requires --expect-cluster
    #[arg(long, help_heading = "Safety")]
    pub yes: bool,

    /// Continue only if the lost cluster has this name
    #[arg(long, value_name = "NAME", help_heading = "Safety")]
    pub expect_cluster: Option<String>,
}
