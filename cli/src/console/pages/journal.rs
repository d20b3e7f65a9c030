//! The journal of who did what.

use maud::{Html, html};

use super::{ConsolePage, FormParameters, Panel, Problems, View, panel};
use crate::audit::reports::AuditReport;
use crate::console::html::{self, empty};
use crate::console::run::CommandLine;

/// The name of the parameter, its label, its option, and an example.
const FILTERS: [(&str, &str, &str, &str); 4] = [
    ("user", "User", "--user", "shop"),
    ("resource", "Resource", "--resource", "table:orders"),
    ("call", "Call", "--call", "DeleteTable"),
    ("since", "Since", "--since", "2d ago"),
];

pub fn page(parameters: &FormParameters) -> ConsolePage {
    let head = html! {
        form.fields action="journal" role="search" {
            @for (name, label, _, example) in FILTERS {
                label { (label) input name=(name) value=(parameters.get(name)) placeholder=(example) autocomplete="off" spellcheck="false"; }
            }
            button { "Search" }
        }
    };
    // The panels are not loaded again, because each request for them is recorded.
    let panels = [
        panel!("entries", "Newest entries", None, entries),
        panel!("status", "Size and settings", None, status),
    ];
    ConsolePage { head, ..ConsolePage::new("journal", "Journal", panels) }
}

async fn entries(view: &View<'_>) -> Html {
    let mut line = CommandLine::new("audit list");
    for (name, _, option, _) in FILTERS {
        line = line.option(option, view.parameters.get(name));
    }
    let run = view.run(line, Problems::Shown).await;
    let Some(report) = run.report::<AuditReport>() else { return html! {} };
    let mut calls = report.calls();
    if calls.is_empty() {
        return empty("The journal has no such entry.");
    }
    calls.reverse();
    html::table(&AuditReport::grid(&calls))
}

async fn status(view: &View<'_>) -> Html {
    view.table("audit status", Problems::Shown).await
}
