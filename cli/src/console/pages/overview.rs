//! The members, and what needs attention.

use futures_util::future::{join_all, join3};
use maud::{Html, html};

use super::{
    ConsolePage, LIVE, OFTEN, Panel, Problems, RARELY, View, activity, backups, encryption, findings, panel,
};
use crate::backup::reports::BackupsReport;
use crate::cluster::placement::reports::GroupHealth;
use crate::cluster::reports::StatusReport;
use crate::console::html::{self, badge, tile};
use crate::console::run::{CommandLine, CommandRun};
use crate::encryption::reports::{EncryptionStatusReport, JobReport, JobState};
use crate::output::amounts::counted;
use crate::output::{Cell, Table, Tone};
use crate::progress::MemberProgressBar;
use crate::report::service::ServiceState;

pub fn page() -> ConsolePage {
    let panels = [
        panel!("findings", "Findings", RARELY, findings::panel),
        panel!("cluster", "", LIVE, cluster),
        panel!("protection", "", OFTEN, protection),
        panel!("activity", "Activity", OFTEN, activity::summary),
        panel!("jobs", "Running jobs", OFTEN, jobs),
    ];
    ConsolePage::new("", "Overview", panels)
}

fn verdict(status: &StatusReport) -> Cell {
    let mut groups = status.placement.iter().flat_map(|placement| &placement.groups);
    let silent = status.members.iter().filter(|member| !member.answered).count();
    match (status.clients.reads, status.clients.writes) {
        (ServiceState::Fails, _) => Cell::new(Tone::Bad, "Unavailable"),
        (_, ServiceState::Fails) => Cell::new(Tone::Bad, "Writes fail"),
        (ServiceState::Partial, _) => Cell::new(Tone::Bad, "Ranges unavailable"),
        (_, ServiceState::Partial) => Cell::new(Tone::Bad, "Some writes fail"),
        (_, ServiceState::Unknown) => Cell::new(Tone::Warn, "Unknown"),
        _ if silent > 0 => Cell::new(Tone::Warn, format!("{} down", counted(silent as u64, "member"))),
        (_, ServiceState::Slow) => Cell::new(Tone::Warn, "Slow"),
        _ if status.members.iter().any(|it| it.ready != Some(true)) => Cell::new(Tone::Warn, "Not all ready"),
        _ if groups.any(|it| it.health != GroupHealth::Healthy) => Cell::new(Tone::Warn, "Under-replicated"),
        _ if !status.healthy => Cell::new(Tone::Warn, "Degraded"),
        _ => Cell::new(Tone::Good, "Available"),
    }
}

/// The findings are expensive, so they are loaded again when a cheap command has other warnings.
fn warning_codes(run: &CommandRun) -> String {
    let warnings = run.outcome().into_iter().flat_map(|outcome| &outcome.warnings);
    Vec::from_iter(warnings.map(|warning| format!("{} {:?}", warning.code, warning.subject))).concat()
}

/// The badge on every page.
pub(crate) async fn health(view: &View<'_>) -> Html {
    let run = view.console.query(CommandLine::new("cluster status")).await;
    let Cell { text, tone } = run.report().map_or(Cell::new(Tone::Bad, "No member answers"), verdict);
    view.state.replace(format!("{text} {}", warning_codes(&run)));
    badge(tone, &text)
}

