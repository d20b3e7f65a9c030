//! `elastickv-admin cluster recover`

use clap::{Args, ValueHint};
use elastickv_types::NodeName;

use crate::args::{ExpectArgs, PointInTime};

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
Use this command only if the disks of the lost members are gone for good. If they
still have their data, start them instead: that loses nothing.

All other members must be running. The command removes the lost members. Each
Raft group that has lost its majority continues with its newest remaining
replica. If the newest backup is newer than that replica, its ranges are restored
from the backup. Later writes are lost, even if they were acknowledged. The
command first shows which data and times that affects. Other ranges stay in use.

The damaged ranges are unavailable until the command has finished. If it is
interrupted, run it again.

Examples:
  elastickv-admin cluster recover --lost n2,n3 --dry-run
  elastickv-admin cluster recover --lost n2,n3
  elastickv-admin cluster recover --lost n4,n5,n6 --backup s3://backups/prod
  elastickv-admin cluster recover --lost n2,n3 --yes --expect-cluster prod-tokyo")]
pub struct RecoverArgs {
    /// The members that are lost, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub lost: Vec<NodeName>,
    /// Use the newest backup in this URL or directory (default: the target of the schedule)
    #[arg(long, value_name = "TARGET", value_hint = ValueHint::DirPath)]
    pub backup: Option<String>,
    /// Use this backup instead of the newest one
    #[arg(long, value_name = "ID")]
    pub backup_id: Option<String>,
    /// Use the backup only up to this time, for example if its end is damaged
    #[arg(long, value_name = "WHEN")]
    pub at: Option<PointInTime>,
    /// Continue with the remaining replicas, even if a backup is newer
    #[arg(long, conflicts_with_all = ["backup", "backup_id", "at"])]
    pub no_backup: bool,
    /// Serve the ranges without a replica again, without their data
    #[arg(long)]
    pub empty: bool,
    #[command(flatten)]
    pub expect: ExpectArgs,
}
