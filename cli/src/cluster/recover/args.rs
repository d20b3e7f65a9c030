//! `elastickv-admin recover`

use clap::{Args, ValueHint};
use elastickv_types::NodeName;

use crate::args::ExpectArgs;

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
Use this command only if the disks of the lost members are gone for good. If they
still have their data, start them instead: that loses nothing.

All other members must be running. The command removes the lost members. Each
Raft group that has lost its majority continues with its newest remaining
replica. Writes that only the lost members had are lost, even if they were
acknowledged. The command first shows which ranges and times that affects. Other
ranges stay in use.

If a range has no replica left, choose --backup or --empty. If the command is
interrupted, run it again.

Examples:
  elastickv-admin recover --lost n2,n3 --dry-run
  elastickv-admin recover --lost n2,n3
  elastickv-admin recover --lost n4,n5,n6 --backup s3://backups/prod
  elastickv-admin recover --lost n2,n3 --yes --expect-cluster prod-tokyo")]
pub struct RecoverArgs {
    /// The members that are lost, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub lost: Vec<NodeName>,
    /// Restore the ranges without a replica from the newest backup in this URL or directory
    #[arg(long, value_name = "TARGET", value_hint = ValueHint::DirPath)]
    pub backup: Option<String>,
    /// Serve the ranges without a replica again, without their data
    #[arg(long, conflicts_with = "backup")]
    pub empty: bool,
    /// Show what would be lost, and change nothing
    #[arg(long, help_heading = "Safety")]
    pub dry_run: bool,
    /// Do not ask for confirmation; requires --expect-cluster
    #[arg(long, help_heading = "Safety")]
    pub yes: bool,
    #[command(flatten)]
    pub expect: ExpectArgs,
}