async fn cluster(view: &View<'_>) -> Html {
    let run = view.run("cluster status", Problems::InReport).await;
    let Some(status) = run.report::<StatusReport>() else { return html! {} };
    let answering = status.members.iter().filter(|member| member.answered).count();
    let leader = status.leader.as_ref().filter(|_| status.has_quorum);
    let survives = match (verdict(status).tone, status.tolerated_failures) {
        (Tone::Bad, _) => tile("Survives", Cell::new(Tone::Bad, "No more"), "Data is unavailable already"),
        (_, None) => {
            tile("Survives", Cell::new(Tone::Warn, "Unknown"), "The leader of a group has not answered")
        }
        (_, Some(spare)) => {
            let tone = if spare == 0 { Tone::Warn } else { Tone::Plain };
            tile(
                "Survives",
                Cell::new(tone, counted(spare as u64, "failure")),
                "of members, with all data available",
            )
        }
    };
    let term = status.term.map_or("No leader has answered".to_owned(), |term| format!("Term {term}"));
    let link = |row: usize| {
        status
            .members
            .get(row)
            .map(|member| html! { a href=(activity::node_url(&member.name)) { "Details" } })
    };
    let members = Table {
        blocks: run.outcome().iter().flat_map(|it| it.table.blocks.iter().skip(1).take(1)).cloned().collect(),
    };
    html! {
        div.tiles {
            (tile("Cluster", verdict(status), &format!("{answering} of {} answer", counted(status.members.len() as u64, "member"))))
            (tile("Leader", leader.map_or(Cell::new(Tone::Bad, "None"), Cell::from), &term))
            (survives)
        }
        div.card { h2 { "Members" } (html::table_with_links(&members, link)) }
    }
}

async fn protection(view: &View<'_>) -> Html {
    let (status, backups, (load, unknown)) = join3(
        view.run("encryption status", Problems::InReport),
        view.run("backup list", Problems::InReport),
        findings::of_load(view.console),
    )
    .await;
    view.state.replace(
        load.into_iter()
            .map(|finding| finding.message)
            .chain([warning_codes(&backups), unknown.concat()])
            .collect(),
    );
    html! {
        div.tiles {
            @if let Some(status) = status.report::<EncryptionStatusReport>() {
                @let (stage, exposure) = encryption::exposure(status);
                a href="./encryption" { (tile("Encryption", stage, &exposure)) }
            }
            @if let Some(backups) = backups.report::<BackupsReport>() { a href="./backups" { (backups::age_tile(backups)) } }
        }
    }
}

async fn jobs(view: &View<'_>) -> Html {
    let commands = ["encryption status", "encryption rewrite status", "backup list", "cluster status"];
    let runs = join_all(commands.map(|command| view.console.query_if_permitted(command))).await;
    let mut bars = Vec::new();
    let bar = |name: &str, text: String| MemberProgressBar { name: name.to_owned(), per_cent: None, text };
    for run in runs.iter().flatten() {
        if let Some(EncryptionStatusReport { running: Some(operation), .. }) = run.report() {
            bars.push(bar("keys", operation.progress()));
        } else if let Some(JobReport { job: Some(job), .. }) = run.report()
            && matches!(job.state, JobState::Running | JobState::Paused)
        {
            bars.extend(
                job.bars()
                    .into_iter()
                    .map(|it| MemberProgressBar { name: format!("rewrite on {}", it.name), ..it }),
            );
        } else if let Some(BackupsReport { cluster: Some(backups), .. }) = run.report() {
            let all = [
                ("full backup", backups.copying),
                ("restore", backups.restoring),
                ("recovery", backups.recovering),
            ];
            bars.extend(
                all.into_iter()
                    .filter(|(_, is_running)| *is_running)
                    .map(|(name, _)| bar(name, "running".to_owned())),
            );
        } else if let Some(StatusReport { placement: Some(placement), .. }) = run.report() {
            bars.extend(placement.running.iter().map(|work| work.bar()));
        }
    }
    let is_complete = runs.iter().all(|run| run.as_ref().is_some_and(|run| run.error().is_none()));
    html! {
        @if !is_complete { (html::empty("Some jobs may be missing, because not all queries were answered.")) }
        @else if bars.is_empty() { (html::empty("No key change, rewrite, scheduled full backup, restore or move is running.")) }
        (html::progress_bars(bars))
        footer { div { @for line in commands { (super::command(view.cli(), &line.into())) } } }
    }
}
