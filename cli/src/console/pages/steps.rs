//! The page that starts a step, and the page that follows it.

use std::time::Duration;

use maud::{Html, html};

use super::{ConsolePage, FormParameters, Panel, Problems, RARELY, View, command, panel, problems};
use crate::console::Console;
use crate::console::html::{self, badge};
use crate::console::run::{CommandLine, CommandRun};
use crate::console::steps::{COUNT, GuidedStep};
use crate::encryption::reports::CheckReport;
use crate::output::Tone;

/// A panel in this state is not loaded again. So it can have an input field.
pub const FINAL: &str = "final";
const REFRESH: Duration = Duration::from_millis(500);

pub fn start_page(console: &Console<'_>, parameters: &FormParameters) -> Option<ConsolePage> {
    let step = GuidedStep::find(parameters.get("step")).filter(|step| step.id != COUNT.id)?;
    let is_protected = console.runner.settings.protected.value;
    let head = html! {
        div.card {
            p { (step.summary) }
            @if console.allows_changes {
                form.fields method="post" action="start" {
                    input type="hidden" name="step" value=(step.id);
                    label {
                        "Reason, for the history and the audit log"
                        input name="reason" maxlength="512" required[is_protected] autocomplete="off";
                    }
                    button.primary { "Start" }
                }
            } @else {
                p.notice.warn { "The console is read-only. Run the command below, or start the console with " code { "--allow-changes" } "." }
            }
            footer { (command(console.runner.ui.cli(), &CommandLine::new(step.command))) }
        }
    };
    let panels =
        Vec::from_iter(step.check.map(|_| panel!("preflight", "Preflight checks", RARELY, preflight)));
    Some(ConsolePage { head, ..ConsolePage::new("encryption", step.title, panels) })
}

async fn preflight(view: &View<'_>) -> Html {
    match GuidedStep::find(view.parameters.get("step")).and_then(|step| step.check) {
        Some(check) => checks(view, check).await,
        None => html! {},
    }
}

/// Shows the problems of a dry run, and folds its table.
pub(super) async fn checks(view: &View<'_>, command: &'static str) -> Html {
    let run = view.run(command, Problems::InReport).await;
    let Some((CheckReport { judgement, .. }, outcome)) = run.report().zip(run.outcome()) else {
        return html! {};
    };
    html! {
        p { @if judgement.has_passed() { (badge(Tone::Good, "passed")) } @else { (badge(Tone::Bad, "refused")) } }
        @for problem in judgement.problems() { div.finding {
            (badge(if problem.blocks() { Tone::Bad } else { Tone::Warn }, problem.member.as_deref().unwrap_or("cluster")))
            p { (problem.reason_text()) }
        } }
        details #checks { summary { "All checks" } (html::table(&outcome.table)) }
    }
}

pub fn run_page(console: &Console<'_>, parameters: &FormParameters) -> Option<ConsolePage> {
    let started = console.steps.get(parameters.get("run"))?;
    Some(ConsolePage::new("encryption", started.step.title, [panel!("run", "Progress", REFRESH, run)]))
}

pub fn state_badge(run: &CommandRun) -> Html {
    match (run.outcome(), run.error()) {
        (None, _) if run.question().is_some() => badge(Tone::Warn, "waits for your confirmation"),
        (None, _) => badge(Tone::Plain, "running"),
        (Some(_), None) => badge(Tone::Good, "finished"),
        (Some(_), Some(_)) => badge(Tone::Bad, "not finished"),
    }
}

pub fn progress(run: &CommandRun) -> Html {
    let (text, bars) = run.session().map_or_default(|session| session.progress().current());
    html! { p.line { (text) } (html::progress_bars(bars)) }
}

async fn run(view: &View<'_>) -> Html {
    let Some(started) = view.console.steps.get(view.parameters.get("run")) else { return html! {} };
    let (run, question) = (&started.run, started.run.question());
    if run.outcome().is_some() || question.is_some() {
        view.state.replace(FINAL.to_owned());
    }
    html! {
        p.line { (state_badge(run)) }
        @if let Some(outcome) = run.outcome() {
            (html::table(&outcome.table))
            (problems(run, Problems::Shown, view.cli()))
            p.line { a href="./encryption" { "Back to Encryption" } }
        } @else if let Some(question) = question {
            @let (consequences, prompt) = question.rsplit_once('\n').unwrap_or(("", &question));
            ul { @for line in consequences.lines() { li { (line.trim()) } } }
            div.fields {
                form.fields method="post" action="answer" {
                    input type="hidden" name="run" value=(started.number);
                    label { (prompt) input name="answer" required autocomplete="off" spellcheck="false" autofocus; }
                    button.primary { "Confirm" }
                }
                form method="post" action="answer" { button name="run" value=(started.number) { "Cancel" } }
            }
        } @else {
            (progress(run))
            p.line.dim { "The step continues if you leave this page." }
        }
        footer { (command(view.cli(), &run.line)) }
    }
}
