//! `elastickv-admin doctor`

use std::path::PathBuf;

use clap::{Args, ValueHint};

use super::KekArgs;

#[derive(Args, Debug, Clone, Default)]
#[command(after_help = "\
Each finding has a code, says what it means for the data, and shows a command to
run. The exit status is 9 if there is a fault. With --fail-on warn, warnings
cause exit status 4. If a check cannot run, the command reports a warning. The
command does not change the cluster.

With --data-dir, the command examines the data directory of a stopped node,
without a cluster. Run the command as the user of the node. The command opens
the store and the log as a starting node does, which can change their files. The
command writes nothing else. With --kek, which requires --data-dir, the command
also checks that the KEK unwraps the DEKs of the node.

Examples:
  elastickv-admin doctor
  elastickv-admin doctor --fail-on warn --backup /backup/2026-11-21
  elastickv-admin doctor -o json | jq '.data.findings[] | {severity, code, subject, try}'
  runuser -u elastickv -- elastickv-admin doctor --data-dir /var/lib/elastickv")]
#[command(mut_group("KekArgs", |keks| keks.requires("data_dir")))]
pub struct DoctorArgs {
    /// Examine the data directory of a stopped node, instead of a cluster
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, conflicts_with = "backup")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub keks: KekArgs,
    /// Also check the age of this backup; can be repeated
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub backup: Vec<PathBuf>,
}
