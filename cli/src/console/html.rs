//! The parts that all pages use. `maud` escapes every text.

use comfy_table::CellAlignment;
use maud::{Html, html};

use crate::client::survey::natural_sort_key;
use crate::error::{CliError, Code, Warning};
use crate::output::{Block, Cell, Column, ColumnVisibility, Table, Tone};
use crate::progress::MemberProgressBar;

/// A value can have megabytes.
const MAX_CELL_CHARACTERS: usize = 4000;
/// Longer texts may wrap anywhere, and are not drawn as badges.
const SHORT_CHARACTERS: usize = 28;

pub fn tone_class(tone: Tone) -> &'static str {
    match tone {
        Tone::Plain => "plain",
        Tone::Heading => "strong",
        Tone::Good => "good",
        Tone::Warn => "warn",
        Tone::Bad => "bad",
        Tone::Dim => "dim",
    }
}

/// A relative URL. Empty parameters are left out.
pub fn url(page: &str, parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish();
    if query.is_empty() { format!("./{page}") } else { format!("./{page}?{query}") }
}

pub fn badge(tone: Tone, text: &str) -> Html {
    html! { span class={ "badge " (tone_class(tone)) } { (text) } }
}

pub fn tile(label: &str, value: impl Into<Cell>, detail: &str) -> Html {
    let Cell { text, tone } = value.into();
    html! { div.tile { h2 { (label) } p class={ "figure " (tone_class(tone)) } { (text) } p.dim { (detail) } } }
}

pub fn empty(text: &str) -> Html {
    html! { p.empty { (text) } }
}

/// Converts 2026-11-01T08:14:03.007Z to 2026-11-01 08:14:03 UTC.
pub fn time(utc: &str) -> String {
    format!("{} UTC", utc.get(..19).unwrap_or(utc).replace('T', " "))
}

pub fn table(table: &Table) -> Html {
    table_with_links(table, |_| None)
}

/// `link` adds a last cell to each row of the first grid.
pub fn table_with_links(table: &Table, link: impl Fn(usize) -> Option<Html>) -> Html {
    let first_grid = table.blocks.iter().position(|block| matches!(block, Block::Grid(_)));
    html! {
        @for (position, block) in table.blocks.iter().enumerate() {
            @match block {
                Block::Line(cell) if cell.text.is_empty() => {}
                Block::Line(cell) => p class={ "line " (tone_class(cell.tone)) } {
                    @for phrase in cell.text.split("   ") { span { (phrase) } " " }
                },
                Block::Grid(columns) => (grid(columns, &|row| link(row).filter(|_| Some(position) == first_grid))),
            }
        }
    }
}

/// Like a terminal, the page drops the least important columns. A narrow window drops more of them.
fn grid(columns: &[Column], link: &dyn Fn(usize) -> Option<Html>) -> Html {
    let columns =
        Vec::from_iter(columns.iter().filter(|column| column.visibility <= ColumnVisibility::IfRoom(7)));
    let rows = columns.first().map_or(0, |column| column.cells.len());
    let has_links = rows > 0 && link(0).is_some();
    let is_right = |column: &Column| column.align == CellAlignment::Right;
    let is_minor = |column: &Column| column.visibility > ColumnVisibility::IfRoom(1);
    let titles = Vec::from_iter(columns.iter().map(|column| column.title.as_str())).join(", ");
    html! {
        div.scroll tabindex="0" role="group" aria-label={ "Table: " (titles) } { table {
            thead { tr {
                @for column in &columns { th.right[is_right(column)].minor[is_minor(column)] scope="col" { (column.title) } }
                @if has_links { td {} }
            } }
            tbody { @for row in 0..rows { tr {
                @for column in &columns { @if let Some(content) = column.cells.get(row) {
                    td.right[is_right(column)].minor[is_minor(column)] { (cell(content)) }
                } }
                @if has_links { td.right.link { @if let Some(link) = link(row) { (link) } } }
            } } }
        } }
    }
}

fn cell(Cell { text, tone }: &Cell) -> Html {
    let shown: String = text.chars().take(MAX_CELL_CHARACTERS).collect();
    let is_short = text.len() <= SHORT_CHARACTERS;
    if is_short && matches!(tone, Tone::Good | Tone::Warn | Tone::Bad) {
        return badge(*tone, text);
    }
    html! {
        span class={ (tone_class(*tone)) @if !is_short { " long" } } { (shown) }
        @if shown.len() < text.len() { " " span.dim { "… The command shows the rest." } }
    }
}

pub fn progress_bars(mut bars: Vec<MemberProgressBar>) -> Html {
    bars.sort_by_cached_key(|bar| natural_sort_key(&bar.name));
    html! {
        @for bar in bars { div.bar {
            span.strong { (bar.name) }
            progress max="100" value=[bar.per_cent] aria-label={ "Progress of " (bar.name) } {}
            span.dim { @if let Some(share) = bar.per_cent { (share) " % · " } (bar.text) }
        } }
    }
}

pub fn error(error: &CliError, cli: &str) -> Html {
    // A cluster without authentication has no journal, which is not a failure.
    let tone = if error.code() == Code::NoJournal { "warn" } else { "bad" };
    html! {
        div class={ "notice " (tone) } {
            p { strong { (error.code()) } " " (error.message()) }
            @if !error.blocking().is_empty() {
                ul { @for blocker in error.blocking() { li { strong { (blocker.member) } " " (blocker.reason) } } }
            }
            p.detail { "State: " (error.state_text()) }
            p.detail { "Try: " code { (error.hint_text(cli)) } }
        }
    }
}

pub fn warning(warning: &Warning) -> Html {
    html! { div.notice.warn { p { strong { (warning.code) } " " (warning.message) } } }
}

/// Links of which one is the current page.
pub fn tabs<'a>(label: &str, tabs: impl IntoIterator<Item = (&'a str, String, bool)>) -> Html {
    html! {
        nav.tabs aria-label=(label) {
            @for (title, href, is_current) in tabs { a href=(href) aria-current=[is_current.then_some("page")] { (title) } }
        }
    }
}
