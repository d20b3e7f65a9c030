//! `elastickv-admin kv …`

mod bulk;
mod lock;
mod txn;
mod watch;

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand, ValueHint};

pub use bulk::{DeleteRangeArgs, ExportArgs, ImportArgs};
pub use lock::LockArgs;
pub use txn::TxnArgs;
pub use watch::KeyWatchArgs;

use crate::args::{ChangeArgs, PointInTime, SafetyOptions, duration};
use crate::output::notation::{Notation, RedactedBytes};

const LEGEND: &str = "\
Notations of keys and values (--keys, --values):
  text     literal text; in the output, unprintable bytes are shown as \\xNN
  escaped  like text, but \\xNN, \\n, \\t and \\\\ can also be used in the input
  hex      00ff10
  base64   AP8Q

Every write has a commit timestamp, which `kv put` and `kv show` print. Use
this timestamp with --at and --if-version. The server keeps old versions only
for the time set by its --gc-retention option.

Examples:
  elastickv-admin kv put greeting hello
  elastickv-admin kv get greeting
  elastickv-admin kv list user/ --limit 20
  elastickv-admin kv get --keys hex 00ff --raw > value.bin";

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = LEGEND)]
pub enum KvCommand {
    /// Print the value of a key
    #[command(after_help = "\
Examples:
  elastickv-admin kv get greeting
  elastickv-admin kv get photo/1 --raw > photo.jpg     only the bytes, without a newline
  elastickv-admin kv get greeting --at '5m ago'
  elastickv-admin kv get greeting --stale --endpoint n3:50051
  elastickv-admin kv get greeting -o json | jq -r .data.value.text")]
    Get(GetArgs),

    /// Write a value
    #[command(after_help = "\
Examples:
  elastickv-admin kv put greeting hello
  elastickv-admin kv put photo/1 --value-file photo.jpg
  date | elastickv-admin kv put last-seen
  elastickv-admin kv put session/7 token --ttl 10m
  elastickv-admin kv put config/limit 20 --if-version 117540181968000000
  elastickv-admin kv put locks/nightly n1 --if-version absent --ttl 1h
  elastickv-admin kv put --keys hex --values base64 00ff AP8Q")]
    Put(PutArgs),

    /// Delete a key; succeeds even if the key does not exist
    #[command(after_help = "\
Examples:
  elastickv-admin kv delete greeting
  elastickv-admin kv delete greeting --if-version 117540181968000000
  elastickv-admin kv delete --keys hex 00ff")]
    Delete(DeleteArgs),

    /// List keys and values in order
    #[command(after_help = "\
All pairs are read at the same timestamp. `-o ndjson` prints each pair as soon
as it arrives, so that large results need little memory.

Examples:
  elastickv-admin kv list user/
  elastickv-admin kv list --start a --end b --limit 100 --keys-only
  elastickv-admin kv list log/ --reverse --limit 10
  elastickv-admin kv list --limit 0 -o ndjson > everything.ndjson")]
    List(ScanArgs),

    /// Show the value of a key and its earlier versions
    #[command(after_help = "\
Examples:
  elastickv-admin kv show greeting
  elastickv-admin kv show greeting --limit 1 -o short
  elastickv-admin kv show greeting --from 117540181968000000")]
    Show(KeyHistoryArgs),

    /// Run a script as one transaction: all its changes take effect, or none
    #[command(after_help = txn::HELP)]
    Txn(TxnArgs),

    /// Print changes of keys as they happen
    #[command(after_help = watch::HELP)]
    Watch(KeyWatchArgs),

    /// Run a command while holding a lock
    #[command(after_help = lock::HELP)]
    Lock(LockArgs),

    /// Export a consistent snapshot of keys and values, for `kv import`
    #[command(after_help = bulk::EXPORT_HELP)]
    Export(ExportArgs),

    /// Import a file that `kv export` has written
    #[command(after_help = bulk::IMPORT_HELP)]
    Import(ImportArgs),

    /// Delete all keys in a range
    #[command(after_help = bulk::DELETE_RANGE_HELP)]
    DeleteRange(DeleteRangeArgs),
}

