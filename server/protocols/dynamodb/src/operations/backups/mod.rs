//! On-demand backups and point-in-time recovery. A backup is a copy inside the cluster, so it protects against mistakes
//! of clients, but not against the loss of the cluster.

mod recovery;
mod restore;

use elastickv_access::Action;
use serde_json::json;

use super::tables::capacity::describe_on_demand;
use super::tables::description::{
    describe_encryption, describe_projection, describe_stream, describe_ttl, non_empty, seconds, table_arn,
    without_nulls,
};
use super::{Operation, TableAccess};
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::maintenance::copy::{self, Owner};
use crate::request::RequestReader;
use crate::storage::{Backup, Database, RecordKind};
use crate::table::{Index, Table, name_of, resource_of};

pub const OPERATIONS: &[Operation] = &[
    Operation::new("CreateBackup", TableAccess::Schema, create_backup)
        .limits("The backup is stored in the same cluster, and is as large as the table without its indexes."),
    Operation::new("DescribeBackup", TableAccess::Read, describe_backup),
    Operation::new("ListBackups", TableAccess::Scan, list_backups),
    Operation::new("DeleteBackup", TableAccess::Schema, delete_backup),
    Operation::new("RestoreTableFromBackup", TableAccess::Schema, restore::from_backup),
    Operation::new("RestoreTableToPointInTime", TableAccess::Schema, restore::to_point_in_time)
        .limits("See `UpdateContinuousBackups`. Restoring the current state works for every table."),
    Operation::new("UpdateContinuousBackups", TableAccess::Schema, recovery::update).limits(
        "Nine tenths of `--gc-retention` must cover `RecoveryPeriodInDays`. The default is the longest such period.",
    ),
    Operation::new("DescribeContinuousBackups", TableAccess::Read, recovery::describe),
];

const MAX_LISTED: i64 = 100;

fn create_backup(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let table = request.string("TableName").table_name().required();
    let name = request.string("BackupName").length(3..=255).required().to_owned();
    request.finish()?;

    let source = source_table(db, table)?;
    db.check(Action::Manage, &source.name)?;
    check_backup_quota(db, &source.name)?;
    let backup = Backup { name, dataset: db.new_dataset(), created_ms: db.now_ms(), source };
    copy::start(db, &backup.source, None, &backup.contents(), Owner::Backup(backup.resource()))?;
    db.save_record(RecordKind::Backup, &backup.resource(), &backup, None)?;
    Ok(json!({"BackupDetails": details(db, &backup, status(db, &backup)?)?}))
}

/// The usage includes a backup only as it is copied, so a table with a quota gets one backup at a time.
fn check_backup_quota(db: &Database<'_>, table: &str) -> Result<()> {
    if !db.has_quota(table) {
        return Ok(());
    }
    for backup in db.records::<Backup>(RecordKind::Backup, Some(&format!("table/{table}/"))) {
        let backup = backup?;
        if backup.source.name != table {
            break;
        }
        if copy::find(db, backup.dataset)?.is_some() {
            let text = "The table has a storage quota. Wait until its previous backup is available.";
            return Err(Error::new(Exception::LimitExceeded, text.to_owned()));
        }
    }
    db.check_quota(table, 0)
}

fn describe_backup(db: &Database<'_>, body: &Json) -> Result<Json> {
    let backup = finish_with_backup(db, &RequestReader::new(body))?;
    description(db, &backup, status(db, &backup)?)
}

fn delete_backup(db: &Database<'_>, body: &Json) -> Result<Json> {
    let backup = finish_with_backup(db, &RequestReader::new(body))?;
    let description = description(db, &backup, "DELETED")?;
    db.delete_backup(&backup)?;
    Ok(description)
}

fn list_backups(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let table = request.string("TableName").table_name().optional().map(name_of);
    let limit = request.integer("Limit").range(1..=MAX_LISTED).optional().unwrap_or(MAX_LISTED) as usize;
    let after = request.string("ExclusiveStartBackupArn").length(37..=1024).optional();
    let kind = request.string("BackupType").one_of(&["USER", "SYSTEM", "AWS_BACKUP", "ALL"]).optional();
    let from = read_time(&request, "TimeRangeLowerBound")?;
    let until = read_time(&request, "TimeRangeUpperBound")?;
    request.finish()?;

    let first = table.map(|name| format!("table/{name}/"));
    let times = from.unwrap_or(0)..until.unwrap_or(u64::MAX);
    let mut summaries = Vec::new();
    let mut last = None;
    for backup in db.records::<Backup>(RecordKind::Backup, after.map(resource_of).max(first.as_deref())) {
        let backup = backup?;
        if table.is_some_and(|name| name != backup.source.name)
            || matches!(kind, Some("SYSTEM" | "AWS_BACKUP"))
        {
            break;
        }
        if times.contains(&backup.created_ms) {
            summaries.push(merge(details(db, &backup, status(db, &backup)?)?, identify(db, &backup.source)));
        }
        if summaries.len() == limit {
            last = Some(db.arn(&backup.resource()));
            break;
        }
    }
    Ok(without_nulls(json!({"BackupSummaries": summaries, "LastEvaluatedBackupArn": last})))
}

