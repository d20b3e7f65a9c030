//! `UpdateTable`.

use std::collections::HashSet;

use serde_json::json;

use super::capacity::{self, CapacityChange, Subject, read_billing_mode};
use super::description::{Status, describe};
use super::options::Options;
use super::schema::{IndexDefinition, read_attributes, remove_unused_attributes};
use super::{active_table, finish_with_table_name, refuse_members};
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::maintenance::backfill;
use crate::request::RequestReader;
use crate::storage::Database;
use crate::table::{Backfill, Index, KeyAttribute, Table};

const UNSUPPORTED: &[&str] = &[
    "ReplicaUpdates",
    "MultiRegionConsistency",
    "GlobalTableWitnessUpdates",
    "GlobalTableSettingsReplicationMode",
    "DisassociationProtectionEnabled",
    "VectorIndexUpdates",
];

enum IndexChange<'a> {
    Create(IndexDefinition<'a>),
    Update(&'a str, CapacityChange),
    Delete(&'a str),
}

pub fn update_table(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let capacity = CapacityChange::read(&request, capacity::MEMBERS);
    let updates = request.structures("GlobalSecondaryIndexUpdates", "GlobalSecondaryIndexUpdate").optional();
    let updates: Vec<_> = updates.iter().flatten().map(IndexChange::read).collect();
    let attributes = request.structures("AttributeDefinitions", "AttributeDefinition").optional();
    let attributes = read_attributes(&attributes.unwrap_or_default());
    let is_provisioned = read_billing_mode(&request, "BillingMode");
    let options = Options::read(&request);
    let name = finish_with_table_name(&request)?;
    refuse_members(&request, UNSUPPORTED)?;
    capacity.check_provisioned(None, is_provisioned)?;
    if capacity.is_empty() && updates.is_empty() && is_provisioned.is_none() && options.is_empty() {
        return Err(Error::validation(
            "At least one of ProvisionedThroughput, BillingMode, UpdateStreamEnabled, GlobalSecondaryIndexUpdates or \
             SSESpecification or ReplicaUpdates is required",
        ));
    }
    check_index_changes(&updates)?;

    let mut table = active_table(db, name)?;
    let old_units = table.settings.capacity.provisioned;
    if let Some([read, write]) = old_units.filter(|_| old_units == capacity.provisioned) {
        return Err(Error::validation(format!(
            "The provisioned throughput for the table will not change. The requested value equals the current value. \
             Current ReadCapacityUnits provisioned for the table: {read}. Requested ReadCapacityUnits: {read}. \
             Current WriteCapacityUnits provisioned for the table: {write}. Requested WriteCapacityUnits: {write}. \
             Refer to the Amazon DynamoDB Developer Guide for current limits and how to request higher limits."
        )));
    }
    change_capacity(db, &mut table, is_provisioned, &capacity)?;
    if updates.iter().flatten().filter(|change| !matches!(change, IndexChange::Update(..))).count() > 1 {
        let message = "Subscriber limit exceeded: Only 1 online index can be created or deleted simultaneously per table";
        return Err(Error::new(Exception::LimitExceeded, message));
    }
    updates.iter().flatten().try_for_each(|change| change.apply(db, &mut table, &attributes))?;
    remove_unused_attributes(&mut table);
    options.apply(db, &mut table)?;
    db.save_table(&table)?;

    let status = if capacity.provisioned.is_some() { Status::Updating } else { Status::Active };
    Ok(json!({"TableDescription": describe(db, &table, status)?}))
}

/// `is_provisioned` is `None` if the billing mode stays the same.
pub fn change_capacity(
    db: &Database<'_>,
    table: &mut Table,
    is_provisioned: Option<bool>,
    change: &CapacityChange,
) -> Result<()> {
    if is_provisioned == Some(true) && change.provisioned.is_none() {
        return Err(Error::invalid_parameter(
            "ProvisionedThroughput must be specified when BillingMode is PROVISIONED",
        ));
    }
    let is_provisioned = is_provisioned.unwrap_or(table.is_provisioned());
    let subject = Subject { index: None, is_provisioned, changed_ms: Some(db.now_ms()) };
    change.apply(&mut table.settings.capacity, subject)?;
    // The indexes lose the settings of the other billing mode.
    table
        .indexes
        .iter_mut()
        .try_for_each(|index| CapacityChange::default().apply(&mut index.capacity, subject))
}

fn check_index_changes(updates: &[Vec<IndexChange<'_>>]) -> Result<()> {
    if updates.iter().any(Vec::is_empty) {
        return Err(Error::invalid_parameter(
            "One of GlobalSecondaryIndexUpdate.Update, GlobalSecondaryIndexUpdate.Create, \
             GlobalSecondaryIndexUpdate.Delete must not be null",
        ));
    }
    let mut names = HashSet::new();
    match updates.iter().flatten().map(IndexChange::name).find(|name| !names.insert(*name)) {
        Some(name) => Err(Error::invalid_parameter(format_args!(
            "Only one global secondary index update per index is allowed simultaneously. Index: {name}"
        ))),
        None => Ok(()),
    }
}

impl<'a> IndexChange<'a> {
    fn read(element: &RequestReader<'a>) -> Vec<Self> {
        let action = |kind| element.structure(kind, &format!("{kind}GlobalSecondaryIndexAction")).optional();
        let name = |action: &RequestReader<'a>| action.string("IndexName").name().required();
        let update = action("Update").map(|update| {
            let name = name(&update);
            let capacity = CapacityChange::read(&update, capacity::MEMBERS);
            if capacity.is_empty() {
                update.structure("ProvisionedThroughput", "ProvisionedThroughput").not_null().optional();
            }
            Self::Update(name, capacity)
        });
        let create = action("Create").map(|create| Self::Create(IndexDefinition::read(&create, true)));
        [update, create, action("Delete").map(|delete| Self::Delete(name(&delete)))]
            .into_iter()
            .flatten()
            .collect()
    }

    fn name(&self) -> &'a str {
        match self {
            Self::Create(IndexDefinition { name, .. }) | Self::Update(name, _) | Self::Delete(name) => name,
        }
    }

    fn apply(&self, db: &Database<'_>, table: &mut Table, attributes: &[KeyAttribute]) -> Result<()> {
        let name = self.name();
        let is_provisioned = table.is_provisioned();
        let existing = table.indexes.iter_mut().find(|index| index.name == name && index.is_global);
        match (self, existing) {
            (Self::Update(_, change), _) if change.check_provisioned(Some(name), None).is_err() => {
                Err(Error::validation(
                    "This operation cannot be performed with given input values. Please contact DynamoDB service team for \
                 more info: Action Blocked: IndexUpdate",
                ))
            }
            (Self::Create(_), Some(_)) => {
                Err(Error::invalid_parameter(format_args!("Index already exists: {name}")))
            }
            (Self::Create(definition), None) => create_index(db, table, definition, attributes),
            (Self::Update(_, change), Some(index)) => {
                let subject = Subject { index: Some(name), is_provisioned, changed_ms: Some(db.now_ms()) };
                change.apply(&mut index.capacity, subject)
            }
            (Self::Delete(_), Some(&mut Index { dataset, .. })) => {
                table.indexes.retain(|index| index.name != name);
                db.drop_dataset(dataset)
            }
            (Self::Update(..) | Self::Delete(_), None) => {
                let message = format!("Requested resource not found: Index {name} for table {}", table.name);
                Err(Error::new(Exception::ResourceNotFound, message))
            }
        }
    }
}

fn create_index(
    db: &Database<'_>,
    table: &mut Table,
    definition: &IndexDefinition<'_>,
    attributes: &[KeyAttribute],
) -> Result<()> {
    let mut index =
        Index { backfill: Some(Backfill::default()), ..definition.resolve(db, table, attributes)? };
    // As on AWS, the request may give any type to attributes that the new index does not use.
    let partition = index.key.partition.iter().map(|key| (key, "HASH"));
    for (key, role) in partition.chain(index.key.sort.iter().map(|key| (key, "RANGE"))) {
        match table.settings.attributes.iter().find(|known| known.name == key.name) {
            Some(known) if known.kind != key.kind => {
                let [old, new] = [known, key].map(|key| {
                    format!("Schema:[SchemaElement: key{{{}:{}:{role}}}]", key.name, key.kind.name())
                });
                return Err(Error::invalid_parameter(format_args!(
                    "Attributes cannot be redefined. Please check that your attribute has the same type as \
                     previously defined. Existing schema: {old} New schema: {new}"
                )));
            }
            Some(_) => {}
            None => table.settings.attributes.push(key.clone()),
        }
    }
    let written_before = db.written_bytes();
    index.backfill = backfill::advance(db, table, &index)?;
    db.check_quota(&table.name, db.written_bytes().saturating_sub(written_before))?;
    table.indexes.push(index);
    Ok(())
}
