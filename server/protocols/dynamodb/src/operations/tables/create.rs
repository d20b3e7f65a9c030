//! `CreateTable`.

use serde_json::json;

use super::capacity::{self, CapacityChange, Subject, read_billing_mode};
use super::description::{Status, describe};
use super::options::Options;
use super::schema::{KeyDefinition, check_attributes_are_used, read_attributes, read_indexes};
use super::{finish_with_name_check, refuse_members};
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::operations::{policies, tags};
use crate::request::RequestReader;
use crate::storage::{Database, TableSecret};
use crate::table::{KeyAttribute, KeySchema, Table, TableSettings, uuid};

const UNSUPPORTED: &[&str] = &["VectorIndexes", "GlobalTableSourceArn", "GlobalTableSettingsReplicationMode"];

pub fn create_table(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let is_provisioned = read_billing_mode(&request, "BillingMode").unwrap_or(true);
    let capacity = CapacityChange::read(&request, capacity::MEMBERS);
    let key = KeyDefinition::read(&request, false);
    let attributes =
        read_attributes(&request.structures("AttributeDefinitions", "AttributeDefinition").required());
    let global = read_indexes(&request, "GlobalSecondaryIndexes", true);
    let local = read_indexes(&request, "LocalSecondaryIndexes", false);
    let options = Options::read(&request);
    let new_tags = tags::read(&request.structures("Tags", "Tag").optional().unwrap_or_default());
    let policy = request.string("ResourcePolicy").optional();
    let name = finish_with_name_check(&request, |_| {
        request.string("TableName").name().optional();
        request.finish()
    })?;
    refuse_members(&request, UNSUPPORTED)?;

    capacity.check_provisioned(None, Some(is_provisioned))?;
    if is_provisioned && capacity.provisioned.is_none() {
        return Err(Error::invalid_parameter(
            "ReadCapacityUnits and WriteCapacityUnits must both be specified when BillingMode is PROVISIONED",
        ));
    }
    let mut table = new_table(db, name, key.resolve(&attributes)?, attributes);
    capacity
        .apply(&mut table.settings.capacity, Subject { index: None, is_provisioned, changed_ms: None })?;
    for (member, indexes) in [("LocalSecondaryIndexes", &local), ("GlobalSecondaryIndexes", &global)] {
        if indexes.as_ref().is_some_and(Vec::is_empty) {
            return Err(Error::invalid_parameter(format_args!("List of {member} is empty")));
        }
    }
    for index in local.iter().chain(&global).flatten() {
        table.indexes.push(index.resolve(db, &table, &table.settings.attributes)?);
    }
    check_attributes_are_used(&table)?;
    options.check_for_new_table()?;
    tags::add(&mut table, &new_tags)?;
    table.settings.policy = policy.map(|document| policies::next_revision(db, None, document)).transpose()?;

    if db.definition(name)?.is_some() {
        return Err(Error::new(Exception::ResourceInUse, format!("Table already exists: {name}")));
    }
    options.apply(db, &mut table)?;
    db.save_table(&table)?;
    Ok(json!({"TableDescription": describe(db, &table, Status::Creating)?}))
}

pub fn new_table(db: &Database<'_>, name: &str, key: KeySchema, attributes: Vec<KeyAttribute>) -> Table {
    let settings = TableSettings {
        id: uuid(db.random()),
        created_ms: db.now_ms(),
        attributes,
        ..TableSettings::default()
    };
    let dataset = db.new_dataset();
    let secret = TableSecret(db.random());
    Table {
        name: name.to_owned(),
        dataset,
        secret,
        key,
        indexes: Vec::new(),
        stream: None,
        settings,
        revision: 0,
    }
}
