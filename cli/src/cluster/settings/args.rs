//! `elastickv-admin cluster export` and `cluster apply`

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};

use crate::args::{ExpectArgs, duration};
use crate::backup::args::RestoreTime;

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
The file has the users, issuers, quotas, public data, key policy, backup schedule,
placement and the settings of the journal. `cluster apply` reads it.

Examples:
  elastickv-admin cluster export > settings.yaml
  elastickv-admin cluster export --from-backup s3://backups/prod > from-backup.yaml")]
pub struct ExportArgs {
    /// Print the settings that the backups at this URL or in this directory have recorded
    #[arg(long, value_name = "TARGET", value_hint = ValueHint::DirPath)]
    pub from_backup: Option<String>,
    /// Time in the backups, as for `backup restore` (default: newest)
    #[arg(long, value_name = "WHEN", requires = "from_backup")]
    pub at: Option<RestoreTime>,
    /// Open the backup with the private recovery key in this file, instead of its KEK
    #[arg(long, value_name = "FILE", requires = "from_backup", value_hint = ValueHint::FilePath)]
    pub recovery_key: Option<PathBuf>,
    /// Read a backup that is not encrypted, although it may be forged
    #[arg(long, requires = "from_backup")]
    pub allow_unencrypted: bool,
}

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
The servers check the whole file before the first change. A section that is not in
the file stays as it is. The command asks before a change that loses data or
access. If it is interrupted, run it again.

A file:
  users:
    shop:
      grants: ['write=redis:shop:*']
      token: env:SHOP_TOKEN
  quotas:
    redis/0: 2GiB
  backups:
    target: s3://backups/prod
`elastickv-admin schema SettingsFile` describes all keys.

Examples:
  elastickv-admin cluster apply -f settings.yaml --prune --dry-run    exits with 9 on drift
  elastickv-admin cluster apply -f settings.yaml --secrets-dir secrets
  elastickv-admin cluster apply -f settings.yaml --prune --yes --expect-cluster prod")]
pub struct ApplyArgs {
    /// The settings file, or - for standard input
    #[arg(short, long, value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
    /// Remove the users, issuers and quotas that their sections do not list
    #[arg(long)]
    pub prune: bool,
    /// Write the secrets of new users to this directory; files that are already there are used again
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub secrets_dir: Option<PathBuf>,
    /// Keep replaced secrets valid for this time (default: they end at once)
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub keep_old: Option<Duration>,
    #[command(flatten)]
    pub expect: ExpectArgs,
}
