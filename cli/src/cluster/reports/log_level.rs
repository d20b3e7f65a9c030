//! `cluster log-level`: the log level of each member.

use schemars::JsonSchema;
use serde::Serialize;

use crate::client::LogView;
use crate::error::CliError;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{non_empty, time_of_day};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;
use crate::report::missing_answers::{blockers, missing_answers_error};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct LogLevelReport {
    pub cluster_name: String,
    pub members: Vec<LogLevelRow>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct LogLevelRow {
    pub name: String,
    /// The current log level; null if the member did not answer.
    pub log: Option<LogView>,
    /// The level before this command; null if no change was requested.
    pub before: Option<String>,
    pub error: Option<String>,
    /// True if the command changed the level or its expiry time.
    #[serde(skip)]
    pub differs: bool,
}

impl LogLevelRow {
    pub fn changed(name: &str, before: Option<LogView>, now: Option<LogView>) -> Self {
        let differs = before.is_some() && before != now;
        let before = before.map(|before| before.level);
        Self { name: name.to_owned(), log: now, before, error: None, differs }
    }
}

impl LogLevelReport {
    pub fn changed(&self) -> bool {
        self.members.iter().any(|row| row.differs)
    }

    /// The error if some members did not answer.
    pub fn problem(&self) -> Option<CliError> {
        let silent = blockers(self.members.iter().map(|row| (&row.name, &row.error)));
        missing_answers_error(self.members.len(), silent)
    }
}

impl Report for LogLevelReport {
    const KIND: &'static str = "ClusterLogLevel";

    fn table(&self) -> Table {
        let grid = Grid::of(&self.members)
            .left("NODE", Always, |row| &row.name)
            .left("LEVEL", Always, level_cell)
            .left("UNTIL", Always, |row| {
                let until = row.log.as_ref().and_then(|log| log.until.as_deref());
                Cell::maybe(until.map(time_of_day))
            })
            .left("STARTED WITH", IfRoom(1), |row| {
                Cell::maybe(row.log.as_ref().and_then(|log| non_empty(&log.configured)))
            })
            .left("BEFORE", IfRoom(2), |row| Cell::maybe(row.log.as_ref().and(row.before.as_ref())));
        Table::new().grid(grid)
    }
}

fn level_cell(row: &LogLevelRow) -> Cell {
    let Some(log) = &row.log else {
        return Cell::new(Tone::Bad, row.error.as_deref().unwrap_or("no answer"));
    };
    let tone = if log.level == log.configured { Tone::Plain } else { Tone::Warn };
    Cell::new(tone, if log.level.is_empty() { "-" } else { &log.level })
}