/// Reads the member `BackupArn`, and calls [`RequestReader::finish`].
fn finish_with_backup(db: &Database<'_>, request: &RequestReader<'_>) -> Result<Backup> {
    let arn = request.string("BackupArn").length(37..=1024).required();
    request.finish()?;
    db.backup(resource_of(arn))?
        .ok_or_else(|| Error::new(Exception::BackupNotFound, format!("Backup not found: {arn}")))
}

fn source_table(db: &Database<'_>, name_or_arn: &str) -> Result<Table> {
    let name = name_of(name_or_arn);
    match db.definition(name)?.as_deref() {
        None => Err(Error::new(Exception::TableNotFound, format!("Table not found: {name}"))),
        Some(table) if table.is_restoring() => {
            Err(Error::new(Exception::TableInUse, format!("Table is being created: {name}")))
        }
        Some(table) => Ok(table.clone()),
    }
}

/// Returns a Unix time in milliseconds.
fn read_time(request: &RequestReader<'_>, member: &str) -> Result<Option<u64>> {
    let wrong_type = || Error::serialization(format!("{member} must be a number of seconds"));
    let seconds = request.get(member).map(|json| json.as_f64().ok_or_else(wrong_type)).transpose()?;
    Ok(seconds.map(|seconds| (seconds * 1000.0).round() as u64))
}

fn status(db: &Database<'_>, backup: &Backup) -> Result<&'static str> {
    Ok(if copy::find(db, backup.dataset)?.is_some() { "CREATING" } else { "AVAILABLE" })
}

fn details(db: &Database<'_>, backup: &Backup, status: &str) -> Result<Json> {
    Ok(json!({
        "BackupArn": db.arn(&backup.resource()),
        "BackupName": backup.name,
        "BackupSizeBytes": db.usage(backup.dataset, backup.dataset)?.bytes,
        "BackupStatus": status,
        "BackupType": "USER",
        "BackupCreationDateTime": seconds(backup.created_ms),
    }))
}

fn identify(db: &Database<'_>, table: &Table) -> Json {
    json!({"TableName": table.name, "TableId": table.settings.id, "TableArn": table_arn(db, &table.name)})
}

fn description(db: &Database<'_>, backup: &Backup, status: &str) -> Result<Json> {
    let table = &backup.source;
    let settings = &backup.source.settings;
    let usage = db.usage(backup.dataset, backup.dataset)?;
    let units = |[read, write]: [i64; 2]| json!({"ReadCapacityUnits": read, "WriteCapacityUnits": write});
    let index = |index: &Index| {
        json!({
            "IndexName": index.name,
            "KeySchema": index.key.to_json(),
            "Projection": describe_projection(&index.projection),
            "ProvisionedThroughput": index.capacity.provisioned.map(units),
            "OnDemandThroughput": describe_on_demand(&index.capacity),
        })
    };
    let indexes =
        |global| non_empty(table.indexes.iter().filter(|each| each.is_global == global).map(index).collect());
    let source = json!({
        "KeySchema": table.key.to_json(),
        "TableCreationDateTime": seconds(settings.created_ms),
        "ItemCount": usage.items,
        "TableSizeBytes": usage.bytes,
        "BillingMode": if table.is_provisioned() { "PROVISIONED" } else { "PAY_PER_REQUEST" },
        "ProvisionedThroughput": units(settings.capacity.provisioned.unwrap_or_default()),
        "OnDemandThroughput": describe_on_demand(&settings.capacity),
    });
    Ok(without_nulls(json!({"BackupDescription": {
        "BackupDetails": details(db, backup, status)?,
        "SourceTableDetails": merge(identify(db, table), source),
        "SourceTableFeatureDetails": {
            "GlobalSecondaryIndexes": indexes(true),
            "LocalSecondaryIndexes": indexes(false),
            "StreamDescription": describe_stream(table),
            "TimeToLiveDescription": settings.ttl_attribute.as_ref().map(|_| describe_ttl(settings)),
            "SSEDescription": describe_encryption(db, settings),
        },
    }})))
}

fn merge(first: Json, second: Json) -> Json {
    [first, second].iter().filter_map(Json::as_object).flat_map(Clone::clone).collect()
}
