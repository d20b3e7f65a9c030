//! The reports of `kv watch` and `kv lock`.

use schemars::JsonSchema;
use serde::Serialize;

use super::history::VersionRow;
use crate::args::OutputFormat;
use crate::output::Table;
use crate::output::amounts::Decimal;
use crate::output::notation::DisplayBytes;
use crate::report::Report;

/// A put or a deletion.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct WatchedChange {
    pub key: DisplayBytes,
    #[serde(flatten)]
    pub version: VersionRow,
}

impl WatchedChange {
    /// The `kind` of an NDJSON line that contains one change.
    pub const KIND: &'static str = "KvChange";

    /// Formats the change as tab-separated fields. The displayed key and value never contain a tab.
    pub fn line(&self) -> String {
        let (commit_ts, key) = (self.version.commit_ts, self.key.shown());
        match &self.version.value {
            Some(value) => format!("{commit_ts}\tput\t{key}\t{}\n", value.shown()),
            None => format!("{commit_ts}\tdelete\t{key}\n"),
        }
    }
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct KeyWatchReport {
    /// The changes. Empty with `-o ndjson`, which prints each change as it arrives.
    pub changes: Vec<WatchedChange>,
    pub count: Decimal,
    /// All changes up to this timestamp were reported. Pass the timestamp to `--after` to resume the watch.
    pub resolved_ts: Option<Decimal>,
}

impl Report for KeyWatchReport {
    const KIND: &'static str = "KvWatch";

    fn table(&self) -> Table {
        Table::new()
    }

    fn verbatim(&self, _: OutputFormat) -> Option<Vec<u8>> {
        Some(Vec::new())
    }
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct LockReport {
    pub name: String,
    /// The fencing token: the commit timestamp of the key NAME/holder.
    pub token: Decimal,
    /// The exit code of the command, or 128 plus the number of the signal that has ended it.
    pub command_exit_code: u8,
}

impl Report for LockReport {
    const KIND: &'static str = "KvLock";

    fn table(&self) -> Table {
        Table::new()
    }

    fn verbatim(&self, _: OutputFormat) -> Option<Vec<u8>> {
        Some(Vec::new())
    }
}
