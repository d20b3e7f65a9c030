//! The operations that create, change and delete tables.

pub mod capacity;
pub mod create;
pub mod description;
pub mod options;
pub mod schema;
pub mod update;

use serde_json::json;

use self::description::{Status, describe, without_nulls};
use super::{Operation, TableAccess};
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::request::RequestReader;
use crate::storage::Database;
use crate::table::{Table, name_of};

pub const OPERATIONS: &[Operation] = &[
    Operation::new("CreateTable", TableAccess::Schema, create::create_table).limits(
        "The table is usable at once. Throughput and table class are stored, but have no effect. \
         `SSESpecification` needs an encrypted cluster. \
         No vector indexes and no global tables.",
    ),
    Operation::new("UpdateTable", TableAccess::Schema, update::update_table)
        .limits("As `CreateTable`. A deleted index disappears at once."),
    Operation::new("DeleteTable", TableAccess::Schema, delete_table).limits("The table disappears at once."),
    Operation::new("DescribeTable", TableAccess::Read, describe_table)
        .limits("Item counts and sizes are always current."),
    Operation::new("ListTables", TableAccess::Scan, list_tables),
];

const MAX_LISTED: i64 = 100;

fn describe_table(db: &Database<'_>, body: &Json) -> Result<Json> {
    let table = existing_table(db, finish_with_table_name(&RequestReader::new(body))?)?;
    Ok(json!({"Table": describe(db, &table, Status::of(&table))?}))
}

fn list_tables(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let after = request.string("ExclusiveStartTableName").name().optional();
    let limit = request.integer("Limit").range(1..=MAX_LISTED).optional().unwrap_or(MAX_LISTED) as usize;
    request.finish()?;

    let tables = db.tables(after, limit + 1)?;
    let names: Vec<_> = tables.iter().take(limit).map(|table| &table.name).collect();
    let last = names.last().filter(|_| tables.len() > limit);
    Ok(without_nulls(json!({"TableNames": names, "LastEvaluatedTableName": last})))
}

fn delete_table(db: &Database<'_>, body: &Json) -> Result<Json> {
    let table = existing_table(db, finish_with_table_name(&RequestReader::new(body))?)?;
    if table.settings.deletion_protection {
        return Err(Error::validation(
            "Resource cannot be deleted as it is currently protected against deletion. Disable deletion protection \
             first.",
        ));
    }
    let description = describe(db, &table, Status::Deleting)?;
    db.delete_table(&table)?;
    Ok(json!({"TableDescription": description}))
}

/// Like [`RequestReader::finish`]. For operations on whole tables, AWS checks `TableName` before all other constraints.
pub fn finish_with_table_name<'a>(request: &RequestReader<'a>) -> Result<&'a str> {
    finish_with_name_check(request, |name| {
        if !name.starts_with("arn:") && !(3..=255).contains(&name.len()) {
            return Err(Error::validation(
                "TableName must be at least 3 characters long and at most 255 characters long",
            ));
        }
        request.string("TableName").table_name().optional();
        request.finish()
    })
}

fn finish_with_name_check<'a>(
    request: &RequestReader<'a>,
    check: impl FnOnce(&str) -> Result<()>,
) -> Result<&'a str> {
    let name = request.string("TableName").optional();
    match (request.finish(), name) {
        (Err(error), _) if error.exception == Exception::Serialization => Err(error),
        (_, None) => {
            Err(Error::validation("The parameter 'TableName' is required but was not present in the request"))
        }
        (other_members, Some(name)) => check(name).and(other_members).map(|()| name_of(name)),
    }
}

/// Also finds a table that is being restored.
pub fn existing_table(db: &Database<'_>, name: &str) -> Result<Table> {
    let message = || format!("Requested resource not found: Table: {name} not found");
    db.definition(name)?.as_deref().cloned().ok_or_else(|| Error::new(Exception::ResourceNotFound, message()))
}

pub fn active_table(db: &Database<'_>, name: &str) -> Result<Table> {
    let table = existing_table(db, name)?;
    let message =
        || format!("Attempt to change a resource which is still in use: Table is being created: {name}");
    if table.is_restoring() { Err(Error::new(Exception::ResourceInUse, message())) } else { Ok(table) }
}

/// Refuses a request that asks for a missing feature.
pub fn refuse_members(request: &RequestReader<'_>, names: &[&str]) -> Result<()> {
    let is_used =
        |name: &str| request.get(name).is_some_and(|json| !json.as_array().is_some_and(Vec::is_empty));
    let used = names.iter().find(|name| is_used(name));
    used.map_or(Ok(()), |name| {
        Err(Error::validation(format!("elastickv does not support the parameter {name}")))
    })
}
