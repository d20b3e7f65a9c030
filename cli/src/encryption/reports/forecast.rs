//! When the budgets of the active keys will be used up.
//!
//! Each key has three budgets (limits): the number of nonces per node, the number of restarts per node (epochs), and
//! the key's age. The nonce count starts again at each restart.
//!
//! A forecast extrapolates the measured rate. For nonces and restarts, the
//! report shows the member that will reach the limit first.

use std::cmp::Reverse;
use std::time::Duration;

use elastickv_types::LocalEpoch;
use schemars::JsonSchema;
use serde::Serialize;

use super::KeyState;
use super::status::{EncryptionStatusReport, KeyStanding, MemberKeyView, ROTATION_NONCES};
use crate::client::{Survey, SurveyedMember};
use crate::error::{Code, Warning};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, Millis, duration_text, percent_text, utc};
use crate::output::{Cell, Grid, Tone, states};

const MIN_MEASUREMENT: Duration = Duration::from_mins(1);
/// Node restarts are rare, so their rate is measured over at least a day.
const DAY: Duration = Duration::from_hours(24);
/// A date beyond this period is reported as "never".
const MAX_FORECAST: Duration = Duration::from_hours(1000 * 365 * 24);

/// A limit that is reached within this time causes a warning.
const WARNING_PERIOD: Duration = Duration::from_hours(30 * 24);

states! {
    #[derive(Default)]
    pub enum BudgetKind { #[default] Nonces, Epochs, Age }
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "Budget")]
pub struct KeyBudget {
    pub key_id: u32,
    pub key_hex: String,
    pub purpose: String,
    /// "nonces", "epochs" or "age".
    pub budget: BudgetKind,
    /// The member whose budget will be used up first; null if the budget does not depend on a member.
    pub member: Option<String>,
    pub used: Decimal,
    pub limit: Decimal,
    /// Usage per second for nonces, per day for epochs and age.
    pub rate: Option<f64>,

    /// When the limit will be reached; null if this is unknown or too far in the future.
    pub full_at: Option<String>,
    /// Why there is no forecast.
    pub unknown_because: Option<String>,
    #[serde(skip)]
    left: Option<Duration>,
}

impl KeyBudget {
    /// The sort key. Budgets are sorted by the date on which they will be used up, and then by highest usage.
    fn rank(&self) -> (u8, Duration, Reverse<u64>) {
        let class = match (self.left, &self.unknown_because) {
            (Some(_), _) => 0,
            (None, Some(_)) => 1,
            (None, None) => 2,
        };
        (class, self.left.unwrap_or_default(), Reverse(self.used.0))
    }

    /// The budgets of all active keys.
    pub fn all(survey: &Survey, status: &EncryptionStatusReport) -> Vec<Self> {
        let active = status.keys.iter().filter(|standing| standing.key.state == KeyState::Active);
        let usages = active.map(|standing| KeyUsage { survey, status, standing });
        usages.flat_map(|usage| [usage.nonces(), usage.epochs(), usage.age()]).collect()
    }

    pub fn warning(&self) -> Option<Warning> {
        let Self { budget, purpose, key_id, .. } = self;
        // The policy replaces each DEK only shortly before its maximum age.
        let period = if *budget == BudgetKind::Age { Duration::ZERO } else { WARNING_PERIOD };
        let text =
            format!("{budget} of {purpose} DEK {key_id}: the limit is reached at {}", self.full_at.as_ref()?);
        (self.left? <= period).then(|| Warning::new(Code::BudgetEnds, text).about(format!("key {key_id}")))
    }
}

/// A key, and the measurements of its use.
struct KeyUsage<'a> {
    survey: &'a Survey,
    status: &'a EncryptionStatusReport,
    standing: &'a KeyStanding,
}

