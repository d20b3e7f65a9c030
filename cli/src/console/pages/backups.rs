//! The backups, and the times that can be restored.

use maud::{Html, html};

use super::{ConsolePage, OFTEN, Panel, Problems, View, panel};
use crate::backup::reports::{BackupView, BackupsReport, ClusterBackups, KekNeed};
use crate::console::html::{self, tile};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Millis, counted, unix_ms};
use crate::output::{Cell, Grid, Table, Tone};

pub fn page() -> ConsolePage {
    ConsolePage::new("backups", "Backups", [panel!("backups", "", OFTEN, backups)])
}

pub fn age_tile(report: &BackupsReport) -> Html {
    let Some(cluster) = report.cluster.as_ref().filter(|_| !report.backups.is_empty()) else {
        return tile("Last backup", Cell::new(Tone::Warn, "None"), "The cluster knows no complete backup");
    };
    let tone = if report.warnings().is_empty() { Tone::Plain } else { Tone::Warn };
    let schedule = cluster.schedule.as_ref();
    let detail = schedule
        .map_or("There is no schedule".to_owned(), |it| format!("An increment every {}", it.every_ms));
    tile("Last backup", Cell::new(tone, format!("{} ago", cluster.age_ms)), &detail)
}

async fn backups(view: &View<'_>) -> Html {
    let run = view.run("backup list", Problems::InReport).await;
    let Some(report) = run.report::<BackupsReport>() else { return html! {} };
    let gaps = match report.windows.len() {
        0 | 1 => "The window has no gap".to_owned(),
        windows => format!("The window has {}", counted(windows as u64 - 1, "gap")),
    };
    html! {
        @for warning in report.warnings() { (html::warning(&warning)) }
        div.tiles {
            (age_tile(report))
            @if let Some((cluster, newest)) = report.cluster.as_ref().zip(report.backups.last()) {
                (tile("Last verified", newest.verification(cluster.now_ms), "When the newest backup was read back"))
            }
            @if let Some((first, last)) = report.windows.first().zip(report.windows.last()) {
                (tile("Restorable from", html::time(&first.from), &gaps))
                (tile("Restorable until", html::time(&last.until), "Later writes are in no backup yet"))
            }
        }
        @if let Some(cluster) = &report.cluster {
            @if let Some(timeline) = timeline(report, cluster.now_ms) { div.card { h2 { "Timeline" } (timeline) } }
            div.card { h2 { "Schedule and backups" } (html::table(&table(report, cluster))) }
        }
    }
}

fn table(report: &BackupsReport, cluster: &ClusterBackups) -> Table {
    let table = Table::new().lines(cluster.lines());
    if report.backups.is_empty() {
        return table.line("There is no complete backup yet.");
    }
    let until = |backup: &BackupView| {
        backup.window.as_ref().map_or(Cell::new(Tone::Bad, backup.state), |it| html::time(&it.until).into())
    };
    let grid = Grid::of(report.backups.iter().rev())
        .left("BACKUP", Always, |backup| &backup.id)
        .left("UNTIL", Always, until)
        .left("VERIFIED", Always, |backup| backup.verification(cluster.now_ms))
        .right("SIZE", IfRoom(2), BackupView::size)
        .left("ENCRYPTED", IfRoom(2), |backup| {
            if backup.kek.is_some() { Cell::from("yes") } else { Cell::new(Tone::Warn, "no") }
        })
        .left("EXPIRES", IfRoom(2), |backup| {
            Cell::maybe(backup.expires_at.as_ref().and_then(|at| at.get(..10)))
        })
        .left("TARGET", IfRoom(2), |backup| &backup.target);
    table.grid(grid).lines(report.keks.iter().map(KekNeed::line))
}

/// A bar for the times of each backup, from the oldest time until now.
fn timeline(report: &BackupsReport, now_ms: u64) -> Option<Html> {
    /// A backup without increments covers only one moment, and must still be visible.
    const MIN_PERCENT: f64 = 0.5;
    let shown = Vec::from_iter(
        report.backups.iter().rev().filter_map(|backup| Some((backup, backup.window.as_ref()?))),
    );
    let start_ms = shown.iter().filter_map(|(_, window)| unix_ms(&window.from)).min()?;
    let length_ms = now_ms.saturating_sub(start_ms).max(1);
    let percent = |time: &str| {
        (100.0 - MIN_PERCENT) * unix_ms(time).unwrap_or(0).saturating_sub(start_ms) as f64 / length_ms as f64
    };
    let bar = |class: &str, from: &str, until: &str| {
        html! {
            rect class=(class) x=(percent(from)) width=(percent(until) - percent(from) + MIN_PERCENT) height="1" {}
        }
    };
    Some(html! {
        div.heat.timeline {
            @for (backup, window) in shown {
                div.label { (backup.id) }
                svg viewBox="0 0 100 1" preserveAspectRatio="none" role="img" aria-label={ (window.from) " to " (window.until) } {
                    (bar("gap", &window.from, &window.until))
                    @if let Some(until) = backup.verified_until.as_ref().filter(|_| backup.failure.is_none()) { (bar("good", &window.from, until)) }
                }
                div.right { (backup.size()) }
            }
            div.axis { span { (Millis(length_ms)) " ago" } span { "now" } }
        }
        p.legend.timeline { span { i.good {} "read back and intact" } span { i.gap {} "not verified" } }
    })
}