impl KvCommand {
    pub fn safety(&self) -> Option<SafetyOptions<'_>> {
        match self {
            KvCommand::Put(args) => Some(SafetyOptions::of_change(&args.change)),
            KvCommand::Delete(args) => Some(SafetyOptions::of_change(&args.change)),
            KvCommand::Txn(args) => Some(SafetyOptions::of_change(&args.change)),
            KvCommand::Lock(args) => Some(SafetyOptions::of_many(&args.expect)),
            KvCommand::Import(args) => Some(SafetyOptions::of_many(&args.expect)),
            KvCommand::DeleteRange(args) => Some(SafetyOptions::of_many(&args.expect).asking()),
            _ => None,
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct NotationArgs {
    /// Notation of keys
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub keys: Notation,
    /// Notation of values
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub values: Notation,
}

/// The consistency and the timestamp of a read.
#[derive(Args, Debug, Clone)]
pub struct ReadArgs {
    /// Read from the given endpoints instead of the leader; the data may be outdated
    #[arg(long)]
    pub stale: bool,
    /// Read the data of an earlier time: '5m ago', an RFC 3339 time or a commit timestamp
    #[arg(long, value_name = "WHEN")]
    pub at: Option<PointInTime>,
}

/// The value of `--if-version`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExpectedVersion {
    Absent,
    At(u64),
}

impl FromStr for ExpectedVersion {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match (text, text.parse()) {
            ("absent", _) => Ok(ExpectedVersion::Absent),
            (_, Ok(at)) if at > 0 => Ok(ExpectedVersion::At(at)),
            _ => Err("expected a commit timestamp, as `kv show` prints it, or the word absent"),
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct WriteConditionArgs {
    /// Write only if the current value has this commit timestamp. With `absent`, write only if the key has no value
    #[arg(long, value_name = "TIMESTAMP|absent")]
    pub if_version: Option<ExpectedVersion>,
}

#[derive(Args, Debug, Clone)]
pub struct KeyArgs {
    /// The key
    #[arg(required_unless_present = "key_file")]
    pub key: Option<RedactedBytes>,
    /// Use the exact bytes of this file as the key; - means standard input
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, conflicts_with = "key")]
    pub key_file: Option<PathBuf>,
}

#[derive(Args, Debug, Clone)]
pub struct GetArgs {
    #[command(flatten)]
    pub key: KeyArgs,
    /// Print only the bytes of the value, without a newline
    #[arg(long)]
    pub raw: bool,
    #[command(flatten)]
    pub read: ReadArgs,
    #[command(flatten)]
    pub notation: NotationArgs,
}

#[derive(Args, Debug, Clone)]
pub struct PutArgs {
    /// The key
    pub key: RedactedBytes,
    /// The value. Use - to read it from standard input (the default if standard input is a pipe)
    pub value: Option<RedactedBytes>,
    /// Use the exact bytes of this file as the value; - means standard input
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, conflicts_with = "value")]
    pub value_file: Option<PathBuf>,
    /// Time to live: the value expires after this time
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub ttl: Option<Duration>,
    #[command(flatten)]
    pub condition: WriteConditionArgs,
    #[command(flatten)]
    pub notation: NotationArgs,
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Args, Debug, Clone)]
pub struct DeleteArgs {
    #[command(flatten)]
    pub key: KeyArgs,
    /// Notation of the key
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub keys: Notation,
    #[command(flatten)]
    pub condition: WriteConditionArgs,
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// A range of keys. If no option is given, the range contains all keys.
#[derive(Args, Debug, Clone)]
pub struct RangeArgs {
    /// Only keys with this prefix
    #[arg(long, conflicts_with_all = ["start", "end"])]
    pub prefix: Option<RedactedBytes>,
    /// Start of the range (inclusive)
    #[arg(long, value_name = "KEY")]
    pub start: Option<RedactedBytes>,
    /// End of the range (exclusive)
    #[arg(long, value_name = "KEY")]
    pub end: Option<RedactedBytes>,
}

impl RangeArgs {
    /// Adds a prefix that was given as a positional argument.
    pub fn or_prefix(&self, prefix: Option<&RedactedBytes>) -> Self {
        Self { prefix: prefix.or(self.prefix.as_ref()).cloned(), ..self.clone() }
    }
}

#[derive(Args, Debug, Clone)]
pub struct KeyHistoryArgs {
    #[command(flatten)]
    pub key: KeyArgs,
    /// Only versions that were committed at this time or earlier: '5m ago', an RFC 3339 time or a commit timestamp
    #[arg(long, value_name = "WHEN")]
    pub from: Option<PointInTime>,
    /// Maximum number of versions; 0 means all
    #[arg(long, value_name = "VERSIONS", default_value_t = 100)]
    pub limit: u64,
    #[command(flatten)]
    pub notation: NotationArgs,
}

#[derive(Args, Debug, Clone)]
pub struct ScanArgs {
    /// Only keys with this prefix, like --prefix
    #[arg(value_name = "PREFIX", conflicts_with_all = ["prefix", "start", "end"])]
    pub key_prefix: Option<RedactedBytes>,
    #[command(flatten)]
    pub range: RangeArgs,
    /// Maximum number of pairs; 0 means all (default: 1000, with a warning if there are more)
    #[arg(long, value_name = "PAIRS")]
    pub limit: Option<u64>,
    /// Number of pairs to request from the server at a time
    #[arg(long, value_name = "PAIRS", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub page_size: u32,
    /// List the keys in reverse order
    #[arg(long)]
    pub reverse: bool,
    /// Do not read or print values
    #[arg(long)]
    pub keys_only: bool,
    #[command(flatten)]
    pub read: ReadArgs,
    #[command(flatten)]
    pub notation: NotationArgs,
}
