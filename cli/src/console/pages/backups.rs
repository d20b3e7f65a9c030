//! The backups, and the times that can be restored.

use maud::{Markup, html};

use super::{ConsolePage, OFTEN, Panel, Problems, View, panel};
use crate::backup::reports::BackupsReport;
use crate::console::html::{self, tile};
use crate::output::amounts::counted;
use crate::output::{Cell, Tone};
use crate::report::Report;

pub fn page() -> ConsolePage {
    ConsolePage::new("backups", "Backups", [panel!("backups", "", OFTEN, backups)])
}

pub fn age_tile(report: &BackupsReport) -> Markup {
    let Some(cluster) = report.cluster.as_ref().filter(|_| !report.backups.is_empty()) else {
        return tile("Last backup", Cell::new(Tone::Warn, "None"), "The cluster knows no complete backup");
    };
    let tone = if report.warnings().is_empty() { Tone::Plain } else { Tone::Warn };
    let schedule = cluster.schedule.as_ref();
    let detail = schedule
        .map_or("There is no schedule".to_owned(), |it| format!("An increment every {}", it.every_ms));
    tile("Last backup", Cell::new(tone, format!("{} ago", cluster.age_ms)), &detail)
}

async fn backups(view: &View<'_>) -> Markup {
    let run = view.run("backup list", Problems::Shown).await;
    let Some(report) = run.report::<BackupsReport>() else { return html! {} };
    let gaps = match report.windows.len() {
        0 | 1 => "The window has no gap".to_owned(),
        windows => format!("The window has {}", counted(windows as u64 - 1, "gap")),
    };
    html! {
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
        div.card { h2 { "Schedule and backups" } (html::table(&report.table())) }
    }
}
