//! The users, and the quotas that limit them.

use futures_util::future::join;
use maud::{Html, html};

use super::{ConsolePage, OFTEN, Panel, Problems, View, panel};
use crate::console::html::{self, empty};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::{Cell, Grid, Table, Tone};
use crate::sharing::reports::QuotasReport;
use crate::users::reports::{UserView, UsersReport};

pub fn page() -> ConsolePage {
    // The list of users is not loaded again, because each request for it is audited.
    let panels = [
        panel!("users", "Users and their grants", None, users),
        panel!("quotas", "Storage quotas", OFTEN, quotas),
    ];
    ConsolePage::new("users", "Users", panels)
}

async fn users(view: &View<'_>) -> Html {
    let (run, quotas) =
        join(view.run("user list", Problems::Shown), view.console.query_if_permitted("quota list")).await;
    let Some(UsersReport { users, .. }) = run.report() else { return html! {} };
    if users.is_empty() {
        return empty("The cluster has no users. `user add` creates one.");
    }
    let resources =
        quotas.iter().filter_map(|run| run.report::<QuotasReport>()).flat_map(|report| &report.resources);
    let full = Vec::from_iter(resources.filter(|usage| usage.used_bytes >= Some(usage.limit_bytes)));
    let problem = |user: &UserView| {
        let blocked =
            full.iter().find(|usage| user.grants.iter().any(|grant| writes_to(grant, &usage.resource)));
        let suspended = user.scripts_suspended.then(|| Cell::new(Tone::Warn, "scripts suspended"));
        blocked
            .map(|usage| Cell::new(Tone::Bad, format!("{} is full", usage.resource)))
            .or(suspended)
            .unwrap_or_else(Cell::none)
    };
    let lines = |texts: &[String]| Cell::maybe((!texts.is_empty()).then(|| texts.join("\n")));
    let grid = Grid::of(users)
        .left("USER", Always, |user| Cell::new(Tone::Heading, &user.name))
        .left("GRANTS", Always, |user| lines(&user.grants))
        .left("ROLES", Always, |user| lines(&user.roles))
        .left("SIGNS IN WITH", IfRoom(2), UserView::credentials)
        .left("SECRETS FROM", IfRoom(2), |user| user.secrets_created_at.get(..10).unwrap_or_default())
        .right("MAX CONNECTIONS", IfRoom(2), |user| Cell::maybe(user.max_connections))
        .right("MAX REQ/S", IfRoom(2), |user| Cell::maybe(user.max_requests_per_second))
        .left("PROBLEM", Always, problem);
    html::table(&Table::new().grid(grid))
}

/// Whether a grant allows writes to some part of a resource with a quota.
fn writes_to(grant: &str, resource: &str) -> bool {
    let Some((actions, granted)) = grant.split_once('=') else { return false };
    let covers = |pattern: &str, name: &str| {
        pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
    };
    let is_inside = granted.strip_prefix(resource).is_some_and(|rest| rest.starts_with([':', '/']));
    let is_in_all_databases = granted.starts_with("redis:") && resource.starts_with("redis/");
    (actions.contains("write") || actions.contains("all"))
        && (covers(granted, resource) || covers(resource, granted) || is_inside || is_in_all_databases)
}

async fn quotas(view: &View<'_>) -> Html {
    view.table("quota list", Problems::Shown).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_resource_concerns_only_its_writers() {
        for grant in ["all=*", "read,write=bucket:ph*", "write=bucket:photos/2026/*"] {
            assert!(writes_to(grant, "bucket:photos"), "{grant}");
        }
        for grant in ["read=*", "all=bucket:photos2", "write=redis:*"] {
            assert!(!writes_to(grant, "bucket:photos"), "{grant}");
        }
    }
}
