//! Pages and panels. A panel runs commands, and shows their reports, their problems and their command lines.

mod activity;
mod backups;
mod data;
mod encryption;
mod findings;
mod journal;
mod overview;
mod ranges;
mod steps;
mod users;

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use maud::{DOCTYPE, Html, html};
use tokio::time::timeout;

use super::run::{CommandLine, CommandRun};
use super::{Console, html};
use crate::output::Tone;
use crate::output::amounts::{time_of_day, utc};

/// A page does not wait longer for a panel. The script then loads it.
const FIRST_LOAD: Duration = Duration::from_secs(1);
const LIVE: Duration = Duration::from_secs(2);
const OFTEN: Duration = Duration::from_secs(10);
/// For commands that make each member call its key management service. They also run after each change of the state.
const RARELY: Duration = Duration::from_mins(1);

const SECTIONS: [(&str, &str); 8] = [
    ("", "Overview"),
    ("activity", "Activity"),
    ("encryption", "Encryption"),
    ("ranges", "Ranges"),
    ("data", "Data"),
    ("users", "Users"),
    ("backups", "Backups"),
    ("journal", "Journal"),
];

/// The parameters of a URL or of a form.
pub struct FormParameters(HashMap<String, String>);

struct ConsolePage {
    title: String,
    /// The entry of the navigation.
    section: &'static str,
    /// This part is never loaded again, so it can have input fields.
    head: Html,
    panels: Vec<Panel>,
}

type Draw = for<'a> fn(&'a View<'a>) -> LocalBoxFuture<'a, Html>;

struct Panel {
    id: &'static str,
    /// A panel without a title has no frame.
    title: &'static str,
    refresh: Option<Duration>,
    draw: Draw,
}

/// `panel!("id", "Title", refresh, async_function)`
macro_rules! panel {
    ($id:literal, $title:expr, $refresh:expr, $draw:path) => {
        Panel { id: $id, title: $title, refresh: $refresh.into(), draw: |view| Box::pin($draw(view)) }
    };
}
use panel;

/// What a panel has while it is drawn.
struct View<'a> {
    console: &'a Console<'a>,
    parameters: &'a FormParameters,
    runs: RefCell<Vec<(Rc<CommandRun>, Problems)>>,
    /// When this text changes, the script loads all other panels at once.
    state: RefCell<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Problems {
    Shown,
    /// The report or another panel shows them. An error without a report is still shown.
    InReport,
}

impl FormParameters {
    pub fn parse(text: &[u8]) -> Self {
        Self(form_urlencoded::parse(text).into_owned().collect())
    }

    /// Empty if the parameter is missing.
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

impl ConsolePage {
    fn new(section: &'static str, title: impl Into<String>, panels: impl Into<Vec<Panel>>) -> Self {
        Self { title: title.into(), section, head: html! {}, panels: panels.into() }
    }
}

impl From<&'static str> for CommandLine {
    fn from(command: &'static str) -> Self {
        Self::new(command)
    }
}

impl View<'_> {
    async fn run(&self, line: impl Into<CommandLine>, problems: Problems) -> Rc<CommandRun> {
        self.cite(Rc::new(self.console.query(line.into()).await), problems)
    }

    fn cite(&self, run: Rc<CommandRun>, problems: Problems) -> Rc<CommandRun> {
        self.runs.borrow_mut().push((run.clone(), problems));
        run
    }

    /// Shows a report as the terminal does.
    async fn table(&self, line: impl Into<CommandLine>, problems: Problems) -> Html {
        let run = self.run(line, problems).await;
        html! { @if let Some(outcome) = run.outcome() { (html::table(&outcome.table)) } }
    }

    fn cli(&self) -> &str {
        self.console.runner.ui.cli()
    }
}

fn problems(run: &CommandRun, problems: Problems, cli: &str) -> Html {
    let Some(outcome) = run.outcome() else { return html! {} };
    let is_shown = problems == Problems::Shown || outcome.table.blocks.is_empty();
    html! {
        @if is_shown {
            @if let Some(error) = &outcome.error { (html::error(error, cli)) }
            @for warning in &outcome.warnings { (html::warning(warning)) }
        }
    }
}

