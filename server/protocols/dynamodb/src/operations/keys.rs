//! Finds the table of a request, and checks keys against its schema.

use std::collections::HashSet;
use std::sync::Arc;

use crate::error::{Error, Exception, Result};
use crate::request::RequestReader;
use crate::storage::Database;
use crate::table::{
    Index, KeyAttribute, KeySchema, MAX_PARTITION_KEY_BYTES, MAX_SORT_KEY_BYTES, Table, name_of,
};
use crate::value::{AttributeValue, Item, ordered_bytes};

/// Only the errors about empty key values start like this.
const NOT_VALID: &str = "One or more parameter values are not valid.";

/// The `TableName` of an operation on a single item, a Query or a Scan. A short name gets only one error.
pub fn read_table_name<'a>(request: &RequestReader<'a>) -> &'a str {
    match request.string("TableName").optional() {
        Some("") => {
            request.violation(
                "Value at 'TableName' failed to satisfy constraint: Member must have length greater than or equal \
                 to 1",
            );
            ""
        }
        Some(name) if name.chars().count() < 3 => request.string("TableName").length(3..).required(),
        _ => request.string("TableName").table_name().required(),
    }
}

/// `name` may be an ARN.
pub fn find_table(db: &Database<'_>, name: &str) -> Result<Arc<Table>> {
    let table = db.table(name_of(name))?;
    table.ok_or_else(|| Error::new(Exception::ResourceNotFound, "Requested resource not found"))
}

/// Checks a `Key` member: it must contain the key attributes of the table, and nothing else.
pub fn check_key(table: &Table, key: &Item) -> Result<()> {
    if key.len() != table.key.attributes().count() {
        return Err(schema_mismatch());
    }
    check_key_attributes(table, key, |_, _| schema_mismatch())
}

/// Checks the primary key of a whole item.
pub fn check_item_key(table: &Table, item: &Item) -> Result<()> {
    check_key_attributes(table, item, |KeyAttribute { name, kind }, value| match value {
        None => Error::invalid_parameter(format!("Missing the key {name} in the item")),
        Some(value) => Error::invalid_parameter(format!(
            "Type mismatch for key {name} expected: {} actual: {}",
            kind.name(),
            value.type_name()
        )),
    })
}

fn check_key_attributes(
    table: &Table,
    item: &Item,
    mismatch: impl Fn(&KeyAttribute, Option<&AttributeValue>) -> Error,
) -> Result<()> {
    for attribute in table.key.attributes() {
        match item.get(&attribute.name) {
            Some(value) if has_type(attribute, value) => check_not_empty(&attribute.name, value)?,
            value => return Err(mismatch(attribute, value)),
        }
    }
    check_sizes(&table.key, item)
}

/// Checks the index keys of an item. For an update, `unchanged` is the old item, and its values are not checked again.
/// An item that is older than an index may have an invalid key for that index.
pub fn check_index_keys(table: &Table, item: &Item, unchanged: Option<&Item>) -> Result<()> {
    let results = table.indexes.iter().map(|index| (index, check_index_key(index, item, unchanged)));
    let errors = results.filter_map(|(index, result)| Some((&index.name, result.err()?)));
    errors.min_by_key(|(name, _)| *name).map_or(Ok(()), |(_, error)| Err(error))
}

fn check_index_key(index: &Index, item: &Item, unchanged: Option<&Item>) -> Result<()> {
    let changed =
        |name: &String| item.get(name).filter(|new| unchanged.and_then(|old| old.get(name)) != Some(new));
    for attribute in index.key.attributes() {
        let Some(value) = changed(&attribute.name) else { continue };
        check_index_key_type(index, attribute, value)?;
        if let Some(reason) = emptiness(value) {
            return Err(Error::validation(match unchanged {
                Some(_) => format!(
                    "{NOT_VALID} The update expression attempted to update a secondary index key to a value that \
                     is not supported. {reason}"
                ),
                None => format!(
                    "{NOT_VALID} A value specified for a secondary index key is not supported. {reason} \
                     IndexName: {}, IndexKey: {}",
                    index.name, attribute.name
                ),
            }));
        }
        check_sizes(&index.key, item)?;
    }
    Ok(())
}

pub fn check_index_key_type(index: &Index, attribute: &KeyAttribute, value: &AttributeValue) -> Result<()> {
    if has_type(attribute, value) {
        return Ok(());
    }
    let name = &attribute.name;
    let expected = attribute.kind.name();
    let actual = value.type_name();
    Err(Error::invalid_parameter(format!(
        "Type mismatch for Index Key {name} Expected: {expected} Actual: {actual} IndexName: {}",
        index.name
    )))
}

pub fn check_sizes(schema: &KeySchema, item: &Item) -> Result<()> {
    let size = |attribute: &KeyAttribute| item.get(&attribute.name).map_or(0, AttributeValue::size);
    if schema.partition.iter().map(size).sum::<usize>() > MAX_PARTITION_KEY_BYTES {
        // The missing space is part of the message of AWS.
        let reason =
            format!("Size of hashkey has exceeded the maximum size limit of{MAX_PARTITION_KEY_BYTES} bytes");
        return Err(Error::invalid_parameter(reason));
    }
    if schema.sort.iter().map(size).sum::<usize>() > MAX_SORT_KEY_BYTES {
        let reason = "Aggregated size of all range keys has exceeded the size limit of";
        return Err(Error::invalid_parameter(format!("{reason} {MAX_SORT_KEY_BYTES} bytes")));
    }
    Ok(())
}

pub fn check_not_empty(name: &str, value: &AttributeValue) -> Result<()> {
    emptiness(value)
        .map_or(Ok(()), |reason| Err(Error::validation(format!("{NOT_VALID} {reason} Key: {name}"))))
}

fn emptiness(value: &AttributeValue) -> Option<String> {
    let kind = match value {
        AttributeValue::S(text) if text.is_empty() => "string",
        AttributeValue::B(bytes) if bytes.is_empty() => "binary",
        _ => return None,
    };
    Some(format!("The AttributeValue for a key attribute cannot contain an empty {kind} value."))
}

pub fn is_about_empty_key(error: &Error) -> bool {
    error.message.starts_with(NOT_VALID)
}

pub fn has_type(attribute: &KeyAttribute, value: &AttributeValue) -> bool {
    value.type_name() == attribute.kind.name()
}

/// Whether two keys or items have the same table and primary key. An item without a complete key is
/// compared by all its attributes.
pub fn has_duplicates<'a>(targets: impl IntoIterator<Item = (&'a Table, &'a Item)>) -> bool {
    let identify = |(table, item): (&'a Table, &'a Item)| {
        let value = |key: &KeyAttribute| item.get(&key.name).filter(|value| ordered_bytes(value).is_some());
        (&table.name, table.key.attributes().map(value).collect::<Option<Vec<_>>>().ok_or(item))
    };
    let mut seen = HashSet::new();
    !targets.into_iter().map(identify).all(|target| seen.insert(target))
}

fn schema_mismatch() -> Error {
    Error::validation("The provided key element does not match the schema")
}
