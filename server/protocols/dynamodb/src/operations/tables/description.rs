//! The `TableDescription` of responses.

use serde::Serialize;
use serde_json::json;

use super::capacity::{describe_on_demand, describe_provisioned, describe_warm};
use crate::Json;
use crate::error::Result;
use crate::storage::Database;
use crate::table::{Capacity, Index, IndexProjection, KeyAttribute, Restore, Table, TableSettings};

/// Only a running restore or backfill has a status other than `Active`. But the response to a change shows the
/// transitional status of AWS, such as `Creating`, although the change is already complete.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Status {
    Creating,
    Active,
    Updating,
    Deleting,
}

impl Status {
    pub fn of(table: &Table) -> Self {
        if table.is_restoring() { Self::Creating } else { Self::Active }
    }
}

pub fn describe(db: &Database<'_>, table: &Table, status: Status) -> Result<Json> {
    let settings = &table.settings;
    let usage = db.usage(table.dataset, table.dataset)?;
    let attribute = |key: &KeyAttribute| json!({"AttributeName": key.name, "AttributeType": key.kind});
    let indexes = |is_global| {
        let indexes = table.indexes.iter().filter(|index| index.is_global == is_global);
        let list = indexes.map(|index| describe_index(db, table, index, status)).collect::<Result<Vec<_>>>();
        list.map(non_empty)
    };
    let on_demand = |member: &str| (!table.is_provisioned()).then(|| json!({member: "PAY_PER_REQUEST"}));
    let stream = table.stream.as_ref();
    Ok(without_nulls(json!({
        "TableName": table.name,
        "TableId": settings.id,
        "TableArn": table_arn(db, &table.name),
        "TableStatus": status,
        "CreationDateTime": seconds(settings.created_ms),
        "AttributeDefinitions": Json::from_iter(settings.attributes.iter().map(attribute)),
        "KeySchema": table.key.to_json(),
        "GlobalSecondaryIndexes": indexes(true)?,
        "LocalSecondaryIndexes": indexes(false)?,
        "ItemCount": usage.items,
        "TableSizeBytes": usage.bytes,
        "BillingModeSummary": on_demand("BillingMode"),
        "TableThroughputModeSummary": on_demand("TableThroughputMode"),
        "ProvisionedThroughput": describe_provisioned(&settings.capacity, db.now_ms()),
        "OnDemandThroughput": describe_on_demand(&settings.capacity),
        "WarmThroughput": warm_throughput(&settings.capacity, status),
        "StreamSpecification": describe_stream(table),
        "LatestStreamArn": stream.map(|stream| db.arn(&stream.resource(&table.name))),
        "LatestStreamLabel": stream.map(|stream| stream.label()),
        "SSEDescription": describe_encryption(db, settings),
        "TableClassSummary": settings.table_class.as_ref().map(|class| json!({"TableClass": class})),
        "DeletionProtectionEnabled": settings.deletion_protection,
        "RestoreSummary": settings.restore.as_ref().map(|restore| describe_restore(db, restore)),
    })))
}

fn describe_index(db: &Database<'_>, table: &Table, index: &Index, table_status: Status) -> Result<Json> {
    let usage = db.usage(table.dataset, index.dataset)?;
    let capacity = index.is_global.then_some(&index.capacity);
    let is_new = index.backfill.is_some() || table_status == Status::Creating;
    Ok(json!({
        "IndexName": index.name,
        "IndexArn": db.arn(&format!("table/{}/index/{}", table.name, index.name)),
        "IndexStatus": index.is_global.then_some(if is_new { Status::Creating } else { Status::Active }),
        "Backfilling": index.backfill.is_some().then_some(true),
        "KeySchema": index.key.to_json(),
        "Projection": describe_projection(&index.projection),
        "ItemCount": usage.items,
        "IndexSizeBytes": usage.bytes,
        "ProvisionedThroughput": capacity.map(|capacity| describe_provisioned(capacity, db.now_ms())),
        "OnDemandThroughput": capacity.and_then(describe_on_demand),
        "WarmThroughput": capacity.and_then(|capacity| warm_throughput(capacity, table_status)),
    }))
}

fn warm_throughput(capacity: &Capacity, status: Status) -> Option<Json> {
    (status != Status::Creating || capacity.warm != [None; 2]).then(|| describe_warm(capacity))
}

pub fn describe_projection(projection: &IndexProjection) -> Json {
    match projection {
        IndexProjection::All => json!({"ProjectionType": "ALL"}),
        IndexProjection::KeysOnly => json!({"ProjectionType": "KEYS_ONLY"}),
        IndexProjection::Include(names) => json!({"ProjectionType": "INCLUDE", "NonKeyAttributes": names}),
    }
}

pub fn describe_stream(table: &Table) -> Option<Json> {
    let stream = table.stream.as_ref().filter(|stream| stream.is_enabled())?;
    Some(json!({"StreamEnabled": true, "StreamViewType": stream.view_type}))
}

pub fn describe_encryption(db: &Database<'_>, settings: &TableSettings) -> Option<Json> {
    let protection = &db.shared.protection;
    let stored = settings.kms_key.as_ref().filter(|_| protection.may_report_encryption())?;
    let key = if protection.accepts_key(stored) { stored } else { &protection.default_key_arn(db.region) };
    Some(json!({"Status": "ENABLED", "SSEType": "KMS", "KMSMasterKeyArn": key}))
}

pub fn describe_ttl(settings: &TableSettings) -> Json {
    match &settings.ttl_attribute {
        Some(name) => json!({"TimeToLiveStatus": "ENABLED", "AttributeName": name}),
        None => json!({"TimeToLiveStatus": "DISABLED"}),
    }
}

fn describe_restore(db: &Database<'_>, restore: &Restore) -> Json {
    json!({
        "SourceTableArn": table_arn(db, &restore.source_table),
        "SourceBackupArn": restore.source_backup.as_ref().map(|resource| db.arn(resource)),
        "RestoreDateTime": seconds(restore.source_time_ms),
        "RestoreInProgress": restore.is_running,
    })
}

pub fn table_arn(db: &Database<'_>, name: &str) -> String {
    db.arn(&format!("table/{name}"))
}

pub fn seconds(unix_ms: u64) -> f64 {
    unix_ms as f64 / 1000.0
}

pub fn non_empty(list: Vec<Json>) -> Option<Vec<Json>> {
    (!list.is_empty()).then_some(list)
}

/// AWS omits the members that have no value.
pub fn without_nulls(json: Json) -> Json {
    match json {
        Json::Array(list) => list.into_iter().map(without_nulls).collect(),
        Json::Object(members) => {
            let present = members.into_iter().filter(|(_, value)| !value.is_null());
            present.map(|(name, value)| (name, without_nulls(value))).collect()
        }
        scalar => scalar,
    }
}
