//! `elastickv-admin doctor`

use std::path::PathBuf;

use clap::{Args, ValueHint};

use crate::args::KekArgs;

#[derive(Args, Debug, Clone, Default)]
#[command(after_help = "\
The command first says whether clients can read and write. For each cause of a
problem, it shows an error code, the effect on your data, and what to do. The
consequences of a cause follow it. The exit status is 9 if there is a fault.
With --fail-on warn, the exit status is 4 if there are warnings. If a check
cannot run, the command reports a warning. It does not change the cluster.

With --data-dir, the command examines a stopped node instead of a cluster. Run
the command as the OS user that runs the node. Opening the store and the Raft
log can modify their files. The command writes no other files. If you add --kek,
the command also checks that the given key can decrypt the node's data
encryption keys (DEKs). Encrypted files can only be examined with --kek.

Examples:
  elastickv-admin doctor
  elastickv-admin doctor --fail-on warn
  elastickv-admin doctor -o json | jq '.data.findings[] | {severity, code, subject, try}'
  runuser -u elastickv -- elastickv-admin doctor --data-dir /var/lib/elastickv")]
#[command(mut_group("KekArgs", |keks| keks.requires("data_dir")))]
pub struct DoctorArgs {
    /// Examine the data directory of a stopped node, instead of a cluster
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub keks: KekArgs,
}
