//! `elastickv-admin backup …`

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueHint};

use crate::args::change::reason;
use crate::args::sizes::rate;
use crate::args::{ChangeArgs, ConsentArgs, ExpectArgs, KekArgs, PointInTime, SafetyOptions, duration};
use crate::output::notation::{Notation, RedactedBytes};

const LEGEND: &str = "\
A target holds the backups of one cluster:
  s3://BUCKET/PREFIX        for other stores than AWS, add ?endpoint=URL
  gs://BUCKET/PREFIX        Google Cloud Storage
  az://CONTAINER/PREFIX     Azure Blob Storage
  file:///PATH              a directory that all nodes have mounted
  PATH                      a directory on this machine; not for schedules

The nodes reach a URL themselves, with the credentials of their environment. The
backups of an encrypted cluster are encrypted. Only its key encryption key (KEK)
and its recovery keys can open them. Do not store these keys with the backups.

Examples:
  elastickv-admin backup schedule s3://backups/prod
  elastickv-admin backup list
  elastickv-admin backup restore --redis-db 0 --at '10m ago'
  elastickv-admin backup drill --kek file:/etc/elastickv/kek";

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = LEGEND)]
pub enum BackupCommand {
    /// Make the cluster back itself up continuously, or change the schedule
    #[command(after_help = "\
The cluster writes a full copy, and then an increment with all changes at each
interval. You can restore any time between the oldest full copy and the newest
increment. The command fails if a node cannot use the target.

The cluster also reads its backups back. It deletes an expired backup only after
it has verified a newer one. A change that deletes backups earlier asks first.

Examples:
  elastickv-admin backup schedule s3://backups/prod
  elastickv-admin backup schedule 's3://backups/prod?endpoint=https://s3.example.com'
  elastickv-admin backup schedule --keep 30d
  elastickv-admin backup schedule --off")]
    Schedule(ScheduleArgs),

    /// Create one full backup now
    #[command(after_help = "\
The backup has all writes that were acknowledged before the command began, and
is consistent across all ranges. To continue an interrupted backup, run the same
command again. The cluster never deletes a backup that this command has created.

Examples:
  elastickv-admin backup create s3://backups/before-upgrade
  elastickv-admin backup create /backup/prod --rate 50MiB/s")]
    Create(CreateArgs),

    /// Show the backups, and the times that can be restored
    #[command(after_help = "\
Without a target, the command asks the cluster. With a target, it reads the
target from this machine, and needs no cluster and no KEK.

Examples:
  elastickv-admin backup list
  elastickv-admin backup list s3://backups/prod
  elastickv-admin backup list -o json | jq .data.windows")]
    List(ListArgs),

    /// Restore all data, or a prefix, database, table, queue or bucket, to a point in time
    #[command(after_help = "\
The command shows what it would add, change and delete, and asks. It then
replaces the selected data with its earlier state, or with --as writes a copy
beside it. Clients cannot use the replaced data while it is written. All other
data stays in use. If the restore fails, it is undone. If the command is
interrupted, run it again.

A restore makes no bucket public, and changes no existing user. A table gets a
new stream.

To restore into a new cluster of any size, create that cluster with the KEK of
the backup, and run this command on it. That also adds the users. If the KEK is
lost, use --recovery-key. This machine then needs access to the target too.

Examples:
  elastickv-admin backup restore --redis-db 0 --at '10m ago'
  elastickv-admin backup restore --table orders --at 2026-11-21T08:15:00Z
  elastickv-admin backup restore --table orders --as orders-old --at '1h ago'
  elastickv-admin backup restore --prefix config/ --at '2h ago' --dry-run
  elastickv-admin --context new backup restore s3://backups/prod
  elastickv-admin --context new backup restore s3://backups/prod --recovery-key key.txt
  elastickv-admin backup restore --cancel")]
    Restore(RestoreArgs),

    /// Delete a backup
    #[command(after_help = "\
The schedule deletes its own backups when they expire. Use this command for the
others, and for damaged ones.

Examples:
  elastickv-admin backup delete 20261121T081500.000Z-5f0c2a91
  elastickv-admin backup delete 20261121T081500.000Z-5f0c2a91 --forget")]
    Delete(DeleteArgs),

    /// Read and authenticate every object of the backups; exits with 9 if one is damaged or missing
    #[command(after_help = "\
The command reads the target from this machine, and needs no cluster.

Examples:
  elastickv-admin backup verify s3://backups/prod --kek file:/etc/elastickv/kek
  elastickv-admin backup verify /backup/prod --id 20261121T081500.000Z-5f0c2a91")]
    Verify(VerifyArgs),

