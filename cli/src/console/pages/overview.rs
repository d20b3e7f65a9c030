//! The members, and what needs attention.

use maud::{Markup, html};

use super::{ConsolePage, LIVE, OFTEN, Panel, Problems, RARELY, View, backups, encryption, panel};
use crate::backup::reports::BackupsReport;
use crate::cluster::reports::StatusReport;
use crate::console::html::{self, badge, tile};
use crate::console::run::CommandLine;
use crate::doctor::reports::{DoctorReport, Severity};
use crate::encryption::reports::EncryptionStatusReport;
use crate::output::amounts::counted;
use crate::output::{Cell, Table, Tone};

pub fn page() -> ConsolePage {
    let panels = [
        panel!("cluster", "", LIVE, cluster),
        panel!("protection", "", OFTEN, protection),
        panel!("findings", "Findings", RARELY, findings),
    ];
    ConsolePage::new("", "Overview", panels)
}

fn has_majority(status: &StatusReport) -> bool {
    status.voters_answering > status.voters / 2
}

fn verdict(status: &StatusReport) -> Cell {
    let mut groups = status.placement.iter().flat_map(|placement| &placement.groups);
    let silent = status.members.iter().filter(|member| !member.answered).count();
    match status.leader {
        _ if !has_majority(status) => Cell::new(Tone::Bad, "No quorum"),
        None => Cell::new(Tone::Bad, "No leader"),
        Some(_) if !status.has_quorum => Cell::new(Tone::Bad, "No quorum"),
        Some(_) if groups.clone().any(|it| it.health == "unavailable") => {
            Cell::new(Tone::Bad, "Ranges unavailable")
        }
        Some(_) if silent > 0 => Cell::new(Tone::Warn, format!("{} down", counted(silent as u64, "member"))),
        Some(_) if status.members.iter().any(|it| it.ready != Some(true)) => {
            Cell::new(Tone::Warn, "Not all ready")
        }
        Some(_) if groups.any(|it| it.health != "healthy") => Cell::new(Tone::Warn, "Under-replicated"),
        Some(_) if !status.healthy => Cell::new(Tone::Warn, "Degraded"),
        Some(_) => Cell::new(Tone::Good, "Available"),
    }
}

/// The badge on every page.
pub(crate) async fn health(view: &View<'_>) -> Markup {
    let run = view.console.query(CommandLine::new("cluster status")).await;
    let Cell { text, tone } = run.report().map_or(Cell::new(Tone::Bad, "No member answers"), verdict);
    view.state.replace(text.clone());
    badge(tone, &text)
}

async fn cluster(view: &View<'_>) -> Markup {
    let run = view.run("cluster status", Problems::InReport).await;
    let Some(status) = run.report::<StatusReport>() else { return html! {} };
    let answering = status.members.iter().filter(|member| member.answered).count();
    let leader = status.leader.as_ref().filter(|_| status.has_quorum && has_majority(status));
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
    let term = status.term.map_or("Writes fail until there is one".to_owned(), |term| format!("Term {term}"));
    let members = Table {
        blocks: run.outcome().iter().flat_map(|it| it.table.blocks.iter().skip(1)).cloned().collect(),
    };
    html! {
        div.tiles {
            (tile("Cluster", verdict(status), &format!("{answering} of {} answer", counted(status.members.len() as u64, "member"))))
            (tile("Leader", leader.map_or(Cell::new(Tone::Bad, "None"), Cell::from), &term))
            (survives)
        }
        div.card { h2 { "Members" } (html::table(&members)) }
    }
}

async fn protection(view: &View<'_>) -> Markup {
    let (status, backups) = futures_util::future::join(
        view.run("encryption status", Problems::InReport),
        view.run("backup list", Problems::InReport),
    )
    .await;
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

async fn findings(view: &View<'_>) -> Markup {
    let run = view.run("doctor", Problems::InReport).await;
    let Some(doctor) = run.report::<DoctorReport>() else { return html! {} };
    let tone = |severity| match severity {
        Severity::Fault => Tone::Bad,
        Severity::Warning => Tone::Warn,
        Severity::Note => Tone::Dim,
    };
    html! {
        @if doctor.findings.is_empty() { (html::empty("Nothing needs attention.")) }
        @for finding in &doctor.findings { div.finding {
            (badge(tone(finding.severity), finding.severity.word()))
            div {
                p { span.strong { (finding.message) } " " span.dim { (finding.code) } }
                p.dim { (finding.means) }
                p { code { (finding.r#try) } }
            }
        } }
        details #examined {
            summary { "What was examined" }
            ul {
                @for what in &doctor.examined { li { (what) } }
                @for skipped in &doctor.not_examined { li { "not examined: " (skipped.what) " (" (skipped.because) ")" } }
            }
        }
    }
}
