//! What a dry run has found (ADR 123).

use elastickv_proto::UNCHECKED_HEADER;
use tonic::metadata::MetadataMap;

use super::Session;
use crate::error::{CliError, Code};

#[derive(Default, Debug)]
pub(super) struct DryRun {
    effects: Option<Vec<String>>,
    unchecked: Vec<String>,
    has_ended: bool,
}

impl Session {
    /// Says what the command would do. The first description counts. A dry run then ends with its first write, so the
    /// command must change no local file before that.
    pub fn describe_effects(&self, effects: impl IntoIterator<Item: Into<String>>) {
        if self.is_dry_run() {
            self.dry_run
                .borrow_mut()
                .effects
                .get_or_insert_with(|| effects.into_iter().map(Into::into).collect());
        }
    }

    /// Like [`Self::describe_effects`], but ends a dry run at once. The command must have made all its checks.
    pub fn preview(&self, effects: impl IntoIterator<Item: Into<String>>) -> Result<(), CliError> {
        self.describe_effects(effects);
        if self.is_dry_run() { Err(self.end_dry_run()) } else { Ok(()) }
    }

    /// The runner prints the effects instead of this error.
    pub(super) fn end_dry_run(&self) -> CliError {
        self.dry_run.borrow_mut().has_ended = true;
        CliError::new(Code::Declined, "this is a dry run")
    }

    /// Records a condition that only the real change can check.
    pub fn note_unchecked(&self, condition: impl Into<String>) {
        let condition = condition.into();
        let unchecked = &mut self.dry_run.borrow_mut().unchecked;
        if self.is_dry_run() && !unchecked.contains(&condition) {
            unchecked.push(condition);
        }
    }

    pub(super) fn read_unchecked(&self, metadata: &MetadataMap) {
        let conditions =
            metadata.get_all(UNCHECKED_HEADER).into_iter().filter_map(|value| value.to_str().ok());
        conditions.for_each(|condition| self.note_unchecked(condition));
    }

    pub fn unchecked(&self) -> Vec<String> {
        self.dry_run.borrow().unchecked.clone()
    }

    /// The effects, if they are the result of the command. After a refusal, they are not.
    pub fn previewed_effects(&self, has_failed: bool) -> Option<Vec<String>> {
        let DryRun { effects, has_ended, .. } = &*self.dry_run.borrow();
        if *has_ended {
            Some(effects.clone().unwrap_or_default())
        } else {
            effects.clone().filter(|_| !has_failed)
        }
    }
}