    /// Test a restore with a temporary node on this machine, and measure its time
    #[command(after_help = "\
The command starts a node in a temporary directory, and restores the backup into
it. It then compares a digest of all restored values with the digest that the
running cluster computes for the same time. It changes nothing in your cluster.
The node uses TLS and encryption, and its directory is deleted at the end. The
directory needs room for about twice the data. If the command has nothing to
compare, it exits with 7.

Examples:
  elastickv-admin backup drill --kek file:/etc/elastickv/kek
  elastickv-admin backup drill --recovery-key key.txt
  elastickv-admin backup drill s3://backups/prod --kek file:/etc/elastickv/kek --dir /scratch")]
    Drill(DrillArgs),
}

impl BackupCommand {
    pub fn safety(&self) -> Option<SafetyOptions<'_>> {
        match self {
            Self::Schedule(args) => Some(SafetyOptions::of_many(&args.expect)),
            Self::Delete(args) => Some(SafetyOptions::of_many(&args.expect).asking()),
            Self::Restore(args) if args.cancel => Some(SafetyOptions::of_change(&args.change)),
            Self::Restore(args) => Some(SafetyOptions::of_change(&args.change).asking()),
            Self::Create(_) | Self::List(_) | Self::Verify(_) | Self::Drill(_) => None,
        }
    }

    pub fn reaches_a_cluster(&self) -> bool {
        !matches!(self, Self::Verify(_) | Self::List(ListArgs { target: Some(_) }))
    }
}

// Clap must not parse a target. A URL may contain a secret by mistake, and clap's error would print it.