impl KeyUsage<'_> {
    fn blank(&self, budget: BudgetKind, limit: u64) -> KeyBudget {
        KeyBudget {
            key_id: self.standing.key.key_id,
            key_hex: self.standing.key.key_hex.clone(),
            purpose: self.standing.key.purpose.clone(),
            budget,
            limit: Decimal(limit),
            ..KeyBudget::default()
        }
    }

    fn key_age(&self) -> Duration {
        self.status.age_of(&self.standing.key).unwrap_or_default()
    }

    /// The period in which a member has counted nonces. This is the minimum of its uptime and the key's age.
    fn counted_for(&self, member: &str) -> Option<Duration> {
        let uptime = self.survey.member(member).and_then(SurveyedMember::facts)?.uptime_ms;
        Some(Duration::from_millis(uptime).min(self.key_age()))
    }

    /// The name and the key status of each member that reported this key.
    fn holders(&self) -> impl Iterator<Item = (&String, &MemberKeyView)> {
        let members = self.status.members.iter().filter(|member| member.answered);
        members.filter_map(|member| Some((&member.name, member.key(self.standing.key.key_id)?)))
    }

    fn earliest(budgets: impl Iterator<Item = KeyBudget>, blank: KeyBudget) -> KeyBudget {
        budgets
            .min_by_key(KeyBudget::rank)
            .unwrap_or(KeyBudget { unknown_because: Some("no member has answered".to_owned()), ..blank })
    }

    fn nonces(&self) -> KeyBudget {
        let blank = self.blank(BudgetKind::Nonces, ROTATION_NONCES);
        let budgets = self.holders().map(|(member, key)| {
            let used = key.encryptions.0;
            let counted = self.counted_for(member).filter(|time| *time >= MIN_MEASUREMENT);
            let measured = counted.map(|time| used as f64 / time.as_secs_f64());
            let budget = KeyBudget { member: Some(member.clone()), used: Decimal(used), ..blank.clone() };
            self.extrapolate(budget, measured, 1.0, "the DEK has been used for less than a minute")
        });
        Self::earliest(budgets, blank.clone())
    }

    fn epochs(&self) -> KeyBudget {
        let blank = self.blank(BudgetKind::Epochs, u64::from(LocalEpoch::WARN_ABOVE.get()));
        let days = self.key_age().as_secs_f64() / 86_400.0;
        let budgets = self.holders().map(|(member, key)| {
            let used = u64::from(key.local_epoch);
            let measured = (self.key_age() >= DAY).then(|| used as f64 / days);
            let budget = KeyBudget { member: Some(member.clone()), used: Decimal(used), ..blank.clone() };
            self.extrapolate(budget, measured, 86_400.0, "the DEK is younger than a day")
        });
        Self::earliest(budgets, blank.clone())
    }

    fn age(&self) -> KeyBudget {
        let days = |time: Duration| time.as_secs() / 86_400;
        let age = self.key_age();
        let left = self.status.max_key_age().saturating_sub(age);
        KeyBudget {
            used: Decimal(days(age)),
            rate: Some(1.0),
            full_at: Some(self.date(left)),
            left: Some(left),
            ..self.blank(BudgetKind::Age, days(self.status.max_key_age()))
        }
    }

    fn extrapolate(
        &self,
        budget: KeyBudget,
        measured: Option<f64>,
        rate_seconds: f64,
        unmeasured: &str,
    ) -> KeyBudget {
        let Some(rate) = measured else {
            return KeyBudget { unknown_because: Some(unmeasured.to_owned()), ..budget };
        };
        let left = match budget.limit.0.saturating_sub(budget.used.0) {
            0 => 0.0,
            left => left as f64 / rate * rate_seconds,
        };
        let left =
            (left.is_finite() && left < MAX_FORECAST.as_secs_f64()).then(|| Duration::from_secs_f64(left));
        KeyBudget { rate: Some(rate), full_at: left.map(|left| self.date(left)), left, ..budget }
    }

    fn date(&self, left: Duration) -> String {
        utc(self.status.taken_ms.saturating_add(Millis::from(left).0))
    }
}

pub(super) fn grid(budgets: &[KeyBudget]) -> Grid<&KeyBudget> {
    Grid::of(budgets)
        .right("KEY", Always, |budget| budget.key_id)
        .left("PURPOSE", Always, |budget| &budget.purpose)
        .left("BUDGET", Always, |budget| budget.budget)
        .right("USED", IfRoom(2), |budget| percent_text(budget.used.0, budget.limit.0))
        .left("RATE", IfRoom(1), rate_cell)
        .may_be_cut(16)
        .left("ENDS", Always, |budget| match (&budget.full_at, &budget.unknown_because) {
            (Some(at), _) => Cell::from(at.get(..10).unwrap_or(at)),
            (None, Some(_)) => Cell::new(Tone::Warn, "unknown"),
            (None, None) => Cell::new(Tone::Dim, "never"),
        })
        .left("IN", IfRoom(3), |budget| Cell::maybe(budget.left.map(duration_text)))
        .left("ON", IfRoom(4), |budget| Cell::maybe(budget.member.as_ref()))
}

fn rate_cell(budget: &KeyBudget) -> Cell {
    let Some(rate) = budget.rate else {
        return Cell::new(Tone::Dim, "not measured yet");
    };
    match budget.budget {
        BudgetKind::Nonces => format!("{rate:.1}/s").into(),
        BudgetKind::Epochs => format!("{rate:.1}/day").into(),
        BudgetKind::Age => Cell::none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(member: &str, used: u64, left: Option<u64>, unknown: bool) -> KeyBudget {
        KeyBudget {
            member: Some(member.to_owned()),
            used: Decimal(used),
            unknown_because: unknown.then(|| "too young".to_owned()),
            left: left.map(Duration::from_secs),
            ..KeyBudget::default()
        }
    }

    #[test]
    fn reports_the_member_whose_key_budget_runs_out_first() {
        let earliest = |budgets: Vec<KeyBudget>| {
            KeyUsage::earliest(budgets.into_iter(), budget("", 0, None, true)).member.unwrap()
        };
        let (old, young) =
            (budget("n1", 4_000_000_000, Some(9_000_000), false), budget("n2", 3, Some(50), false));
        let (unknown, never) = (budget("n3", 9, None, true), budget("n4", 0, None, false));
        assert_eq!(earliest(vec![old.clone(), young.clone(), unknown.clone(), never.clone()]), "n2");
        assert_eq!(earliest(vec![never.clone(), unknown]), "n3");
        assert_eq!(earliest(vec![never, old]), "n1");
    }
}
