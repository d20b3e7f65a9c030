//! The report of `encryption policy`.

use std::time::Duration;

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::args::sizes::RateLimit;
use crate::output::amounts::{Decimal, utc};
use crate::output::{Cell, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct PolicyView {
    /// Null if the cluster does not replace its DEKs by itself.
    pub max_age_ms: Option<Decimal>,
    /// The times of day in UTC at which the work may begin.
    pub window: Option<String>,
    /// Bytes per second, for each member.
    pub rate: Option<Decimal>,
    /// Null if a revoked KEK does not lock running nodes.
    pub lock_within_ms: Option<Decimal>,
    /// When the next replacement is due; null if it is due now, or if there will be none.
    pub next_at: Option<String>,
    pub due: bool,
    /// A DEK has exceeded the maximum age.
    pub overdue: bool,
    /// Why the due replacement waits.
    pub waiting: Option<String>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct PolicyReport {
    pub cluster_name: String,
    #[serde(flatten)]
    pub policy: PolicyView,
    /// Whether the KEK is in a KMS that can disable it.
    pub kek_is_revocable: bool,
}

impl From<v1::KeyPolicyStatus> for PolicyView {
    fn from(status: v1::KeyPolicyStatus) -> Self {
        let policy = status.policy.unwrap_or_default();
        let time = |minutes: u32| format!("{:02}:{:02}", minutes / 60, minutes % 60);
        Self {
            max_age_ms: policy.max_age_ms.map(Decimal),
            window: policy.window.map(|window| format!("{}-{}", time(window.start), time(window.end))),
            rate: policy.rate.map(Decimal),
            lock_within_ms: policy.lock_within_ms.map(Decimal),
            next_at: status.next_ms.map(utc),
            due: status.due,
            overdue: status.overdue,
            waiting: Some(status.waiting).filter(|text| !text.is_empty()),
        }
    }
}

/// Exact, and in a form that the options accept.
fn time_text(Decimal(ms): Decimal) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)];
    let (name, unit) = units.into_iter().find(|(_, unit)| ms.is_multiple_of(*unit)).unwrap_or(("ms", 1));
    format!("{}{name}", ms / unit)
}

impl PolicyView {
    pub fn max_age(&self) -> Option<Duration> {
        self.max_age_ms.map(|ms| Duration::from_millis(ms.0))
    }

    /// `None` unless a replacement is due.
    pub fn progress(&self) -> Option<Cell> {
        let (tone, state) = if self.overdue { (Tone::Warn, "overdue") } else { (Tone::Plain, "due") };
        let activity = self.waiting.as_ref().map_or(String::new(), |reason| format!(", and waits: {reason}"));
        self.due.then(|| Cell::new(tone, format!("The replacement of the DEKs is {state}{activity}.")))
    }
}

impl Report for PolicyReport {
    const KIND: &'static str = "KeyPolicy";

    fn table(&self) -> Table {
        let Self { cluster_name, policy, .. } = self;
        let age = match policy.max_age_ms.map(time_text) {
            Some(age) => format!("{cluster_name} replaces each DEK before it is {age} old."),
            None => format!("{cluster_name} does not replace its DEKs by itself."),
        };
        let window = policy.window.as_ref().map_or("any time".to_owned(), |window| format!("{window} UTC"));
        let lock = match policy.lock_within_ms.map(time_text) {
            None => "A revoked KEK does not lock running nodes.".into(),
            Some(time) if self.kek_is_revocable => {
                format!("A revoked KEK locks the data within {time}.").into()
            }
            Some(time) => Cell::new(
                Tone::Warn,
                format!("The lock within {time} has no effect until the KEK is in a KMS."),
            ),
        };
        Table::new()
            .line(age)
            .line(format!("Window: {window}. Rate: {}.", RateLimit(policy.rate.map(|rate| rate.0))))
            .lines(policy.next_at.as_ref().map(|time| format!("The next replacement is due at {time}.")))
            .lines(policy.progress())
            .line(lock)
    }

    fn short(&self) -> String {
        let [age, lock] = [self.policy.max_age_ms, self.policy.lock_within_ms]
            .map(|time| time.map_or("off".to_owned(), time_text));
        format!("max-age={age} lock-within={lock} overdue={}\n", self.policy.overdue)
    }
}