#[derive(Args, Debug, Clone)]
pub struct ScheduleArgs {
    /// Where the nodes write the backups (default: unchanged)
    #[arg(value_name = "URL", value_hint = ValueHint::Url)]
    pub target: Option<String>,
    /// Interval between increments (default: unchanged, at first 15s)
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub every: Option<Duration>,
    /// Interval between full copies (default: unchanged, at first 24h)
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub full_every: Option<Duration>,
    /// Keep every time within this period restorable (default: unchanged, at first 7d)
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub keep: Option<Duration>,
    /// While backups fail, garbage collection waits for them this long (default: unchanged, at first 4h)
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub max_gc_hold: Option<Duration>,
    /// Speed at which the cluster reads its backups back (default: unchanged, at first 16MiB/s)
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub verify_rate: Option<NonZeroU64>,
    /// Stop creating and deleting backups; the cluster remembers the settings
    #[arg(long, conflicts_with_all = ["target", "every", "full_every", "keep", "max_gc_hold", "verify_rate"])]
    pub off: bool,
    /// With --off: record that the cluster needs no backups, so that doctor does not warn
    #[arg(long, requires = "off", conflicts_with = "target")]
    pub not_needed: bool,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct DeleteArgs {
    /// The id that `backup list` shows
    pub id: String,
    /// Where the backup is, if the cluster does not list it; uses the credentials of this machine
    #[arg(long, value_name = "TARGET", value_hint = ValueHint::DirPath)]
    pub from: Option<String>,
    /// Only remove the backup from the list of the cluster
    #[arg(long, conflicts_with = "from")]
    pub forget: bool,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct CreateArgs {
    /// A URL, or a directory on this machine
    #[arg(value_hint = ValueHint::DirPath)]
    pub target: String,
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
    #[command(flatten)]
    pub consent: ConsentArgs,
}

#[derive(Args, Debug, Clone)]
pub struct ListArgs {
    /// A URL, or a directory on this machine
    #[arg(value_hint = ValueHint::DirPath)]
    pub target: Option<String>,
}

/// Selects a backup, and a time in it.
#[derive(Args, Debug, Clone)]
pub struct SourceArgs {
    /// A URL, or a directory on this machine (default: the target of the schedule)
    #[arg(value_hint = ValueHint::DirPath)]
    pub target: Option<String>,
    /// Time to restore: '10m ago', an RFC 3339 time, a commit timestamp or `newest` (the default for all data)
    #[arg(long, value_name = "WHEN")]
    pub at: Option<RestoreTime>,
    /// Use this backup (default: the newest one that covers the time)
    #[arg(long)]
    pub id: Option<String>,
}

#[derive(Args, Debug, Clone)]
pub struct RecoveryKeyArgs {
    /// Open the backup with the private recovery key in this file, instead of its KEK
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub recovery_key: Option<PathBuf>,
}

/// `None` means the newest time.
#[derive(Clone, Copy, Debug)]
pub struct RestoreTime(pub Option<PointInTime>);

impl FromStr for RestoreTime {
    type Err = <PointInTime as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        (text != "newest").then(|| text.parse()).transpose().map(Self)
    }
}

#[derive(Args, Debug, Clone)]
#[command(group(
    ArgGroup::new("selection").args(["before", "prefix", "redis_db", "table", "queue", "bucket"]).multiple(true)
))]
pub struct RestoreArgs {
    #[command(flatten)]
    pub source: SourceArgs,
    /// Undo a deletion from `audit list`: restore its resource as it was just before this entry
    #[arg(long, value_name = "ENTRY", conflicts_with = "at")]
    pub before: Option<u64>,
    /// Restore only the gRPC keys with this prefix
    #[arg(long, group = "scope", help_heading = "Selection")]
    pub prefix: Option<RedactedBytes>,
    /// Notation of --prefix and --as
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Selection")]
    pub keys: Notation,
    /// Restore only these Redis databases: numbers separated by commas, or `all`
    #[arg(long, value_name = "NUMBERS", value_parser = databases, group = "scope", help_heading = "Selection")]
    pub redis_db: Option<RedisDatabases>,
    /// Restore only this DynamoDB table, with its indexes
    #[arg(long, value_name = "NAME", group = "scope", help_heading = "Selection")]
    pub table: Option<String>,
    /// Restore only this SQS queue, with the messages that it had at that time
    #[arg(long, value_name = "NAME", group = "scope", help_heading = "Selection")]
    pub queue: Option<String>,
    /// Restore only this S3 bucket, with its settings and all versions of its objects
    #[arg(long, value_name = "NAME", group = "scope", help_heading = "Selection")]
    pub bucket: Option<String>,
    /// Restore the selection under this new prefix, database number or name, and leave the original alone
    #[arg(long = "as", value_name = "NAME", requires = "selection", help_heading = "Selection")]
    pub new_name: Option<RedactedBytes>,
    /// Maximum speed, such as 50MiB/s
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub rate: Option<NonZeroU64>,
    #[command(flatten)]
    pub recovery: RecoveryKeyArgs,
    /// Undo the restore that is running
    #[arg(long, conflicts_with_all = ["target", "at", "id", "selection", "rate", "op_id", "recovery_key"])]
    pub cancel: bool,
    /// Let an encrypted cluster restore a backup that is not encrypted, although it may be forged
    #[arg(long, help_heading = "Safety")]
    pub allow_unencrypted: bool,
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Clone, Debug)]
pub struct RedisDatabases(pub Vec<u32>);

pub(super) fn databases(text: &str) -> Result<RedisDatabases, &'static str> {
    let all = 0..16;
    let number = |text: &str| text.parse().ok().filter(|number| all.contains(number));
    let numbers =
        if text == "all" { Some(all.clone().collect()) } else { text.split(',').map(number).collect() };
    numbers.map(RedisDatabases).ok_or("expected numbers from 0 to 15, such as 0,3, or the word all")
}

#[derive(Args, Debug, Clone)]
pub struct VerifyArgs {
    /// A URL, or a directory on this machine
    #[arg(value_hint = ValueHint::DirPath)]
    pub target: String,
    /// Verify only this backup (default: all)
    #[arg(long)]
    pub id: Option<String>,
    #[command(flatten)]
    pub keks: KekArgs,
    #[command(flatten)]
    pub recovery: RecoveryKeyArgs,
    /// Maximum speed, such as 50MiB/s
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub rate: Option<NonZeroU64>,
}

#[derive(Args, Debug, Clone)]
pub struct DrillArgs {
    #[command(flatten)]
    pub source: SourceArgs,
    #[command(flatten)]
    pub keks: KekArgs,
    #[command(flatten)]
    pub recovery: RecoveryKeyArgs,
    /// Where to create the temporary directory (default: TMPDIR or /tmp)
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub dir: Option<PathBuf>,
    /// Path of the server program (default: `elastickv` in the directory of this program)
    #[arg(long, value_name = "FILE", value_hint = ValueHint::ExecutablePath)]
    pub server: Option<PathBuf>,
}
