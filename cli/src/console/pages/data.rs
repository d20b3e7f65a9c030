//! The browsers for keys, Redis values, tables, queues and buckets. A list never has values.
//!
//! The parameter `in` names the container, and `show` asks for the value of `key`. Keys are in the notation `escaped`.

use elastickv_types::Span;
use maud::{Html, html};

use super::{ConsolePage, FormParameters, OFTEN, Panel, Problems, View, panel};
use crate::console::html::{self, empty, tabs, url};
use crate::console::run::CommandLine;
use crate::data::dynamodb::reports::DynamodbTablesReport;
use crate::data::entries::reports::EntriesReport;
use crate::data::kv::reports::ScanReport;
use crate::data::s3::reports::BucketsReport;
use crate::data::sqs::reports::QueuesReport;
use crate::output::ColumnVisibility::Always;
use crate::output::notation::Notation;
use crate::output::{Grid, Table};

const PAGE_KEYS: usize = 50;
const VERSIONS: usize = 10;
const BROWSERS: [(&str, &str); 5] =
    [("Keys", ""), ("Redis", "redis"), ("Tables", "dynamodb"), ("Queues", "sqs"), ("Buckets", "s3")];

pub fn page(parameters: &FormParameters) -> Option<ConsolePage> {
    let [protocol, container, key] = ["protocol", "in", "key"].map(|name| parameters.get(name));
    let (title, _) = BROWSERS.into_iter().find(|(_, name)| *name == protocol)?;
    let shows_value = !parameters.get("show").is_empty();
    let (panel, filter) = match protocol {
        _ if shows_value => (panel!("value", "Value", None, value), None),
        "" => (panel!("keys", "Keys of gRPC clients", None, keys), Some("Prefix")),
        "redis" => (panel!("entries", "Keys of Redis clients", None, entries), Some("Pattern")),
        _ if container.is_empty() => (panel!("containers", title, OFTEN, containers), None),
        "sqs" => (panel!("value", "Oldest messages", None, value), None),
        "s3" => (panel!("entries", "Objects", None, entries), Some("Prefix")),
        _ => (panel!("entries", "Items", None, entries), None),
    };
    let head = html! {
        (tabs("Protocol", BROWSERS.map(|(title, name)| (title, url("data", &[("protocol", name)]), name == protocol))))
        @if shows_value || (!container.is_empty() && protocol != "redis") {
            p.path {
                a href=(url("data", &[("protocol", protocol)])) { (title) }
                @if !container.is_empty() {
                    " / " a href=(url("data", &[("protocol", protocol), ("in", container)])) { (Notation::Text.show(container.as_bytes())) }
                }
                @if shows_value { " / " (Notation::Text.show(key.as_bytes())) }
            }
        }
        @if let Some(filter) = filter {
            form.fields action="data" role="search" {
                input type="hidden" name="protocol" value=(protocol);
                @if protocol == "redis" {
                    label.short { "Database" input type="number" name="in" min="0" max="15" placeholder="0" value=(container); }
                } @else {
                    input type="hidden" name="in" value=(container);
                }
                label { (filter) input name="filter" value=(parameters.get("filter")) autocomplete="off" spellcheck="false"; }
                button { "Search" }
            }
        }
    };
    Some(ConsolePage { head, ..ConsolePage::new("data", "Data", [panel]) })
}

impl View<'_> {
    fn link(&self, title: &str, added: &[(&str, &str)]) -> Html {
        let kept = ["protocol", "in", "filter"].map(|name| (name, self.parameters.get(name)));
        let parameters = [&kept, added].concat();
        html! { a href=(url("data", &parameters)) { (title) } }
    }

    fn value_link(&self, key: &[u8]) -> Html {
        self.link("Show value", &[("key", &Notation::Escaped.show(key)), ("show", "value")])
    }
}

async fn keys(view: &View<'_>) -> Html {
    let (prefix, from) = (view.parameters.get("filter"), view.parameters.get("after"));
    let line = CommandLine::new("kv list --keys-only").option("--limit", PAGE_KEYS + 1);
    let line = match Notation::Escaped.read(prefix.as_ref()) {
        Ok(prefix) if !from.is_empty() => line
            .option("--start", from)
            .option("--end", Notation::Escaped.show(&Span::with_prefix(&prefix).end)),
        _ => line.option("--prefix", prefix),
    };
    let run = view.run(line.with_escaped_keys(), Problems::Shown).await;
    let Some(ScanReport { pairs, .. }) = run.report() else { return html! {} };
    if pairs.is_empty() {
        return empty("There are no keys.");
    }
    let table = Table::new()
        .grid(Grid::of(pairs.iter().take(PAGE_KEYS)).left("KEY", Always, |pair| pair.key.shown()));
    html! {
        (html::table_with_links(&table, |row| Some(view.value_link(&pairs.get(row)?.key.bytes))))
        @if let Some(next) = pairs.get(PAGE_KEYS) { p.line { (view.link("Next page", &[("after", &Notation::Escaped.show(&next.key.bytes))])) } }
    }
}

async fn containers(view: &View<'_>) -> Html {
    let (command, title) = match view.parameters.get("protocol") {
        "dynamodb" => ("dynamodb list", "List items"),
        "sqs" => ("sqs list", "Show messages"),
        _ => ("s3 list", "List objects"),
    };
    let run = view.run(command, Problems::Shown).await;
    let name = |row: usize| {
        let table = || Some(&run.report::<DynamodbTablesReport>()?.tables.get(row)?.name);
        let queue = || Some(&run.report::<QueuesReport>()?.queues.get(row)?.name);
        table().or_else(queue).or_else(|| Some(&run.report::<BucketsReport>()?.buckets.get(row)?.name))
    };
    let link = |row| Some(view.link(title, &[("in", name(row)?)]));
    html! { @if let Some(outcome) = run.outcome() { (html::table_with_links(&outcome.table, link)) } }
}

async fn entries(view: &View<'_>) -> Html {
    let [protocol, container, filter, after] =
        ["protocol", "in", "filter", "after"].map(|it| view.parameters.get(it));
    let line = match protocol {
        "redis" => CommandLine::new("redis list").option("--db", container).option("--match", filter),
        "dynamodb" => CommandLine::new("dynamodb list").argument(container),
        _ => CommandLine::new("s3 list").option("--prefix", filter).argument(container),
    };
    let run = view.run(line.option("--limit", PAGE_KEYS).option("--after", after), Problems::Shown).await;
    let Some(report) = run.report::<EntriesReport>() else { return html! {} };
    html! {
        (html::table_with_links(&report.listing(), |row| Some(view.value_link(&report.entries.get(row)?.key.bytes))))
        @if let Some(next) = &report.next { p.line { (view.link("Next page", &[("after", next)])) } }
    }
}

async fn value(view: &View<'_>) -> Html {
    let [protocol, container, key] = ["protocol", "in", "key"].map(|name| view.parameters.get(name));
    let line = match protocol {
        "" => CommandLine::new("kv show").option("--limit", VERSIONS).argument(key),
        "redis" => CommandLine::new("redis show").option("--db", container).argument(key),
        "dynamodb" => CommandLine::new("dynamodb show").argument(container).argument(key),
        "s3" => CommandLine::new("s3 show").argument(container).argument(key),
        _ => CommandLine::new("sqs show").argument(container),
    };
    view.table(line.with_escaped_keys(), Problems::Shown).await
}
