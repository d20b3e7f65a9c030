//! The heat map: the results of `cluster hot-keys` over time. They exist only while the console runs.
//!
//! A row is a hot key, or a span of keys. Spans are named by their first key, so the history survives splits and merges.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use elastickv_types::key_spaces::RESERVED_PREFIX;
use maud::{Html, html};
use tokio::time::{MissedTickBehavior, interval};

use super::Console;
use super::html::empty;
use super::run::{CommandLine, CommandRun};
use crate::data::hot_keys::reports::{HotKeysReport, LoadView, RangeLoadView};
use crate::output::amounts::duration_text;
use crate::output::notation::Notation;

pub const INTERVAL: Duration = Duration::from_secs(5);
const MAX_COLUMNS: usize = 120;
const MIN_COLUMNS: usize = 12;
const KEY_ROWS: usize = 8;
const SPAN_ROWS: usize = 24;
/// The style sheet has a color for each level from 1 on. Each level is twice the rate of the one below.
const LEVELS: u32 = 7;
/// With less load than this, no cell gets the highest level.
const MIN_PEAK: u64 = 256;

#[derive(Default)]
pub struct LoadHistory(RefCell<VecDeque<Rc<CommandRun>>>);

struct HeatRow {
    title: String,
    detail: String,
    rates: Vec<u64>,
}

impl Console<'_> {
    pub(super) async fn record_load(&self) {
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.load.last().is_none_or(|last| !last.is_denied()) {
            ticks.tick().await;
            let run = self.query(CommandLine::new("cluster hot-keys")).await;
            let mut history = self.load.0.borrow_mut();
            if history.len() == MAX_COLUMNS {
                history.pop_front();
            }
            history.push_back(Rc::new(run));
        }
    }
}

impl LoadHistory {
    pub fn last(&self) -> Option<Rc<CommandRun>> {
        self.0.borrow().back().cloned()
    }

    pub fn heat_map(&self, rate: fn(LoadView) -> u64) -> Html {
        let history = self.0.borrow();
        let reports = Vec::from_iter(history.iter().map(|run| run.report::<HotKeysReport>()));
        let sections = [("Hot keys", key_rows(&reports, rate)), ("Ranges", span_rows(&reports, rate))];
        let rates = sections.iter().flat_map(|(_, rows)| rows).flat_map(|row| &row.rates);
        let Some(peak) = rates.max().map(|peak| *peak.max(&MIN_PEAK)) else {
            let is_known = reports.last().is_some_and(Option::is_some);
            return empty(if is_known {
                "No load was seen since the console started."
            } else {
                "The load is unknown."
            });
        };
        let gaps = Vec::from_iter(reports.iter().map(|it| it.is_none_or(|it| !it.silent_members.is_empty())));
        let columns = reports.len().max(MIN_COLUMNS);
        html! {
            div.heat {
                @for (title, rows) in sections.iter().filter(|(_, rows)| !rows.is_empty()) {
                    h3 { (title) }
                    @for row in rows { (row.draw(peak, columns, &gaps)) }
                }
                div.axis { span { (duration_text(INTERVAL * columns as u32)) " ago" } span { "now" } }
            }
            p.legend {
                span { "Requests per second" }
                @for level in 1..=LEVELS { span { i class={ "heat-" (level) } {} "≤ " (peak >> (LEVELS - level)) } }
                @if gaps.contains(&true) { span { i.gap {} "a member did not answer" } }
            }
        }
    }
}

fn level(rate: u64, peak: u64) -> u32 {
    peak.checked_div(rate).map_or(0, |ratio| LEVELS.saturating_sub(ratio.max(1).ilog2()).max(1))
}

impl HeatRow {
    fn peak(&self) -> u64 {
        self.rates.iter().copied().max().unwrap_or(0)
    }

    fn draw(&self, peak: u64, columns: usize, gaps: &[bool]) -> Html {
        let now = self.rates.last().copied().unwrap_or(0);
        let cells = self.rates.iter().zip(gaps).zip(columns - self.rates.len()..);
        html! {
            div.label title={ (self.title) " " (self.detail) } { (self.title) " " span.dim { (self.detail) } }
            svg viewBox={ "0 0 " (columns) " 1" } preserveAspectRatio="none" role="img"
                aria-label={ "Up to " (self.peak()) " requests per second" } {
                @for ((rate, is_gap), x) in cells {
                    @if *rate > 0 { rect x=(x) width="1" height="1" class={ "heat-" (level(*rate, peak)) } { title { (rate) "/s" } } }
                    @if *is_gap { rect.gap x=(x) y="0.75" width="1" height="0.25" {} }
                }
            }
            div.right { @if gaps.last() == Some(&true) && now == 0 { "?" } @else { (now) "/s" } }
        }
    }
}

