//! The report of `cluster activity`.

use std::ops::Add;

use elastickv_proto::v1::{self, Protocol};
use schemars::JsonSchema;
use serde::Serialize;

use crate::data::hot_keys::reports::protocol_name;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Millis, bytes_text, utc};
use crate::output::{Cell, Grid, Table};
use crate::report::Report;

pub const INTERVAL_MS: u64 = 10_000;
const MAX_SAMPLES: usize = 360;
const TERMINAL_ROWS: usize = 5;

#[derive(Debug, Serialize, JsonSchema)]
pub struct ActivityReport {
    /// Only the protocols that had requests.
    pub protocols: Vec<ProtocolActivity>,
    pub nodes: Vec<NodeActivity>,
    /// Newest first. So are the events.
    pub slow_requests: Vec<SlowRequestView>,
    pub events: Vec<EventView>,
}

/// One value for every 10 seconds of the last hour, newest first. Null where nothing was measured.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct Series(pub Vec<Option<f64>>);

#[derive(Debug, Serialize, JsonSchema)]
pub struct ProtocolActivity {
    /// "kv", "redis", "dynamodb", "sqs" or "s3".
    pub protocol: &'static str,
    pub requests_per_second: Series,
    /// Includes the mistakes of clients, such as a missing object.
    pub errors_per_second: Series,
    /// The 99th percentile on the slowest node.
    pub p99_ms: Series,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeActivity {
    pub name: String,
    /// 100 is one core.
    pub cpu_percent: Series,
    pub memory_bytes: Series,
    pub disk_free_bytes: Series,
    /// The 99th percentile of the syncs of the log.
    pub sync_ms: Series,
    pub lag_ms: Series,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct SlowRequestView {
    pub at: String,
    pub node: String,
    pub protocol: &'static str,
    pub operation: String,
    pub duration_ms: Millis,
    /// How long that node took to sync and to apply its latest write, as a text for people.
    pub stages_ms: String,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct EventView {
    pub at: String,
    pub node: String,
    pub text: String,
}

#[derive(Clone, Copy, Debug)]
pub enum Unit {
    Rate,
    Millis,
    Percent,
    Bytes,
}

impl Unit {
    pub fn text(self, value: f64) -> String {
        let number = |value: f64| format!("{value:.*}", usize::from(value > 0.0 && value < 10.0));
        match self {
            Self::Rate => format!("{}/s", number(value)),
            Self::Millis if value >= 1e3 => format!("{}s", number(value / 1e3)),
            Self::Millis => format!("{}ms", number(value)),
            Self::Percent => format!("{value:.0}%"),
            Self::Bytes => bytes_text(value as u64),
        }
    }
}

type MemberActivity = (String, v1::NodeActivity);

impl Series {
    /// The newest samples of the nodes count as simultaneous, so their clocks do not matter.
    fn of<'a>(
        members: impl IntoIterator<Item = &'a MemberActivity>,
        combine: fn(f64, f64) -> f64,
        value: impl Fn(&v1::ActivitySample) -> Option<f64>,
    ) -> Self {
        let mut values = vec![None; MAX_SAMPLES];
        for (_, activity) in members {
            let newest = activity.samples.last().map_or(0, |sample| sample.number);
            for sample in &activity.samples {
                if let Some(slot) = values.get_mut(newest.saturating_sub(sample.number) as usize) {
                    *slot = slot.iter().copied().chain(value(sample)).reduce(combine);
                }
            }
        }
        values.truncate(values.iter().rposition(Option::is_some).map_or(0, |last| last + 1));
        Self(values)
    }

    pub fn highest(&self) -> Option<f64> {
        self.0.iter().flatten().copied().reduce(f64::max)
    }

    pub fn newest(&self, unit: Unit) -> String {
        self.0.first().copied().flatten().map_or("-".to_owned(), |value| unit.text(value))
    }

    fn cell(&self, unit: Unit) -> Cell {
        Cell::maybe(self.highest().map(|highest| format!("{} ({})", self.newest(unit), unit.text(highest))))
    }
}

impl ProtocolActivity {
    fn of(members: &[&MemberActivity], protocol: Protocol) -> Option<Self> {
        let series = |combine, value: fn(v1::ProtocolSample) -> Option<f64>| {
            Series::of(members.iter().copied(), combine, |sample| {
                value(
                    sample.protocols.iter().find(|it| it.protocol() == protocol).copied().unwrap_or_default(),
                )
            })
        };
        let activity = Self {
            protocol: protocol_name(protocol),
            requests_per_second: series(f64::add, |it| Some(it.requests_per_second)),
            errors_per_second: series(f64::add, |it| Some(it.errors_per_second)),
            p99_ms: series(f64::max, |it| it.p99_ms),
        };
        (activity.requests_per_second.highest()? > 0.0).then_some(activity)
    }
}

impl NodeActivity {
    fn of(member @ (name, _): &MemberActivity, all: &[MemberActivity]) -> Self {
        let own = |value: fn(&v1::ActivitySample) -> Option<f64>| Series::of([member], f64::max, value);
        Self {
            name: name.clone(),
            cpu_percent: own(|sample| sample.cpu_percent),
            memory_bytes: own(|sample| Some(sample.memory_bytes? as f64)),
            disk_free_bytes: own(|sample| Some(sample.disk_free_bytes as f64)),
            sync_ms: own(|sample| sample.sync_ms),
            lag_ms: Series::of(all, f64::max, |sample| Some(*sample.lag_ms.get(name)? as f64)),
        }
    }
}

/// The date and the time in UTC, without the year and the fraction.
fn time(at: &str) -> String {
    at.get(5..19).unwrap_or(at).replace('T', " ")
}

impl ActivityReport {
    pub fn of(all: &[MemberActivity], only: Option<&str>) -> Self {
        let shown = Vec::from_iter(all.iter().filter(|(name, _)| only.is_none_or(|only| only == name)));
        let protocols = [Protocol::Kv, Protocol::Redis, Protocol::Dynamodb, Protocol::Sqs, Protocol::S3];
        let mut report = Self {
            protocols: protocols
                .into_iter()
                .filter_map(|protocol| ProtocolActivity::of(&shown, protocol))
                .collect(),
            nodes: shown.iter().map(|member| NodeActivity::of(member, all)).collect(),
            slow_requests: Vec::new(),
            events: Vec::new(),
        };
        for (node, activity) in shown {
            report.slow_requests.extend(activity.slow_requests.iter().map(|request| SlowRequestView {
                at: utc(request.unix_ms),
                node: node.clone(),
                protocol: protocol_name(request.protocol()),
                operation: request.operation.clone(),
                duration_ms: Millis(request.duration_ms),
                stages_ms: request.stages_ms.clone(),
            }));
            report.events.extend(activity.events.iter().rev().map(|event| EventView {
                at: utc(event.unix_ms),
                node: node.clone(),
                text: event.text.clone(),
            }));
        }
        report.slow_requests.sort_by(|left, right| right.at.cmp(&left.at));
        report.events.sort_by(|left, right| right.at.cmp(&left.at));
        report
    }

    pub fn slow_table(&self, rows: usize) -> Table {
        if self.slow_requests.is_empty() {
            return Table::new().line("No slow request is recorded.");
        }
        let grid = Grid::of(self.slow_requests.iter().take(rows))
            .left("TIME (UTC)", Always, |request| time(&request.at))
            .left("NODE", Always, |request| &request.node)
            .left("SLOW REQUEST", Always, |request| format!("{} {}", request.protocol, request.operation))
            .right("TOOK", Always, |request| Unit::Millis.text(request.duration_ms.0 as f64))
            .left("LAST WRITE OF THE NODE (MS)", IfRoom(2), |request| &request.stages_ms);
        Table::new().grid(grid)
    }

    pub fn event_table(&self, rows: usize) -> Table {
        let grid = Grid::of(self.events.iter().take(rows))
            .left("TIME (UTC)", Always, |event| time(&event.at))
            .left("NODE", Always, |event| &event.node)
            .left("EVENT", Always, |event| &event.text)
            .may_be_cut(30);
        Table::new().grid(grid)
    }
}

impl Report for ActivityReport {
    const KIND: &'static str = "ClusterActivity";

    fn table(&self) -> Table {
        let protocols = Grid::of(&self.protocols)
            .left("PROTOCOL", Always, |it| it.protocol)
            .right("REQUESTS", Always, |it| it.requests_per_second.cell(Unit::Rate))
            .right("ERRORS", Always, |it| it.errors_per_second.cell(Unit::Rate))
            .right("P99", Always, |it| it.p99_ms.cell(Unit::Millis));
        let nodes = Grid::of(&self.nodes)
            .left("NODE", Always, |it| &it.name)
            .right("CPU", Always, |it| it.cpu_percent.cell(Unit::Percent))
            .right("MEMORY", IfRoom(1), |it| it.memory_bytes.newest(Unit::Bytes))
            .right("DISK FREE", IfRoom(2), |it| it.disk_free_bytes.newest(Unit::Bytes))
            .right("SYNC", Always, |it| it.sync_ms.cell(Unit::Millis))
            .right("LAG", Always, |it| it.lag_ms.cell(Unit::Millis));
        let table = Table::new()
            .line("The last 10 seconds, and in brackets the highest value of the last hour")
            .grid(nodes);
        let mut table = if self.protocols.is_empty() {
            table.line("No request is recorded.")
        } else {
            table.grid(protocols)
        };
        table.blocks.extend(self.slow_table(TERMINAL_ROWS).blocks);
        table.blocks.extend(self.event_table(TERMINAL_ROWS).blocks);
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_different_uptimes_add_up_and_a_silent_one_is_unknown() {
        let sample = |number: &u64| v1::ActivitySample {
            number: *number,
            protocols: vec![v1::ProtocolSample {
                protocol: Protocol::S3.into(),
                requests_per_second: 5.0,
                ..Default::default()
            }],
            cpu_percent: Some(1.0),
            ..Default::default()
        };
        let member = |name: &str, numbers: &[u64]| {
            (
                name.to_owned(),
                v1::NodeActivity { samples: numbers.iter().map(sample).collect(), ..Default::default() },
            )
        };
        let report =
            ActivityReport::of(&[member("n1", &[7, 997, 999]), member("n2", &[1]), member("n3", &[])], None);
        assert_eq!(report.protocols[0].requests_per_second.0, [Some(10.0), None, Some(5.0)]);
        assert_eq!([report.nodes[2].cpu_percent.highest(), report.nodes[2].lag_ms.highest()], [None; 2]);
    }
}
