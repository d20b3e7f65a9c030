//! Point-in-time recovery reads the old versions that the store keeps for `--gc-retention`.

use elastickv_types::{Timestamp, millis};
use serde_json::json;

use super::source_table;
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::operations::tables::description::{seconds, without_nulls};
use crate::request::RequestReader;
use crate::storage::Database;
use crate::table::{Recovery, Table};

const MAX_DAYS: i64 = 35;
const DAY_MS: u64 = 24 * 3600 * 1000;
/// As on AWS, `LatestRestorableDateTime` is behind the current time. A restore accepts later times too.
const REPORTED_LAG_MS: u64 = 60_000;

pub fn describe(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let name = request.string("TableName").table_name().required();
    request.finish()?;
    Ok(description(db, &source_table(db, name)?))
}

pub fn update(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let name = request.string("TableName").table_name().required();
    let member = "PointInTimeRecoverySpecification";
    let days = request.structure(member, member).not_null().optional().and_then(|wanted| {
        let days = wanted.integer("RecoveryPeriodInDays").range(1..=MAX_DAYS).optional();
        let days = days.map_or_else(|| possible_days(db).max(1), i64::cast_unsigned);
        wanted.boolean("PointInTimeRecoveryEnabled").required().then_some(days)
    });
    request.finish()?;

    let mut table = source_table(db, name)?;
    if let Some(days) = days.filter(|days| *days > possible_days(db)) {
        let hours = (days * 24 * 10).div_ceil(9);
        return Err(Error::validation(format!(
            "elastickv does not keep old versions for {days} day(s). An operator can start the nodes with \
             `--gc-retention {hours}h`, or run `elastickv-admin backup schedule`, which can restore a table to any time."
        )));
    }
    let enabled_ms = table.settings.recovery.map_or(db.now_ms(), |recovery| recovery.enabled_ms);
    table.settings.recovery = days.map(|days| Recovery { enabled_ms, days });
    db.save_table(&table)?;
    Ok(description(db, &table))
}

/// The timestamp that includes all writes up to a time.
pub fn timestamp(db: &Database<'_>, table: &Table, time_ms: u64) -> Result<Timestamp> {
    let Some(recovery) = table.settings.recovery else {
        let message = format!("Point in time recovery is not enabled for table '{}'", table.name);
        return Err(Error::new(Exception::PointInTimeRecoveryUnavailable, message));
    };
    if !(earliest_ms(db, recovery)..=db.now_ms()).contains(&time_ms) {
        let message = "RestoreDateTime must be between EarliestRestorableDateTime and the current time";
        return Err(Error::new(Exception::InvalidRestoreTime, message));
    }
    Ok(Timestamp::from_unix_ms(time_ms + 1).previous().min(db.rows.timestamp()))
}

/// Excludes the oldest tenth of the retention period, so that a restore can start before garbage collection.
fn possible_ms(db: &Database<'_>) -> u64 {
    millis(db.shared.gc_retention) / 10 * 9
}

fn possible_days(db: &Database<'_>) -> u64 {
    let limit = MAX_DAYS.cast_unsigned();
    if db.shared.protection.is_lenient() { limit } else { limit.min(possible_ms(db) / DAY_MS) }
}

fn earliest_ms(db: &Database<'_>, recovery: Recovery) -> u64 {
    let period = possible_ms(db).min(recovery.days.saturating_mul(DAY_MS));
    recovery.enabled_ms.max(db.now_ms().saturating_sub(period))
}

fn description(db: &Database<'_>, table: &Table) -> Json {
    let recovery = table.settings.recovery.map_or(json!({"PointInTimeRecoveryStatus": "DISABLED"}), |recovery| {
        let earliest = earliest_ms(db, recovery);
        // The retention may have been shortened since. AWS has no period below one day.
        let days = Some(recovery.days.min(possible_days(db))).filter(|days| *days > 0);
        without_nulls(json!({
            "PointInTimeRecoveryStatus": "ENABLED",
            "RecoveryPeriodInDays": days,
            "EarliestRestorableDateTime": seconds(earliest),
            "LatestRestorableDateTime": seconds(earliest.max(db.now_ms().saturating_sub(REPORTED_LAG_MS))),
        }))
    });
    json!({"ContinuousBackupsDescription": {
        "ContinuousBackupsStatus": "ENABLED",
        "PointInTimeRecoveryDescription": recovery,
    }})
}
