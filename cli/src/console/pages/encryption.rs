//! What is encrypted, what is still exposed, and what to do next.

use std::collections::BTreeSet;

use futures_util::future::{join, join_all};
use maud::{Html, html};

use super::{ConsolePage, LIVE, OFTEN, Panel, Problems, RARELY, View, panel};
use crate::backup::reports::BackupsReport;
use crate::console::html::{self, badge, empty, tone_class, url};
use crate::console::run::CommandLine;
use crate::console::steps::{COUNT, GuidedStep, STEPS};
use crate::encryption::reports::{
    EncryptionStage, EncryptionStatusReport, EvidenceReport, JobReport, JobState, KeyState, KeyView,
    KeysReport, Revealed, SimulationReport, VISIBLE, Verification,
};
use crate::output::ColumnVisibility::Always;
use crate::output::amounts::{Decimal, Millis};
use crate::output::{Block, Cell, Grid, Table, Tone};

/// `encryption keys list --all` shows the older ones.
const TIMELINE_KEYS: usize = 10;
const STATUS: &str = "encryption status";

pub fn page() -> ConsolePage {
    let panels = [
        panel!("stage", "", OFTEN, stage),
        panel!("steps", "Steps", OFTEN, steps),
        panel!("rewrite", "Rewrite", LIVE, rewrite),
        panel!("kek", "Can the previous KEK be destroyed?", OFTEN, previous_kek),
        panel!("values", "Values per DEK and member", LIVE, values),
        panel!("timeline", "Timeline of the DEKs", OFTEN, timeline),
        panel!("retirement", "What blocks a retirement", RARELY, retirement),
        panel!("preflight", "Preflight checks", RARELY, preflight),
        panel!("members", "Members and nonce budgets", OFTEN, members),
    ];
    ConsolePage::new("encryption", "Encryption", panels)
}

/// The stage, and what a stolen disk would reveal.
pub fn exposure(status: &EncryptionStatusReport) -> (Cell, String) {
    let exposure = &status.exposure;
    let worst = exposure.disk.max(exposure.backup);
    let is_exposed = worst == Revealed::Everything || exposure.needs_action().next().is_some();
    let stage = match status.stage {
        Some(EncryptionStage::Cleartext | EncryptionStage::Bootstrapped) => "Not encrypted",
        Some(EncryptionStage::StorageEncrypted | EncryptionStage::RaftEncrypted) => "Partly encrypted",
        Some(EncryptionStage::NewDataEncrypted) => "New data encrypted",
        Some(EncryptionStage::FullyEncrypted) if is_exposed => "Encrypted, but exposed",
        Some(EncryptionStage::FullyEncrypted) => "Encrypted",
        _ => "Unknown",
    };
    let tone = match worst {
        _ if is_exposed => Tone::Bad,
        Revealed::NoValues => Tone::Good,
        _ => Tone::Warn,
    };
    (Cell::new(tone, stage), exposure.disk.sentence("disk").text)
}

fn is_replaced(key: &KeyView) -> bool {
    matches!(key.state, KeyState::Retiring | KeyState::Closed)
}

fn next_step(status: &EncryptionStatusReport) -> Option<&'static GuidedStep> {
    GuidedStep::find(match status.stage? {
        EncryptionStage::FullyEncrypted if status.keys.iter().any(|standing| is_replaced(&standing.key)) => {
            "retire"
        }
        EncryptionStage::FullyEncrypted => "replace",
        // A rewrite that has begun has its own steps.
        EncryptionStage::NewDataEncrypted => {
            status.next.as_ref().filter(|next| next.ends_with("rewrite")).map(|_| "rewrite")?
        }
        _ => "enable",
    })
}

fn step_url(step: &GuidedStep) -> String {
    url("step", &[("step", step.id)])
}