fn command(cli: &str, line: &CommandLine) -> Html {
    html! { code.command { (cli) " " (line) } }
}

impl Console<'_> {
    /// The whole page, or only one panel if the parameter `panel` names it.
    pub(super) async fn render(&self, name: &str, parameters: &FormParameters) -> Option<Html> {
        let page = match name {
            "" => overview::page(),
            "encryption" => encryption::page(),
            "step" => steps::start_page(self, parameters)?,
            "run" => steps::run_page(self, parameters)?,
            "ranges" => ranges::page(parameters),
            "data" => data::page(parameters)?,
            "activity" => activity::page(),
            "node" => activity::node_page(parameters),
            "users" => users::page(),
            "backups" => backups::page(),
            "journal" => journal::page(parameters),
            _ => return None,
        };
        let health = panel!("health", "", LIVE, overview::health);
        if let wanted @ [_, ..] = parameters.get("panel").as_bytes() {
            let panel = page.panels.iter().chain([&health]).find(|panel| panel.id.as_bytes() == wanted)?;
            return Some(self.draw(panel, parameters).await);
        }
        let first_load = async |panel| {
            timeout(FIRST_LOAD, self.draw(panel, parameters)).await.unwrap_or_else(|_| placeholder(panel))
        };
        Some(self.layout(&page, join_all(page.panels.iter().map(first_load)).await))
    }

    async fn draw(&self, panel: &Panel, parameters: &FormParameters) -> Html {
        let view = View { console: self, parameters, runs: RefCell::default(), state: RefCell::default() };
        let body = (panel.draw)(&view).await;
        let (mut runs, now) = (view.runs.take(), utc(self.unix_ms()));
        runs.sort_by_cached_key(|(run, _)| run.line.to_string());
        let is_final = runs.iter().any(|(run, _)| run.is_denied()) || *view.state.borrow() == steps::FINAL;
        let refresh = panel.refresh.filter(|_| !is_final).map(|time| time.as_millis());
        let is_card = !panel.title.is_empty();
        html! {
            div.panel.card[is_card] id=(panel.id) data-refresh=[refresh] data-state=(view.state.borrow()) {
                @if is_card { h2 { (panel.title) } }
                (body)
                @for (run, shown) in &runs { (problems(run, *shown, view.cli())) }
                @if !runs.is_empty() { footer {
                    div { @for (run, _) in &runs { (command(view.cli(), &run.line)) } }
                    time datetime=(now) { (time_of_day(&now)) }
                } }
            }
        }
    }

    fn layout(&self, page: &ConsolePage, panels: Vec<Html>) -> Html {
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (page.title) " · " (self.cluster_name) " · elastickv" }
                    link rel="icon" href="icon.svg";
                    link rel="stylesheet" href="console.css";
                    script src="console.js" defer {}
                }
                body {
                    header.side {
                        a.skip href="#content" { "Skip to the content" }
                        p.brand { img src="icon.svg" alt="" width="24" height="24"; "elastickv" }
                        div.cluster {
                            p.strong { (self.cluster_name) }
                            div.panel #health data-refresh="0" { (html::badge(Tone::Dim, "Checking…")) }
                        }
                        nav aria-label="Sections" {
                            @for (name, title) in SECTIONS {
                                a href=(html::url(name, &[])) aria-current=[(name == page.section).then_some("page")] { (title) }
                            }
                        }
                        p.mode { @if self.allows_changes { "Changes are allowed" } @else { "Read-only" } }
                    }
                    main #content {
                        h1 { (page.title) }
                        p #offline .notice.bad role="alert" hidden {
                            "The console does not answer, so this page is out of date. If it has ended, run "
                            code { "elastickv-admin ui" } " again."
                        }
                        (page.head)
                        @for panel in panels { (panel) }
                    }
                }
            }
        }
    }
}

fn placeholder(panel: &Panel) -> Html {
    html! {
        div.panel.card[!panel.title.is_empty()] id=(panel.id) data-refresh="0" {
            @if !panel.title.is_empty() { h2 { (panel.title) } }
            (html::empty("Waiting for the cluster…"))
        }
    }
}
