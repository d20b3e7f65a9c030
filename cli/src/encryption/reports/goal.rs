//! The goal that the cluster works towards.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use super::{JobState, JobView};
use crate::output::amounts::{Decimal, non_empty, utc};
use crate::output::{Cell, Table, Tone, states};
use crate::report::Report;

states! {
    pub enum GoalStep {
        Encrypting, WrappingDeks, ReplacingDeks, ErasingFiles, BackingUp, WrappingBackups, CheckingMembers, Deleting,
        CollectingGarbage
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct GoalView {
    /// "running", "paused", "cancelled", "finished" or "unknown".
    pub state: JobState,
    /// The commands whose work the goal includes, such as "replace-deks".
    pub includes: Vec<String>,
    /// These three describe the latest request.
    pub actor: String,
    pub reason: String,
    pub requested_at: String,
    /// The operations of the goal have higher indexes.
    pub begun_index: Decimal,
    /// Null unless the leader is working on the goal.
    pub step: Option<GoalStep>,
    /// Why the step waits.
    pub obstacle: Option<String>,
    /// The obstacle will probably stay until an operator acts.
    pub needs_operator: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize, JsonSchema)]
pub struct GoalReport {
    pub cluster_name: String,
    /// The current or the last goal; null if there was none.
    pub goal: Option<GoalView>,
    /// The rewrite that the goal waits for.
    pub rewrite: Option<JobView>,
}

impl From<&v1::KeyGoal> for GoalView {
    fn from(goal: &v1::KeyGoal) -> Self {
        use v1::key_goal::Step;
        let commands = [
            (goal.encrypts, "enable"),
            (goal.replaces_kek, if goal.leaked { "replace-kek --leaked" } else { "replace-kek" }),
            (goal.replaces_deks, "replace-deks"),
            (goal.erasures > 0, "erase"),
        ];
        Self {
            state: JobState::of(goal.state()),
            includes: commands
                .into_iter()
                .filter(|(is_included, _)| *is_included)
                .map(|it| it.1.to_owned())
                .collect(),
            actor: goal.actor.clone(),
            reason: goal.reason.clone(),
            requested_at: utc(goal.requested_ms),
            begun_index: Decimal(goal.begun_index),
            step: match goal.step() {
                Step::Unspecified => None,
                Step::Deleting => Some(GoalStep::Deleting),
                Step::CollectingGarbage => Some(GoalStep::CollectingGarbage),
                Step::Encrypting => Some(GoalStep::Encrypting),
                Step::WrappingDeks => Some(GoalStep::WrappingDeks),
                Step::ReplacingDeks => Some(GoalStep::ReplacingDeks),
                Step::ErasingFiles => Some(GoalStep::ErasingFiles),
                Step::BackingUp => Some(GoalStep::BackingUp),
                Step::WrappingBackups => Some(GoalStep::WrappingBackups),
                Step::CheckingMembers => Some(GoalStep::CheckingMembers),
            },
            obstacle: non_empty(&goal.obstacle),
            needs_operator: goal.needs_operator,
        }
    }
}

impl GoalStep {
    fn text(self) -> &'static str {
        match self {
            Self::Deleting => "deleting the data",
            Self::CollectingGarbage => "collecting the old versions (this takes longer than gc-retention)",
            Self::Encrypting => "encrypting the data",
            Self::WrappingDeks => "wrapping the DEKs with the new KEK",
            Self::ReplacingDeks => "replacing the DEKs",
            Self::ErasingFiles => "erasing old files",
            Self::BackingUp => "making a new backup",
            Self::WrappingBackups => "wrapping the keys of the backups",
            Self::CheckingMembers => "checking all members",
        }
    }
}

impl GoalView {
    pub fn is_over(&self) -> bool {
        matches!(self.state, JobState::Finished | JobState::Cancelled)
    }

    /// What the cluster does now.
    pub fn activity(&self) -> String {
        match (self.step, &self.obstacle) {
            (Some(step), Some(obstacle)) => format!("{} waits: {obstacle}", step.text()),
            (Some(step), None) => step.text().to_owned(),
            (None, _) if self.state == JobState::Running => "starting".to_owned(),
            (None, _) => self.state.to_string(),
        }
    }

    pub fn line(&self) -> Cell {
        let tone =
            if self.obstacle.is_some() || self.state == JobState::Paused { Tone::Warn } else { Tone::Plain };
        Cell::new(tone, format!("Goal ({}): {}", self.includes.join(", "), self.activity()))
    }
}

impl Report for GoalReport {
    const KIND: &'static str = "KeyGoal";

    fn table(&self) -> Table {
        let Some(goal) = &self.goal else {
            return Table::new().line(format!("{} has had no goal yet", self.cluster_name));
        };
        let reason = non_empty(&goal.reason).map_or_default(|reason| format!(": {reason}"));
        let table = Table::new().line(goal.line()).line(Cell::new(
            Tone::Dim,
            format!("requested by {} at {}{reason}", goal.actor, goal.requested_at),
        ));
        match &self.rewrite {
            Some(job) => table.line(job.title()).grid(job.grid()),
            None => table,
        }
    }

    fn short(&self) -> String {
        self.goal.as_ref().map_or("none\n".to_owned(), |goal| format!("{}\n", goal.state))
    }
}
