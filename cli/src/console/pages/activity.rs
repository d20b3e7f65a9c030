//! The last hour of the cluster, and the page of one node.

use maud::{Html, html};

use super::{ConsolePage, FormParameters, LIVE, OFTEN, Panel, Problems, View, panel};
use crate::cluster::activity::reports::{ActivityReport, NodeActivity, ProtocolActivity, Series, Unit};
use crate::cluster::reports::{MemberView, StatusReport, build_text};
use crate::console::chart::Charts;
use crate::console::html::{self, empty, tile, url};
use crate::console::run::CommandLine;
use crate::error::Code;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{bytes_text, counted};
use crate::output::{Cell, Grid, Table, Tone};

const ROWS: usize = 15;
const OVERVIEW_ROWS: usize = 5;

pub fn page() -> ConsolePage {
    ConsolePage::new("activity", "Activity", [panel!("activity", "", OFTEN, activity)])
}

pub fn node_page(parameters: &FormParameters) -> ConsolePage {
    let panels = [panel!("node", "", LIVE, node), panel!("activity", "", OFTEN, activity)];
    ConsolePage::new("activity", format!("Node {}", parameters.get("node")), panels)
}

pub fn node_url(name: &str) -> String {
    url("node", &[("node", name)])
}

fn charts(report: &ActivityReport) -> Charts {
    Charts::for_samples(report.nodes.iter().map(|node| node.lag_ms.0.len()).max().unwrap_or(0))
}

fn request_charts(report: &ActivityReport) -> Html {
    if report.protocols.is_empty() {
        return empty("No request is recorded for the last hour.");
    }
    let chart = |title, unit, series: fn(&ProtocolActivity) -> &Series| {
        charts(report).draw(
            title,
            unit,
            &Vec::from_iter(report.protocols.iter().map(|it| (it.protocol, series(it)))),
        )
    };
    html! { div.charts {
        (chart("Requests", Unit::Rate, |it| &it.requests_per_second))
        (chart("Errors", Unit::Rate, |it| &it.errors_per_second))
        (chart("Latency (p99)", Unit::Millis, |it| &it.p99_ms))
    } }
}

fn node_charts(report: &ActivityReport) -> Html {
    let chart = |title, unit, series: fn(&NodeActivity) -> &Series| {
        charts(report).draw(
            title,
            unit,
            &Vec::from_iter(report.nodes.iter().map(|it| (it.name.as_str(), series(it)))),
        )
    };
    html! { div.charts {
        (chart("Sync time (p99)", Unit::Millis, |it| &it.sync_ms))
        (chart("Lag", Unit::Millis, |it| &it.lag_ms))
        (chart("CPU (100% is one core)", Unit::Percent, |it| &it.cpu_percent))
        (chart("Memory", Unit::Bytes, |it| &it.memory_bytes))
        (chart("Free disk space", Unit::Bytes, |it| &it.disk_free_bytes))
    } }
}

/// The part of the overview.
pub(super) async fn summary(view: &View<'_>) -> Html {
    let run = view.run("cluster activity", Problems::InReport).await;
    let Some(report) = run.report::<ActivityReport>() else { return html! {} };
    html! {
        (request_charts(report))
        @if let Some(error) = run.error() { p.warn { "Incomplete: " (error.message()) } }
        (html::table(&report.event_table(OVERVIEW_ROWS)))
        p { a href="./activity" { "Show nodes, slow requests and more events" } }
    }
}

async fn activity(view: &View<'_>) -> Html {
    let line = CommandLine::new("cluster activity").option("--node", view.parameters.get("node"));
    let run = view.run(line, Problems::InReport).await;
    let Some(report) = run.report::<ActivityReport>() else { return html! {} };
    html! {
        @if let Some(error) = run.error() { p.notice.warn { "Incomplete: " (error.message()) } }
        div.card { h2 { "Clients" } (request_charts(report)) }
        div.card {
            h2 { "Resources" }
            (node_charts(report))
            @if view.parameters.get("node").is_empty() { p.line {
                @for node in &report.nodes { a href=(node_url(&node.name)) { "Node " (node.name) } " " }
            } }
        }
        div.card { h2 { "Slow requests" } (html::table(&report.slow_table(ROWS))) }
        div.card { h2 { "Recent events" } (html::table(&report.event_table(ROWS))) }
    }
}

/// Where the entries are that a member lacks.
fn lag_cause(member: &MemberView) -> String {
    let lags = member.groups.iter().filter_map(|group| Some((group, group.lag?.0)));
    let all: u64 = lags.clone().map(|(_, lag)| lag).sum();
    let received: u64 =
        lags.map(|(group, lag)| lag.min(group.last_log_index.0.saturating_sub(group.applied_index.0))).sum();
    match all - received {
        _ if all == 0 => String::new(),
        missing if missing > received => format!(
            "{missing} of its {all} missing log entries have not arrived in its log. If its sync time below is low, check the network from its leaders."
        ),
        _ => format!(
            "{received} of its {all} missing log entries have arrived, but are not applied. Check its disk and its CPU below."
        ),
    }
}

async fn node(view: &View<'_>) -> Html {
    let run = view.run("cluster status", Problems::InReport).await;
    let name = view.parameters.get("node");
    let status = run.report::<StatusReport>();
    let Some(member) = status.and_then(|status| status.members.iter().find(|it| it.name == name)) else {
        return html! {};
    };
    let warnings = Vec::from_iter(
        run.outcome().iter().flat_map(|it| &it.warnings).filter(|it| it.subject.as_deref() == Some(name)),
    );
    let state = match member.ready {
        None => Cell::new(Tone::Bad, "No answer"),
        Some(false) => Cell::new(Tone::Warn, "Not ready"),
        Some(true) if warnings.is_empty() => Cell::new(Tone::Good, "Ready"),
        Some(true) => Cell::new(Tone::Warn, "Degraded"),
    };
    let replicas = Grid::of(&member.groups)
        .right("GROUP", Always, |group| group.group_id)
        .left("ROLE", Always, |group| group.role)
        .left("LEADER", Always, |group| Cell::maybe(group.leader.as_ref()))
        .right("APPLIED", IfRoom(2), |group| group.applied_index)
        .right("ENTRIES BEHIND", Always, |group| Cell::maybe(group.lag))
        .right("LOG", IfRoom(2), |group| bytes_text(group.log_bytes.0));
    html! {
        @for warning in &warnings { (html::warning(warning)) }
        @if warnings.iter().any(|it| it.code == Code::MemberLagging) { p { (lag_cause(member)) } }
        div.tiles {
            (tile("State", state, &format!("A {} at {}", member.part, member.address)))
            @if let Some(disk) = &member.disk { (tile("Data", bytes_text(disk.used_bytes.0), &format!("{} are free", bytes_text(disk.free_bytes.0)))) }
            @if let Some(build) = &member.build { (tile("Running for", Cell::maybe(member.uptime_ms), &format!("Build {}", build_text(build)))) }
        }
        @if member.answered { div.card { details #replicas {
            summary { (counted(member.groups.len() as u64, "replica")) }
            (html::table(&Table::new().grid(replicas)))
        } } }
    }
}
