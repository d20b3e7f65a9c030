//! Reports of the `context` commands.

use std::path::{Path, PathBuf};

use schemars::JsonSchema;
use serde::Serialize;

use crate::args::ContextName;
use crate::client::contexts::{ContextEntry, ContextSettings, Setting, SettingSource};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::{Cell, Grid, Table};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ContextsReport {
    pub file: String,
    pub contexts: Vec<ContextRow>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ContextRow {
    pub name: String,
    /// This is the default context.
    pub current: bool,
    pub endpoints: Vec<String>,
    pub cluster_id: Option<String>,
    pub encrypted: bool,
    pub protected: bool,
}

impl ContextRow {
    pub fn of(name: &ContextName, entry: &ContextEntry, current: bool) -> Self {
        Self {
            name: name.to_string(),
            current,
            endpoints: entry.endpoints.iter().map(ToString::to_string).collect(),
            cluster_id: entry.cluster_id.map(|id| id.to_string()),
            encrypted: entry.tls_ca.is_some(),
            protected: entry.protected,
        }
    }
}

impl Report for ContextsReport {
    const KIND: &'static str = "Contexts";

    fn table(&self) -> Table {
        if self.contexts.is_empty() {
            return Table::new().line(format!("no contexts in {}", self.file));
        }
        let mark = |row: &ContextRow| if row.current { "*" } else { "" };
        let grid = Grid::of(&self.contexts)
            .left("NAME", Always, |row| format!("{}{}", row.name, mark(row)))
            .left("ENDPOINTS", IfRoom(1), |row| row.endpoints.join(","))
            .left("TLS", IfRoom(3), |row| yes_or_no(row.encrypted))
            .left("PROTECTED", IfRoom(2), |row| yes_or_no(row.protected))
            .left("CLUSTER ID", IfRoom(4), |row| row.cluster_id.as_deref().unwrap_or("-"));
        Table::new().grid(grid)
    }

    fn short(&self) -> String {
        self.contexts.iter().map(|row| format!("{}\n", row.name)).collect()
    }
}

fn yes_or_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ContextReport {
    /// The name of the context; null if no context is used.
    pub name: Option<String>,
    pub file: Option<String>,
    pub resolved: bool,
    pub settings: Vec<SettingView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct SettingView {
    pub name: &'static str,
    pub value: Option<String>,
    /// Where the value comes from: the command line, the environment, a context, or a default.
    pub source: String,
}

impl SettingView {
    pub fn all(settings: &ContextSettings) -> Vec<Self> {
        let path = |path: &PathBuf| path.display().to_string();
        let endpoints: Vec<String> = settings.endpoints.value.iter().map(ToString::to_string).collect();
        let required = |name, value, source: &SettingSource| Self {
            name,
            value: Some(value),
            source: source.to_string(),
        };
        vec![
            Self::of("context", &settings.context, ToString::to_string),
            required("endpoints", endpoints.join(","), &settings.endpoints.source),
            Self::of("tls-ca", &settings.tls_ca, path),
            Self::of("tls-cert", &settings.tls_cert, path),
            Self::of("tls-key", &settings.tls_key, path),
            Self::of("tls-server-name", &settings.tls_server_name, String::clone),
            Self::of("token-file", &settings.token_file, path),
            Self::of("token-command", &settings.token_command, String::clone),
            Self::of("cluster-id", &settings.cluster_id, ToString::to_string),
            required("protected", settings.protected.value.to_string(), &settings.protected.source),
            Self::of("rewrite-rate", &settings.rewrite_rate, ToString::to_string),
        ]
    }

    fn of<T>(name: &'static str, setting: &Setting<Option<T>>, text: impl Fn(&T) -> String) -> Self {
        Self { name, value: setting.value.as_ref().map(text), source: setting.source.to_string() }
    }
}

impl Report for ContextReport {
    const KIND: &'static str = "Context";

    fn table(&self) -> Table {
        let value = |view: &SettingView| Cell::maybe(view.value.as_deref());
        let grid =
            Grid::of(&self.settings).left("SETTING", Always, |view| view.name).left("VALUE", Always, value);
        Table::new().grid(match self.resolved {
            true => grid.left("FROM", Always, |view| &view.source),
            false => grid,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ContextStep {
    Added,
    Replaced,
    Chosen,
    Removed,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ContextChangeReport {
    pub step: ContextStep,
    pub name: String,
    pub file: String,
    /// The cluster id that the context expects. Set only if the context was added or replaced.
    pub cluster_id: Option<String>,
}

impl ContextChangeReport {
    pub fn of(step: ContextStep, name: &ContextName, file: &Path) -> Self {
        Self { step, name: name.to_string(), file: file.display().to_string(), cluster_id: None }
    }
}

impl Report for ContextChangeReport {
    const KIND: &'static str = "ContextChange";

    fn table(&self) -> Table {
        let name = &self.name;
        let pinned = self.cluster_id.as_ref().map_or_default(|id| format!(" and pinned to cluster {id}"));
        let text = match self.step {
            ContextStep::Added => format!("context {name} was added{pinned}"),
            ContextStep::Replaced => format!("context {name} was changed{pinned}"),
            ContextStep::Chosen => format!("context {name} is now the default"),
            ContextStep::Removed => format!("context {name} was removed"),
        };
        Table::new().line(text)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ContextTestReport {
    pub context: Option<String>,
    pub cluster_name: String,
    pub cluster_id: String,
    /// True if the context accepts only this cluster id. False if the context accepts any cluster.
    pub pinned: bool,
    pub encrypted: bool,
    pub leader: Option<String>,
    pub answering: usize,
    pub members: usize,
}

impl Report for ContextTestReport {
    const KIND: &'static str = "ContextTest";

    fn table(&self) -> Table {
        let pinned = if self.pinned { "pinned by the context" } else { "not pinned" };
        let leader = self.leader.as_deref().unwrap_or("no member");
        Table::new()
            .line(format!("cluster   {} ({}), {pinned}", self.cluster_name, self.cluster_id))
            .line(format!("members   {} of {} answer, {leader} leads", self.answering, self.members))
            .line(format!("TLS       {}", yes_or_no(self.encrypted)))
    }
}