async fn stage(view: &View<'_>) -> Html {
    let run = view.run(STATUS, Problems::Shown).await;
    let Some(status) = run.report::<EncryptionStatusReport>() else { return html! {} };
    let keys = status.keys.iter().map(|standing| (standing.key.key_id, standing.key.state.to_string()));
    view.state.replace(format!(
        "{:?} {:?}",
        status.stage.map(|stage| stage.to_string()),
        Vec::from_iter(keys)
    ));
    let (stage, exposure) = exposure(status);
    let is_complete = status.stage == Some(EncryptionStage::FullyEncrypted);
    let older = if status.storage_index.is_some() { "not confirmed" } else { "plaintext" };
    let parts = [
        ("New values", status.storage_index.is_some(), "plaintext"),
        ("New log entries", status.raft_index.is_some(), "plaintext"),
        ("Older data", is_complete, older),
    ];
    let silent = Vec::from_iter(status.members.iter().filter(|it| !it.answered).map(|it| it.name.as_str()));
    html! {
        div class={ "card hero " (tone_class(stage.tone)) } {
            div.headline {
                div {
                    (badge(stage.tone, &stage.text))
                    h2 { (exposure) }
                    @for line in status.exposure.lines().iter().skip(1) { p { (line.text) } }
                    @if !silent.is_empty() { p.warn { "This is not confirmed for " (silent.join(", ")) ": no answer." } }
                    @if let Some(running) = &status.running { p.warn { "Running: " (running.progress()) } }
                }
                @if let Some(step) = next_step(status) { a.button.primary[!is_complete] href=(step_url(step)) { (step.title) "…" } }
            }
            ol.track {
                @for (title, is_done, otherwise) in parts {
                    li.done[is_done] { span.strong { (title) } span.dim { @if is_done { "encrypted" } @else { (otherwise) } } }
                }
            }
            details #visible {
                summary { "What stays visible after the encryption" }
                ul {
                    @for line in VISIBLE { li { (line) } }
                    li { "The file system or the SSD can keep deleted blocks with data from before the encryption." }
                }
            }
        }
    }
}

async fn rewrite(view: &View<'_>) -> Html {
    let run = view.run("encryption rewrite status", Problems::Shown).await;
    let Some(JobReport { job, .. }) = run.report() else { return html! {} };
    let Some(job) = job else { return empty("No rewrite has run yet.") };
    view.state.replace(job.state.to_string());
    let (tone, steps): (_, &[&str]) = match job.state {
        JobState::Finished => (Tone::Good, &[]),
        JobState::Running => (Tone::Plain, &["pause", "cancel"]),
        JobState::Paused => (Tone::Warn, &["resume", "cancel"]),
        _ => (Tone::Warn, &[]),
    };
    html! {
        p.line {
            (badge(tone, &job.state.to_string())) " " span.dim { "started " (html::time(&job.begun_at)) " by " (job.actor) } " "
            @for step in steps.iter().filter_map(|id| GuidedStep::find(id)) { a href=(step_url(step)) { (step.title) "…" } " " }
        }
        (html::progress_bars(job.bars()))
    }
}

/// A count reads all data, so it runs only on request.
async fn values(view: &View<'_>) -> Html {
    let runs = view.console.steps.newest_first();
    let last = runs.iter().find(|it| it.step.id == COUNT.id);
    html! {
        @match last {
            None => (empty("The values were not counted yet. A count reads the header of every value on every member.")),
            Some(last) => {
                @let counts = last.run.report::<EncryptionStatusReport>().and_then(|it| it.verification.as_ref());
                @if let Some(counts) = counts {
                    (html::table(&count_table(counts)))
                    @let age = Millis(view.console.unix_ms().saturating_sub(last.started_ms));
                    p.dim { "Counted " (age) " ago. Later writes and later changes of the DEKs are not shown." }
                }
                @if let Some(error) = last.run.error() { (html::error(error, view.cli())) }
                @if last.run.outcome().is_none() { (super::steps::progress(&last.run)) }
            }
        }
        footer {
            (super::command(view.cli(), &CommandLine::new(COUNT.command)))
            form method="post" action="start" { button name="step" value=(COUNT.id) { (COUNT.title) } }
        }
    }
}

fn count_table(counts: &Verification) -> Table {
    let mut keys =
        Vec::from_iter(counts.members.iter().flat_map(|it| &it.keys).map(|key| (key.key_id, key.state)));
    keys.sort_by_key(|(id, _)| *id);
    keys.dedup();
    let count = |error: &Option<String>, tone, rows: Decimal| match error {
        Some(_) => Cell::new(Tone::Bad, "no answer"),
        None => Cell::new(if rows.0 == 0 { Tone::Dim } else { tone }, rows),
    };
    let mut grid =
        Grid::of(&counts.members)
            .left("MEMBER", Always, |it| &it.member)
            .right("PLAINTEXT", Always, |it| count(&it.error, Tone::Bad, it.clear_rows));
    for (id, state) in keys {
        let name = state.map_or("unknown".to_owned(), |state| state.to_string());
        grid = grid.right(format!("DEK {id} ({name})"), Always, |it| {
            let rows = it.keys.iter().find(|key| key.key_id == id).map_or_default(|key| key.rows);
            count(&it.error, if state == Some(KeyState::Active) { Tone::Plain } else { Tone::Warn }, rows)
        });
    }
    Table::new().grid(grid.right("ALL", Always, |it| count(&it.error, Tone::Plain, it.rows)))
}

