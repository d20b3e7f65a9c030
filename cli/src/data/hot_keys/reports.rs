//! The report of `cluster hot-keys`.

use elastickv_proto::v1::{self, Protocol};
use schemars::JsonSchema;
use serde::Serialize;

use crate::error::{Blocker, CliError, Code};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, non_empty};
use crate::output::notation::{DisplayBytes, Notation};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct HotKeysReport {
    /// The busiest key is the first.
    pub keys: Vec<HotKeyView>,
    /// The 1000 busiest ranges, in the order of their keys. Empty if you may not see the boundaries of ranges.
    pub ranges: Vec<RangeLoadView>,
    /// The load on these members is missing.
    pub silent_members: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct HotKeyView {
    /// "kv", "redis", "dynamodb", "sqs" or "s3".
    pub protocol: &'static str,
    /// The number of the Redis database, or the name of the table, the queue or the bucket.
    pub container: Option<String>,
    /// The first 1100 bytes. Null for a queue, for a query, and for a Redis key or an item that does not exist.
    pub key: Option<DisplayBytes>,
    pub range_id: Decimal,
    #[serde(flatten)]
    pub load: LoadView,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RangeLoadView {
    pub range_id: Decimal,
    /// The first 256 bytes of the first key.
    pub start: DisplayBytes,
    /// The databases, tables, queues and buckets in the range, as a text for people.
    pub contents: Option<String>,
    #[serde(flatten)]
    pub load: LoadView,
}

/// Estimated numbers of requests. A request with several keys counts for each of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct LoadView {
    pub reads_per_second: u64,
    pub writes_per_second: u64,
}

impl From<Option<v1::Load>> for LoadView {
    fn from(load: Option<v1::Load>) -> Self {
        let v1::Load { reads, writes } = load.unwrap_or_default();
        Self { reads_per_second: reads.round() as u64, writes_per_second: writes.round() as u64 }
    }
}

impl HotKeyView {
    /// Where the key is, in the words of a grant, such as `redis/0` or `table:orders`.
    pub fn place(&self) -> String {
        let container = self.container.as_deref().unwrap_or_default();
        match self.protocol {
            "redis" => format!("redis/{container}"),
            "dynamodb" => format!("table:{container}"),
            "sqs" => format!("queue:{container}"),
            "s3" => format!("bucket:{container}"),
            other => other.to_owned(),
        }
    }

    pub fn key_cell(&self) -> Cell {
        match (&self.key, self.protocol) {
            (Some(key), _) => key.shown().into(),
            (None, "sqs") => Cell::new(Tone::Dim, "(all messages)"),
            (None, "dynamodb") => Cell::new(Tone::Dim, "(a query or a missing item)"),
            (None, _) => Cell::new(Tone::Dim, "(a missing key)"),
        }
    }
}

pub fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Kv | Protocol::Unspecified => "kv",
        Protocol::Redis => "redis",
        Protocol::Dynamodb => "dynamodb",
        Protocol::Sqs => "sqs",
        Protocol::S3 => "s3",
    }
}

impl HotKeysReport {
    pub fn of(response: v1::GetHotKeysResponse, notation: Notation) -> Self {
        let key = |key: v1::HotKey| HotKeyView {
            protocol: protocol_name(key.protocol()),
            container: non_empty(&key.container),
            key: key.name.map(|name| DisplayBytes::new(name, notation)),
            range_id: Decimal(key.range_id),
            load: key.load.into(),
        };
        let range = |range: v1::RangeLoad| RangeLoadView {
            range_id: Decimal(range.range_id),
            start: DisplayBytes::new(range.start, notation),
            contents: non_empty(&range.contents),
            load: range.load.into(),
        };
        Self {
            keys: response.keys.into_iter().map(key).collect(),
            ranges: response.ranges.into_iter().map(range).collect(),
            silent_members: response.silent_members,
        }
    }

    pub fn problem(&self) -> Option<CliError> {
        let text = format!("the load on {} is missing: no answer", self.silent_members.join(", "));
        let silent = Vec::from_iter(self.silent_members.iter().map(|name| Blocker::new(name, "no answer")));
        (!silent.is_empty()).then(|| CliError::new(Code::Partial, text).blocked_by(silent))
    }
}

impl Report for HotKeysReport {
    const KIND: &'static str = "HotKeys";

    fn table(&self) -> Table {
        if self.keys.is_empty() {
            return Table::new().line("No hot key was found among the keys that you may read.");
        }
        let grid = Grid::of(&self.keys)
            .left("IN", Always, HotKeyView::place)
            .may_be_cut(12)
            .left("KEY", Always, HotKeyView::key_cell)
            .may_be_cut(20)
            .right("READS/S", Always, |key| key.load.reads_per_second)
            .right("WRITES/S", Always, |key| key.load.writes_per_second)
            .right("RANGE", IfRoom(1), |key| key.range_id);
        Table::new().grid(grid)
    }
}
