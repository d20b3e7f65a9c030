//! Object lock: versions that cannot be deleted (ADR 98).
//!
//! A *retention* protects a version until a date. A *legal hold* protects it until the hold is removed. A bucket with
//! object lock always has versioning, so no write replaces a version.

use elastickv_sys::safety_rules::SafetyRule;
use serde::{Deserialize, Serialize};

use super::DAY_MS;
use crate::error::{Code, Error, Result};
use crate::xml::{Element, malformed};

const MAX_DEFAULT_DAYS: u64 = 36_525;

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize)]
#[display(rename_all = "UPPERCASE")]
pub enum RetentionMode {
    /// The grant `bypass` overrides the retention.
    Governance,
    Compliance,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Retention {
    pub mode: RetentionMode,
    pub until_ms: u64,
}

/// The retention of each new version whose request names none.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DefaultRetention {
    pub mode: RetentionMode,
    pub days: u64,
}

#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct VersionLock {
    pub retention: Option<Retention>,
    /// `None` if no request has set it.
    pub legal_hold: Option<bool>,
}

fn locked() -> Error {
    Code::AccessDenied.with("Access Denied because object protected by object lock.")
}

impl RetentionMode {
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Governance, Self::Compliance].into_iter().find(|mode| mode.to_string() == text)
    }
}

impl DefaultRetention {
    /// Validates the configuration of a bucket.
    pub fn of(document: &Element) -> Result<Option<Self>> {
        if document.allow_only(&["ObjectLockEnabled", "Rule"])?.required("ObjectLockEnabled")? != "Enabled" {
            return Err(malformed());
        }
        let Some(rule) = document.find("Rule") else { return Ok(None) };
        let default =
            rule.find("DefaultRetention").ok_or_else(malformed)?.allow_only(&["Mode", "Days", "Years"])?;
        let mode = RetentionMode::parse(default.required("Mode")?).ok_or_else(malformed)?;
        let positive = |count: i32| u64::try_from(count).unwrap_or(0);
        let (name, count, days) = match (default.value_of("Days")?, default.value_of("Years")?) {
            (Some(days), None) => ("Days", days, positive(days)),
            // A leap year must not shorten the period.
            (None, Some(years)) => ("Years", years, positive(years) * 365 + positive(years).div_ceil(4)),
            _ => return Err(malformed()),
        };
        match days {
            0 => Err(Error::argument(
                name,
                count,
                "Default retention period must be a positive integer value.",
            )),
            1..=MAX_DEFAULT_DAYS => Ok(Some(Self { mode, days })),
            _ => Err(Error::argument(name, count, "Default retention period is too large.")),
        }
    }

    pub fn starting_at(self, now_ms: u64) -> Retention {
        Retention { mode: self.mode, until_ms: now_ms + self.days * DAY_MS }
    }
}

impl VersionLock {
    pub fn is_set(&self) -> bool {
        self.retention.is_some() || self.legal_hold.is_some()
    }

    fn binding_retention(&self, now_ms: u64, bypasses_governance: bool) -> Option<Retention> {
        let retention = self.retention.filter(|retention| retention.until_ms > now_ms)?;
        (retention.mode == RetentionMode::Compliance || !bypasses_governance).then_some(retention)
    }

    pub fn check_deletion(&self, now_ms: u64, bypasses_governance: bool) -> Result<()> {
        let is_locked =
            self.legal_hold == Some(true) || self.binding_retention(now_ms, bypasses_governance).is_some();
        if is_locked && !SafetyRule::ObjectLock.is_disabled() { Err(locked()) } else { Ok(()) }
    }

    /// A binding retention can only be extended.
    pub fn set_retention(
        &mut self,
        new: Option<Retention>,
        now_ms: u64,
        bypasses_governance: bool,
    ) -> Result<()> {
        if let Some(old) = self.binding_retention(now_ms, bypasses_governance)
            && new.is_none_or(|new| new.mode != old.mode || new.until_ms < old.until_ms)
        {
            return Err(locked());
        }
        self.retention = new;
        Ok(())
    }
}