async fn timeline(view: &View<'_>) -> Html {
    let run = view.run("encryption report", Problems::InReport).await;
    let Some(report) = run.report::<EvidenceReport>() else { return html! {} };
    // Operations run one at a time, so an entry belongs to the first operation that has ended after it.
    let operation = |index: Decimal| {
        let position = report.operations.iter().position(|it| it.ended_index >= Some(index));
        report.operations.get(position.filter(|position| *position > 0 || !report.operations_cut)?)
    };
    let event = |title: &str, index: Option<Decimal>, time: Option<&str>| {
        let operation = index.and_then(operation);
        let time = time.or(operation.and_then(|it| it.ended_at.as_deref()));
        html! { li.done[index.is_some()] {
            span.strong { (title) }
            @match (index, time) {
                (None, _) => span.dim { "not yet" },
                (_, Some(time)) => span.dim { (html::time(time)) },
                (Some(index), None) => span.dim { "at log index " (index) },
            }
            @if let Some(operation) = operation {
                span.dim { "by " (operation.actor) }
                @if !operation.reason.is_empty() { q.dim { (operation.reason) } }
            }
        } }
    };
    html! {
        @if report.keys.is_empty() { (empty("The cluster has no DEKs yet.")) }
        @for key in report.keys.iter().rev().take(TIMELINE_KEYS) {
            @let successor = report.keys.iter().find(|it| it.purpose == key.purpose && it.created_index > key.created_index);
            div.lifetime {
                div { p.strong { (key.key_id) } p { span.dim { (key.purpose) } " " (badge(key.state_cell().tone, &key.state.to_string())) } }
                ol.track {
                    (event("Created", Some(key.created_index), Some(&key.created_at)))
                    (event("Replaced", successor.map(|it| it.created_index), successor.map(|it| it.created_at.as_str())))
                    (event("Closed", key.closed_index, None))
                    (event("Retired", key.retired_index, None))
                }
            }
        }
        p.line { a href="evidence.md" download { "Download the evidence report" } " " span.dim { "with all DEKs and operations" } }
    }
}

async fn retirement(view: &View<'_>) -> Html {
    let run = view.run("encryption keys list", Problems::InReport).await;
    let Some(KeysReport { keys, .. }) = run.report() else { return html! {} };
    let replaced = Vec::from_iter(keys.iter().filter(|key| is_replaced(key)));
    let simulate = |key: &&KeyView| {
        view.run(
            CommandLine::new("encryption retire-dek --dry-run").option("--key-id", key.key_id),
            Problems::InReport,
        )
    };
    let simulations = join_all(replaced.iter().take(TIMELINE_KEYS).map(simulate)).await;
    html! {
        @if replaced.is_empty() { (empty("No replaced DEK is waiting for its retirement.")) }
        @for SimulationReport { key_id, judgement, .. } in simulations.iter().filter_map(|run| run.report()) {
            h3 { "DEK " (key_id) }
            @if judgement.has_passed() { p.good { "Nothing blocks the retirement." } }
            @for problem in judgement.problems() { div.finding {
                (badge(if problem.blocks() { Tone::Bad } else { Tone::Warn }, problem.member.as_deref().unwrap_or("cluster")))
                p { (problem.reason_text()) }
            } }
            @if !judgement.has_passed() && judgement.is_resolved_by_prepare() {
                p { a href=(url("step", &[("step", "retire")])) { "Resolve this, and retire the DEK…" } }
            }
        }
    }
}

async fn previous_kek(view: &View<'_>) -> Html {
    let (status, backups) =
        join(view.run(STATUS, Problems::InReport), view.run("backup list", Problems::InReport)).await;
    let (verdict, reasons) = match status.report().zip(backups.report()) {
        Some((status, backups)) => kek_verdict(status, backups),
        None => (Cell::new(Tone::Warn, "Unknown"), vec!["Keep it until the cluster answers.".to_owned()]),
    };
    html! { div.finding { (badge(verdict.tone, &verdict.text)) div { @for reason in reasons { p { (reason) } } } } }
}