fn add(rates: &mut Vec<u64>, columns: usize, column: usize, rate: u64) {
    rates.resize(columns, 0);
    rates.iter_mut().skip(column).take(1).for_each(|sum| *sum += rate);
}

fn key_rows(reports: &[Option<&HotKeysReport>], rate: fn(LoadView) -> u64) -> Vec<HeatRow> {
    let mut by_key = BTreeMap::<_, Vec<u64>>::new();
    for (column, report) in reports.iter().enumerate() {
        for key in report.iter().flat_map(|report| &report.keys).filter(|key| rate(key.load) > 0) {
            add(
                by_key.entry((key.key_cell().text, key.place())).or_default(),
                reports.len(),
                column,
                rate(key.load),
            );
        }
    }
    let mut rows =
        Vec::from_iter(by_key.into_iter().map(|((title, detail), rates)| HeatRow { title, detail, rates }));
    // A key that is hot now comes before one that was hotter earlier.
    rows.sort_by_key(|row| std::cmp::Reverse((row.rates.last().copied(), row.peak())));
    rows.truncate(KEY_ROWS);
    rows
}

/// If there are many busy ranges, neighbors share a row. It shows the busiest of them.
fn span_rows(reports: &[Option<&HotKeysReport>], rate: fn(LoadView) -> u64) -> Vec<HeatRow> {
    let mut by_start = BTreeMap::<&[u8], (&RangeLoadView, Vec<u64>)>::new();
    for (column, report) in reports.iter().enumerate() {
        for range in report.iter().flat_map(|report| &report.ranges).filter(|range| rate(range.load) > 0) {
            let (newest, rates) = by_start.entry(&range.start.bytes).or_insert((range, Vec::new()));
            *newest = range;
            add(rates, reports.len(), column, rate(range.load));
        }
    }
    let spans = Vec::from_iter(by_start.into_values());
    let per_row = spans.len().div_ceil(SPAN_ROWS).max(1);
    let rows = spans.chunks(per_row).filter_map(|neighbors| {
        let (range, _) = neighbors.iter().max_by_key(|(_, rates)| rates.iter().max().copied())?;
        let busiest = |column| neighbors.iter().filter_map(|(_, rates)| rates.get(column)).max().copied();
        let title = name(range);
        let detail = match neighbors.len() {
            1 => format!("range {}", range.range_id),
            count => format!("busiest of {count} ranges"),
        };
        Some(HeatRow { title, detail, rates: (0..reports.len()).filter_map(busiest).collect() })
    });
    rows.collect()
}

fn name(RangeLoadView { start, contents, .. }: &RangeLoadView) -> String {
    let keys = match start.bytes.as_slice() {
        [] if contents.as_deref() == Some("all data") => None,
        [] if contents.is_some() => Some("all gRPC keys".to_owned()),
        [] => Some("the first gRPC keys".to_owned()),
        key => (key < RESERVED_PREFIX).then(|| format!("keys from {}", Notation::Text.show(key))),
    };
    Vec::from_iter(keys.into_iter().chain(contents.clone())).join("; ")
}

#[cfg(test)]
mod tests {
    use elastickv_proto::v1;

    use super::*;

    fn report(ranges: impl IntoIterator<Item = (String, f64)>) -> HotKeysReport {
        let range = |(start, reads): (String, f64)| v1::RangeLoad {
            range_id: 1,
            contents: String::new(),
            start: start.into(),
            load: Some(v1::Load { reads, writes: 0.0 }),
        };
        let ranges = ranges.into_iter().map(range).collect();
        HotKeysReport::of(v1::GetHotKeysResponse { ranges, ..Default::default() }, Notation::Text)
    }

    #[test]
    fn a_row_continues_after_a_split_and_a_hot_range_stands_out_among_many() {
        let rates = |reports: &[Option<&HotKeysReport>]| {
            Vec::from_iter(span_rows(reports, |load| load.reads_per_second).into_iter().map(|row| row.rates))
        };
        let (before, after) = (report([("a".into(), 9.0)]), report([("a".into(), 4.0), ("m".into(), 5.0)]));
        assert_eq!(rates(&[Some(&before), None, Some(&after)]), [[9, 0, 4], [0, 0, 5]]);
        let many = report((0..960).map(|n| (format!("{n:03}"), if n == 500 { 900.0 } else { 3.0 })));
        let levels = Vec::from_iter(rates(&[Some(&many)]).iter().map(|row| level(row[0], 900)));
        assert_eq!((levels.len(), levels[12], levels[13], level(0, 900)), (SPAN_ROWS, LEVELS, 1, 0));
    }
}
