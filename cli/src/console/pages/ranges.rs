//! Where the data is, what is moving, and where the load is.

use maud::{Html, html};

use super::{ConsolePage, FormParameters, LIVE, OFTEN, Panel, Problems, View, panel};
use crate::cluster::placement::reports::{GroupHealth, GroupPlacementView, ReplicaState};
use crate::cluster::range::reports::RangeListReport;
use crate::cluster::reports::StatusReport;
use crate::console::html::{self, empty, tabs, url};
use crate::data::hot_keys::reports::LoadView;
use crate::output::ColumnVisibility::Always;
use crate::output::amounts::bytes_text;
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

const PAGE_RANGES: usize = 50;

pub fn page(parameters: &FormParameters) -> ConsolePage {
    let panels = [
        panel!("heat", "Load over time", LIVE, heat_map),
        panel!("hot", "Hot keys", LIVE, hot_keys),
        panel!("placement", "Placement and moves", LIVE, placement),
        panel!("list", "All ranges", OFTEN, list),
    ];
    let tab = |(title, load)| (title, url("ranges", &[("load", load)]), parameters.get("load") == load);
    let head =
        tabs("Kind of load", [("Reads and writes", ""), ("Reads", "reads"), ("Writes", "writes")].map(tab));
    ConsolePage { head, ..ConsolePage::new("ranges", "Ranges", panels) }
}

async fn heat_map(view: &View<'_>) -> Html {
    if let Some(last) = view.console.load.last() {
        view.cite(last, Problems::InReport);
    }
    view.console.load.heat_map(match view.parameters.get("load") {
        "reads" => |load: LoadView| load.reads_per_second,
        "writes" => |load: LoadView| load.writes_per_second,
        _ => |load: LoadView| load.reads_per_second + load.writes_per_second,
    })
}

/// The last column of the heat map.
async fn hot_keys(view: &View<'_>) -> Html {
    let Some(run) = view.console.load.last() else { return empty("Waiting for the first sample…") };
    html! { @if let Some(outcome) = view.cite(run, Problems::Shown).outcome() { (html::table(&outcome.table)) } }
}

async fn placement(view: &View<'_>) -> Html {
    let run = view.run("cluster status", Problems::InReport).await;
    let Some(status) = run.report::<StatusReport>() else { return html! {} };
    let Some(placement) = &status.placement else {
        return empty(if status.has_quorum {
            "Every member has all data. To spread the data over the members, run `cluster rebalance`."
        } else {
            "The placement is unknown, because there is no leader."
        });
    };
    let health = |group: &GroupPlacementView| match group.health {
        GroupHealth::Healthy => Cell::from("healthy"),
        GroupHealth::Unavailable => Cell::new(Tone::Bad, "unavailable"),
        other => Cell::new(Tone::Warn, other),
    };
    let groups = Grid::of(&placement.groups)
        .right("GROUP", Always, |group| group.group_id)
        .left("STATE", Always, health)
        .right("RANGES", Always, |group| group.ranges)
        .right("DATA", Always, |group| Cell::maybe(group.bytes.map(|bytes| bytes_text(bytes.0))));
    let groups = status.members.iter().fold(groups, |grid, member| {
        grid.left(&member.name, Always, |group| {
            match group.replicas.iter().find(|it| it.member == member.name) {
                None => Cell::none(),
                Some(_) if !member.answered => Cell::new(Tone::Bad, "no answer"),
                Some(replica) if replica.problem.is_some() => Cell::new(Tone::Bad, "broken"),
                Some(_) if group.leader.as_ref() == Some(&member.name) => Cell::new(Tone::Good, "leader"),
                Some(replica) if replica.state == ReplicaState::Active => "replica".into(),
                Some(replica) => Cell::new(Tone::Warn, replica.state),
            }
        })
    });
    html::table(&placement.append_to(Table::new()).grid(groups))
}

async fn list(view: &View<'_>) -> Html {
    let run = view.run("range list", Problems::Shown).await;
    let Some(report) = run.report::<RangeListReport>() else { return html! {} };
    let pages = Vec::from_iter(report.ranges.chunks(PAGE_RANGES));
    let page = view.parameters.get("page").parse().unwrap_or(1).clamp(1, pages.len().max(1));
    let shown = RangeListReport {
        cluster_name: report.cluster_name.clone(),
        ranges: pages.get(page - 1).copied().unwrap_or_default().to_vec(),
        groups: report.groups.clone(),
        ..*report
    };
    let link = |title: &str, target: usize| {
        let href = url("ranges", &[("load", view.parameters.get("load")), ("page", &target.to_string())]);
        html! { @if target != page && (1..=pages.len()).contains(&target) { a href={ (href) "#list" } { (title) } " " } }
    };
    html! {
        (html::table(&shown.table()))
        @if pages.len() > 1 { p.line {
            (link("First", 1)) (link("Previous", page - 1))
            span.dim { "Page " (page) " of " (pages.len()) } " "
            (link("Next", page + 1)) (link("Last", pages.len()))
        } }
    }
}