/// A destroyed KEK cannot be restored, so every doubt is a reason to keep it.
fn kek_verdict(status: &EncryptionStatusReport, backups: &BackupsReport) -> (Cell, Vec<String>) {
    let current = Vec::from_iter(status.keys.iter().filter_map(|standing| standing.key.kek.as_ref()));
    let mut reasons = Vec::from_iter(
        (!status.has_quorum).then(|| "The cluster has no leader that could confirm it.".to_owned()),
    );
    for member in &status.members {
        reasons.extend((!member.answered).then(|| format!("{} does not answer.", member.name)));
        reasons.extend(
            member
                .previous_kek
                .as_ref()
                .map(|kek| format!("{} still runs with the previous KEK {kek}.", member.name)),
        );
    }
    if let Some(previous) = status.previous_kek.as_ref().filter(|previous| !previous.may_go) {
        let verdict = if previous.is_needed() {
            "The cluster still needs it."
        } else {
            "Not all members have confirmed it."
        };
        reasons.push(verdict.to_owned());
        reasons.extend(previous.waiting.iter().map(|waiting| waiting.text()));
    }
    let older = backups.keks.iter().filter(|need| !current.iter().any(|kek| kek.is_same(&need.kek)));
    reasons.extend(older.map(|need| format!("For backups, {}.", need.line())));
    let (verdict, conclusion) = match status.previous_kek {
        _ if !reasons.is_empty() => (Cell::new(Tone::Warn, "No"), None),
        None => (Cell::new(Tone::Dim, "None"), Some("The leader reports no previous KEK.")),
        // A rewrap may have used the same KEK again. So the answer must name the KEK that is still needed.
        Some(_) => (
            Cell::new(Tone::Good, "Only others"),
            Some(
                "The members and the known backups need no other KEK. Copies of data directories, or other clusters, may.",
            ),
        ),
    };
    let in_use =
        BTreeSet::from_iter(current.iter().map(|kek| format!("Keep KEK {kek}, because it wraps the DEKs.")));
    (verdict, in_use.into_iter().chain(reasons).chain(conclusion.map(str::to_owned)).collect())
}

async fn preflight(view: &View<'_>) -> Html {
    let status = view.console.query(STATUS.into()).await;
    let step = status
        .report()
        .and_then(next_step)
        .filter(|step| step.check.is_some())
        .or(GuidedStep::find("replace"));
    let Some((step, check)) = step.and_then(|step| Some((step, step.check?))) else { return html! {} };
    html! { p.line.dim { "For the step: " (step.title) } (super::steps::checks(view, check).await) }
}

async fn members(view: &View<'_>) -> Html {
    let run = view.run(STATUS, Problems::InReport).await;
    let grids =
        run.outcome().into_iter().flat_map(|it| &it.table.blocks).filter(|it| matches!(it, Block::Grid(_)));
    html::table(&Table { blocks: grids.cloned().collect() })
}

/// The panel of the rewrite offers the steps of a running one.
fn applies(step: &GuidedStep, status: &EncryptionStatusReport) -> bool {
    let is_complete = status.stage == Some(EncryptionStage::FullyEncrypted);
    let encrypts_values = status.storage_index.is_some();
    let encrypts_log = status.raft_index.is_some();
    let has_replaced = status.keys.iter().any(|standing| is_replaced(&standing.key));
    match step.id {
        _ if status.stage.is_none() => false,
        "enable" => !is_complete,
        "storage" => !encrypts_values,
        "raft" => encrypts_values && !encrypts_log,
        "rewrite" => encrypts_values && (!is_complete || has_replaced),
        "replace" | "rotate-raft" => encrypts_log,
        "rotate-storage" => encrypts_values,
        "retire" => has_replaced,
        "rewrap" => status.members.iter().any(|member| member.previous_kek.is_some()),
        _ => false,
    }
}

async fn steps(view: &View<'_>) -> Html {
    let status = view.console.query(STATUS.into()).await;
    let offered = STEPS.iter().filter(|step| status.report().is_some_and(|status| applies(step, status)));
    let runs = view.console.steps.newest_first();
    html! {
        ul.choices { @for step in offered { li { a href=(step_url(step)) { (step.title) "…" } span.dim { (step.summary) } } } }
        @if !runs.is_empty() { h3 { "Started from this console" } }
        @for started in runs {
            p.line {
                (super::steps::state_badge(&started.run)) " "
                a href=(url("run", &[("run", &started.number.to_string())])) { (started.step.title) }
            }
        }
    }
}
