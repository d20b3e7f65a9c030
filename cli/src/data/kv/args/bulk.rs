//! `elastickv-admin kv export`, `import` and `delete-range`

use std::path::PathBuf;

use clap::{Args, ValueHint};

use super::RangeArgs;
use crate::args::{ExpectArgs, PointInTime};
use crate::output::notation::Notation;

pub const EXPORT_HELP: &str = "\
The file has one JSON object per line. The first line describes the export, and
the last line contains the number of key-value pairs. All pairs are read at the
same timestamp. To continue an interrupted export, run it again. That fails
if garbage collection has already removed the versions that the export needs.
The pairs are read in pages. --deadline applies to each page, not to the whole
export.

An export lacks the data of Redis, DynamoDB, SQS and S3 clients. To copy such
data, use `backup create`.

Examples:
  elastickv-admin kv export --file all.ndjson
  elastickv-admin kv export --prefix user/ --file users.ndjson
  elastickv-admin kv export --at 117540181968000000 | zstd > all.ndjson.zst";

pub const IMPORT_HELP: &str = "\
The import overwrites keys that already exist. Keys that are not in the file
stay as they are. Values that have expired are skipped. The progress is stored
in FILE.progress. To continue an interrupted import, repeat it. The pairs are
sent in batches. A retried batch is never applied twice. --deadline applies to
each batch, not to the whole import.

Examples:
  elastickv-admin kv import all.ndjson
  zstd -dc all.ndjson.zst | elastickv-admin kv import";

pub const DELETE_RANGE_HELP: &str = "\
Keys are deleted in batches. Until the command has finished, other clients can
still see some of the keys. Old versions can be read until garbage collection
removes them. --deadline applies to each batch, not to the whole command.

Examples:
  elastickv-admin kv delete-range --prefix session/
  elastickv-admin kv delete-range --start a --end b --yes --expect-cluster prod
  elastickv-admin kv delete-range --all";

#[derive(Args, Debug, Clone)]
pub struct ExportArgs {
    #[command(flatten)]
    pub range: RangeArgs,
    /// Notation of --prefix, --start and --end
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub keys: Notation,
    /// File to create (default: standard output)
    #[arg(short, long, value_hint = ValueHint::FilePath)]
    pub file: Option<PathBuf>,
    /// Export the data of an earlier time: '5m ago', an RFC 3339 time or a commit timestamp
    #[arg(long, value_name = "WHEN")]
    pub at: Option<PointInTime>,
}

#[derive(Args, Debug, Clone)]
pub struct ImportArgs {
    /// File to read; - means standard input (default)
    #[arg(value_name = "FILE", group = "source", value_hint = ValueHint::FilePath)]
    pub path: Option<PathBuf>,
    /// Another way to name the file, as in `kv export`
    #[arg(short, long, group = "source", value_hint = ValueHint::FilePath)]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct DeleteRangeArgs {
    #[command(flatten)]
    pub range: RangeArgs,
    /// Delete all keys
    #[arg(long, conflicts_with_all = ["prefix", "start", "end"])]
    pub all: bool,
    /// Notation of --prefix, --start and --end
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub keys: Notation,
    #[command(flatten)]
    pub expect: ExpectArgs,
}
