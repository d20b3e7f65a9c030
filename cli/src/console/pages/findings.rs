//! What needs attention, with a link to the page that shows more.
//!
//! Full quotas and hot keys are no findings of `doctor`, because its report goes into support bundles.

use futures_util::future::join;
use maud::{Html, html};

use super::activity::node_url;
use super::{Problems, View};
use crate::client::Session;
use crate::console::Console;
use crate::console::html::{badge, empty};
use crate::data::hot_keys::reports::{HotKeysReport, LoadView};
use crate::doctor::reports::{DoctorReport, Finding, Severity};
use crate::error::Code;
use crate::output::Tone;
use crate::output::amounts::bytes_text;
use crate::sharing::reports::QuotasReport;

/// A key is a finding if it has this many requests per second, and this share of all requests.
const HOT_RATE: u64 = 200;
const HOT_PERCENT: u64 = 20;
const MAX_QUOTAS: usize = 5;

/// A finding that names user data. Its message has no measurements, so it changes only with the situation.
pub struct LoadFinding {
    pub message: String,
    means: String,
    link: Html,
}

fn link(href: &str, title: &str) -> Html {
    html! { a href=(href) { (title) } }
}

/// Also returns what could not be examined.
pub(super) async fn of_load(console: &Console<'_>) -> (Vec<LoadFinding>, Vec<&'static str>) {
    let quotas = console.query_if_permitted("quota list").await;
    let resources =
        quotas.iter().filter_map(|run| run.report::<QuotasReport>()).flat_map(|report| &report.resources);
    let full =
        resources.filter(|usage| usage.used_bytes >= Some(usage.limit_bytes)).take(MAX_QUOTAS).map(|usage| {
            LoadFinding {
                message: format!(
                    "{} has used up its quota of {}",
                    usage.resource,
                    bytes_text(usage.limit_bytes.0)
                ),
                means: "it refuses new data; reads and deletes work".to_owned(),
                link: link("./users", "Show users and quotas"),
            }
        });
    let load = console.load.last();
    let sources = [("quotas", quotas.as_ref()), ("hot keys", load.as_deref())];
    let unknown = sources
        .into_iter()
        .filter(|(_, run)| run.is_none_or(|run| run.error().is_some()))
        .map(|(what, _)| what);
    (full.chain(load.as_ref().and_then(|run| hot_key(run.report()?))).collect(), unknown.collect())
}

fn hot_key(report: &HotKeysReport) -> Option<LoadFinding> {
    let rate = |load: LoadView| load.reads_per_second + load.writes_per_second;
    let key = report.keys.first()?;
    // Some operators may not see the ranges.
    let of_keys: u64 = report.keys.iter().map(|key| rate(key.load)).sum();
    let total = of_keys.max(report.ranges.iter().map(|range| rate(range.load)).sum());
    (rate(key.load) >= HOT_RATE.max(total * HOT_PERCENT / 100)).then(|| LoadFinding {
        message: format!("{} in {} is a hot key", key.key_cell().text, key.place()),
        means: format!(
            "it gets about {} requests per second; more nodes cannot share that load",
            rate(key.load)
        ),
        link: link("./ranges", "Show the load"),
    })
}

fn details(finding: &Finding, session: &Session) -> Option<Html> {
    let subject = finding.subject.as_str();
    Some(match subject {
        _ if session.facts().members.iter().any(|member| member.id == subject) => {
            link(&node_url(subject), &format!("Show node {subject}"))
        }
        _ if subject == "backups" || finding.code == Code::BackupUnverified => {
            link("./backups", "Show the backups")
        }
        _ if subject == "ranges" || finding.code == Code::PlacementStands => {
            link("./ranges", "Show the ranges")
        }
        _ if subject == "rewrite"
            || subject.starts_with("key ")
            || finding.r#try.contains(" encryption ") =>
        {
            link("./encryption", "Show the encryption")
        }
        _ => return None,
    })
}

fn of_doctor(finding: &Finding, session: &Session) -> Html {
    let tone = match finding.severity {
        Severity::Fault => Tone::Bad,
        Severity::Warning => Tone::Warn,
        Severity::Note => Tone::Dim,
    };
    html! { div.finding {
        (badge(tone, finding.severity.word()))
        div {
            p.line {
                span { span.strong { (finding.message) } " " span.dim { (finding.code) } }
                @if let Some(link) = details(finding, session) { (link) }
            }
            @if finding.consequence {
                p.dim { "This follows from the findings above." }
            } @else {
                p.dim { (finding.means) }
                p { code { (finding.r#try) } }
            }
        }
    } }
}

pub(super) async fn panel(view: &View<'_>) -> Html {
    let (run, (load, unknown)) = join(view.run("doctor", Problems::InReport), of_load(view.console)).await;
    let Some((doctor, session)) = run.report::<DoctorReport>().zip(run.session()) else { return html! {} };
    let (problems, notes) = doctor.findings.split_at(doctor.faults + doctor.warnings);
    html! {
        @if doctor.findings.is_empty() && load.is_empty() { (empty("Nothing needs attention.")) }
        @if let Some(clients) = doctor.clients.filter(|clients| !clients.is_normal()) { p.strong { (clients.line().text) } }
        @for finding in problems { (of_doctor(finding, session)) }
        @for finding in load { div.finding {
            (badge(Tone::Warn, "warning"))
            div { p.line { span.strong { (finding.message) } (finding.link) } p.dim { (finding.means) } }
        } }
        @for finding in notes { (of_doctor(finding, session)) }
        @if !unknown.is_empty() { p.dim { "Not examined completely: " (unknown.join(", ")) } }
        details #examined {
            summary { "What was examined" }
            ul {
                @for what in &doctor.examined { li { (what) } }
                @for skipped in &doctor.not_examined { li { "not examined: " (skipped.what) " (" (skipped.because) ")" } }
            }
        }
    }
}
