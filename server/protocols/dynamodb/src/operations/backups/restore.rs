//! A restore creates a new table. As on AWS, that table has no stream, TTL, tags, policy or deletion protection.

use elastickv_access::Action;
use elastickv_types::Timestamp;
use serde_json::json;

use super::{finish_with_backup, read_time, recovery, source_table};
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::maintenance::copy::{self, Owner};
use crate::operations::tables::capacity::{CapacityChange, read_billing_mode};
use crate::operations::tables::create::new_table;
use crate::operations::tables::description::{Status, describe};
use crate::operations::tables::options::Encryption;
use crate::operations::tables::refuse_members;
use crate::operations::tables::schema::{IndexDefinition, read_indexes, remove_unused_attributes};
use crate::operations::tables::update::change_capacity;
use crate::request::RequestReader;
use crate::storage::Database;
use crate::table::{Index, Restore, Table};

/// The new table, and how it differs from the source.
struct TargetTable<'a> {
    name: &'a str,
    is_provisioned: Option<bool>,
    capacity: CapacityChange,
    global_indexes: Option<Vec<IndexDefinition<'a>>>,
    local_indexes: Option<Vec<IndexDefinition<'a>>>,
    encryption: Option<Encryption<'a>>,
}

pub fn from_backup(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let target = TargetTable::read(&request)?;
    let backup = finish_with_backup(db, &request)?;
    if copy::find(db, backup.dataset)?.is_some() {
        let message = format!("Backup is being created: {}", db.arn(&backup.resource()));
        return Err(Error::new(Exception::BackupInUse, message));
    }
    let table = target.define(db, &backup.source)?;
    start(db, table, (&backup.contents(), Some(backup.resource())), (backup.created_ms, None))
}

pub fn to_point_in_time(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let target = TargetTable::read(&request)?;
    let [name, arn] =
        ["SourceTableName", "SourceTableArn"].map(|member| request.string(member).table_name().optional());
    let time_ms = read_time(&request, "RestoreDateTime")?;
    let uses_latest = request.boolean("UseLatestRestorableTime").optional();
    request.finish()?;
    if uses_latest == Some(time_ms.is_some()) {
        return Err(Error::invalid_parameter(
            "Exactly one of RestoreDateTime and UseLatestRestorableTime must be specified",
        ));
    }
    let name = name.xor(arn).ok_or_else(|| {
        Error::invalid_parameter("Exactly one of SourceTableName and SourceTableArn must be specified")
    })?;

    let source = source_table(db, name)?;
    let at = time_ms.map(|time_ms| recovery::timestamp(db, &source, time_ms)).transpose()?;
    start(db, target.define(db, &source)?, (&source, None), (time_ms.unwrap_or(db.now_ms()), at))
}

fn start(
    db: &Database<'_>,
    mut table: Table,
    (source, source_backup): (&Table, Option<String>),
    (source_time_ms, at): (u64, Option<Timestamp>),
) -> Result<Json> {
    db.check(Action::Read, &source.name)?;
    let is_running = copy::start(db, source, at, &table, Owner::Table(table.name.clone()))?;
    table.settings.restore =
        Some(Restore { source_table: source.name.clone(), source_backup, source_time_ms, is_running });
    db.save_table(&table)?;
    Ok(json!({"TableDescription": describe(db, &table, Status::of(&table))?}))
}

impl<'a> TargetTable<'a> {
    fn read(request: &RequestReader<'a>) -> Result<Self> {
        refuse_members(request, &["VectorIndexOverride"])?;
        Ok(Self {
            name: request.string("TargetTableName").name().required(),
            is_provisioned: read_billing_mode(request, "BillingModeOverride"),
            capacity: CapacityChange::read(
                request,
                ["ProvisionedThroughputOverride", "OnDemandThroughputOverride"],
            ),
            global_indexes: read_indexes(request, "GlobalSecondaryIndexOverride", true),
            local_indexes: read_indexes(request, "LocalSecondaryIndexOverride", false),
            encryption: Encryption::read(request, "SSESpecificationOverride"),
        })
    }

    fn define(&self, db: &Database<'_>, source: &Table) -> Result<Table> {
        if db.definition(self.name)?.is_some() {
            return Err(Error::new(
                Exception::TableAlreadyExists,
                format!("Table already exists: {}", self.name),
            ));
        }
        let mut table = new_table(db, self.name, source.key.clone(), source.settings.attributes.clone());
        table.settings.capacity = source.settings.capacity.clone();
        table.settings.table_class = source.settings.table_class.clone();
        table.settings.kms_key = source.settings.kms_key.clone();
        let overrides =
            |index: &Index| if index.is_global { &self.global_indexes } else { &self.local_indexes };
        let kept = source.indexes.iter().filter(|index| overrides(index).is_none());
        table.indexes =
            kept.map(|index| Index { dataset: db.new_dataset(), backfill: None, ..index.clone() }).collect();

        change_capacity(db, &mut table, self.is_provisioned, &self.capacity)?;
        for index in self.local_indexes.iter().chain(&self.global_indexes).flatten() {
            table.indexes.push(index.resolve(db, &table, &source.settings.attributes)?);
        }
        remove_unused_attributes(&mut table);
        if let Some(encryption) = self.encryption {
            encryption.apply(db, &mut table.settings)?;
        }
        Ok(table)
    }
}
