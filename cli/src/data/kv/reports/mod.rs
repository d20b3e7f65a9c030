//! Keys and values in reports. Their `Debug` output never contains the data.

mod bulk;
mod history;
mod txn;
mod watch;

pub use bulk::{DeleteRangeReport, ExportReport, ImportReport};
pub use history::{KeyHistoryReport, VersionRow};
pub use txn::{TxnReport, TxnRow, TxnVerb};
pub use watch::{KeyWatchReport, LockReport, WatchedChange};

use schemars::JsonSchema;
use serde::Serialize;

use crate::args::OutputFormat;
use crate::output::ColumnVisibility::{Always, Wide};
use crate::output::amounts::{Decimal, Millis, bytes_text};
use crate::output::notation::DisplayBytes;
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct GetReport {
    pub key: DisplayBytes,
    pub exists: bool,
    pub value: Option<DisplayBytes>,
    pub read_at_index: Decimal,
    pub commit_ts: Option<Decimal>,
    /// The timestamp at which the value was read.
    pub read_ts: Option<Decimal>,
    /// When the value expires; null if it never expires.
    pub expires: Option<String>,
    /// The value may be outdated.
    pub stale: bool,
    #[serde(skip)]
    pub raw: bool,
}

impl Report for GetReport {
    const KIND: &'static str = "KvGet";

    fn table(&self) -> Table {
        Table::new().grid(
            Grid::of([self])
                .left("KEY", Always, |read| read.key.shown())
                .left("VALUE", Always, |read| Cell::maybe(read.value.as_ref().map(DisplayBytes::shown)))
                .right("INDEX", Wide, |read| read.read_at_index)
                .right("COMMITTED", Wide, |read| Cell::maybe(read.commit_ts))
                .left("EXPIRES", Wide, |read| Cell::maybe(read.expires.as_ref())),
        )
    }

    fn short(&self) -> String {
        self.value.as_ref().map_or_default(|value| value.shown() + "\n")
    }

    /// Prints only the value, except with `-o wide`.
    fn verbatim(&self, format: OutputFormat) -> Option<Vec<u8>> {
        match &self.value {
            Some(value) if self.raw => Some(value.bytes.clone()),
            _ if format == OutputFormat::Wide => None,
            _ => Some(self.short().into_bytes()),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct PutReport {
    pub key: DisplayBytes,
    pub value_bytes: Decimal,
    pub commit_index: Decimal,
    pub commit_ts: Option<Decimal>,
    pub ttl_ms: Option<Millis>,
    /// An earlier request with the same operation id has already taken effect, so this command changed nothing.
    pub already_applied: bool,
}

impl Report for PutReport {
    const KIND: &'static str = "KvPut";

    fn table(&self) -> Table {
        let size = bytes_text(self.value_bytes.0);
        let text = format!("{}: {size} written{}", self.key.shown(), at(self.commit_index, self.commit_ts));
        Table::new().line(text + before(self.already_applied))
    }

    fn short(&self) -> String {
        format!("{}\n", self.commit_index)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DeleteReport {
    pub key: DisplayBytes,
    /// True if the key had a value. If false, nothing was written and `commit_index` is 0.
    pub existed: bool,
    pub commit_index: Decimal,
    pub commit_ts: Option<Decimal>,
    pub already_applied: bool,
}

impl Report for DeleteReport {
    const KIND: &'static str = "KvDelete";

    fn table(&self) -> Table {
        if !self.existed {
            return Table::new().line(format!("{}: no value, nothing was deleted", self.key.shown()));
        }
        let text = format!("{}: deleted{}", self.key.shown(), at(self.commit_index, self.commit_ts));
        Table::new().line(text + before(self.already_applied))
    }

    fn short(&self) -> String {
        format!("{}\n", self.commit_index)
    }
}

fn at(index: Decimal, ts: Option<Decimal>) -> String {
    let ts = ts.map_or_default(|ts| format!("   timestamp {ts}"));
    format!(" at index {index}{ts}")
}

pub(super) fn before(already_applied: bool) -> &'static str {
    if already_applied { "   (already applied by an earlier attempt)" } else { "" }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Pair")]
pub struct KeyValuePair {
    pub key: DisplayBytes,
    /// The value; null with `--keys-only`.
    pub value: Option<DisplayBytes>,
}

impl KeyValuePair {
    /// The `kind` of an NDJSON line that contains one pair.
    pub const KIND: &'static str = "KvPair";
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ScanReport {
    /// The pairs. Empty with `-o ndjson`, which prints each pair as it arrives.
    pub pairs: Vec<KeyValuePair>,
    pub count: Decimal,
    /// There are more pairs beyond the limit.
    pub more: bool,
    /// The timestamp at which all pages were read; null if the server did not report it.
    pub read_ts: Option<Decimal>,
    pub stale: bool,
    #[serde(skip)]
    pub keys_only: bool,
}

impl Report for ScanReport {
    const KIND: &'static str = "KvScan";

    fn table(&self) -> Table {
        if self.pairs.is_empty() {
            return Table::new().line(Cell::new(Tone::Dim, "no keys"));
        }
        let grid = Grid::of(&self.pairs).left("KEY", Always, |pair| pair.key.shown());
        let value = |pair: &KeyValuePair| pair.value.as_ref().map_or_default(DisplayBytes::shown);
        Table::new().grid(match self.keys_only {
            true => grid,
            false => grid.left("VALUE", Always, value).may_be_cut(24),
        })
    }

    /// Key and value are separated by a tab. Displayed texts never contain a tab.
    fn short(&self) -> String {
        let lines = self.pairs.iter().map(|pair| match &pair.value {
            Some(value) => format!("{}\t{}\n", pair.key.shown(), value.shown()),
            None => pair.key.shown() + "\n",
        });
        lines.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::notation::Notation;

    fn pair(key: &[u8], value: &[u8]) -> KeyValuePair {
        KeyValuePair {
            key: DisplayBytes::new(key, Notation::Text),
            value: Some(DisplayBytes::new(value, Notation::Text)),
        }
    }

    #[test]
    fn debug_output_contains_no_data() {
        let text = format!("{:?}", pair(b"secret-key", b"secret-value"));
        assert!(!text.contains("secret"), "{text}");
    }

    #[test]
    fn only_utf8_has_a_text_form() {
        let text = serde_json::to_string(&pair(b"a", &[0xff, 0])).unwrap();
        assert_eq!(text, r#"{"key":{"text":"a","base64":"YQ=="},"value":{"text":null,"base64":"/wA="}}"#);
    }
}
