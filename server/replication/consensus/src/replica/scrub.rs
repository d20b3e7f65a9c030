//! The progress of the scrub, and the damage that it has found (ADR 93).

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use elastickv_engine::{Batch, DamageSummary, EngineError, ScrubPosition};
use elastickv_fsm::{PerformError, record};
use elastickv_types::millis;
use serde::{Deserialize, Serialize};

use super::Replica;

const RECORD: &str = "scrub";

#[derive(PartialEq, Debug, Default, Serialize, Deserialize)]
struct ScrubProgress {
    /// `None` between two passes.
    position: Option<ScrubPosition>,
    /// When the last pass has ended.
    ended_ms: Option<u64>,
}

impl Replica {
    fn scrub_progress(&self) -> Result<ScrubProgress, PerformError> {
        let Some(raw) = self.engine.view()?.get(self.keyspaces.meta(), RECORD.as_bytes())? else {
            return Ok(ScrubProgress::default());
        };
        record::decode(&raw)
            .map_err(|error| PerformError::Record { record: RECORD, reason: error.to_string() })
    }

    /// Whether the next pass should begin.
    pub(crate) fn is_scrub_due(&self, pause: Duration) -> Result<bool, PerformError> {
        let progress = self.scrub_progress()?;
        let is_recent = |ended_ms: u64| ended_ms.abs_diff(self.clock.unix_ms()) < millis(pause);
        Ok(self.applied().last.is_some()
            && progress.position.is_none()
            && !progress.ended_ms.is_some_and(is_recent))
    }

    /// Verifies the next file of the store, and returns its size. Returns `None` if no pass runs.
    pub(crate) fn scrub_store(&self, may_begin: bool) -> Result<Option<u64>, PerformError> {
        let mut progress = self.scrub_progress()?;
        if progress.position.is_none() && !may_begin {
            return Ok(None);
        }
        let step = self.engine.scrub(&progress.position.unwrap_or(ScrubPosition::START))?;
        progress.position = step.next;
        if progress.position.is_none() {
            progress.ended_ms = Some(self.clock.unix_ms());
        }
        let mut batch = Batch::default();
        batch.put(self.keyspaces.meta(), RECORD, record::encode(&progress));
        match self.engine.write(batch) {
            Err(EngineError::Full { .. }) => Ok(None),
            written => {
                written?;
                *self.scrubbed_ms.lock() = progress.ended_ms;
                Ok(Some(step.bytes))
            }
        }
    }

    /// When the last pass has ended. `None` if that is unknown.
    pub fn scrubbed_ms(&self) -> Option<u64> {
        *self.scrubbed_ms.lock()
    }

    pub(super) fn load_scrubbed_ms(&self) {
        let ended_ms = self.scrub_progress().ok().and_then(|progress| progress.ended_ms);
        *self.scrubbed_ms.lock() = ended_ms;
    }

    pub fn damaged_files(&self) -> DamageSummary {
        let store = self.engine.damage();
        let others = self.other_damage.lock().clone();
        DamageSummary {
            files: store.files + others.files,
            last_file: others.last_file.or(store.last_file),
            ..store
        }
    }

    /// For a file outside of the store.
    pub fn record_damage(&self, file: &Path, cause: &dyn Display) {
        tracing::error!(group = %self.group, file = %file.display(), %cause, "a file is damaged or unreadable; check the disk");
        let mut damage = self.other_damage.lock();
        damage.files += 1;
        damage.last_file = Some(file.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_keeps_its_format() {
        let position =
            [&b"\x94"[..], &b"\xcf\xff\xff\xff\xff\xff\xff\xff\xff".repeat(3), b"\xc4\x00"].concat();
        record::assert_format(&ScrubPosition::START, &position);
        let progress = ScrubProgress { position: Some(ScrubPosition::START), ended_ms: Some(7) };
        record::assert_format(&progress, &[&b"\x92"[..], &position, b"\x07"].concat());
    }
}
