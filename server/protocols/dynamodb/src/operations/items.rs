//! Operations on a single item.

use super::capacity::{Capacity, CollectionMetrics, ReadMode};
use super::write::{ItemChange, WriteRequest, Written, read_returns_item_on_failure};
use super::{Operation, TableAccess, keys, response};
use crate::Json;
use crate::error::{Error, Result};
use crate::expression::{ExpressionUse, Expressions, Projection};
use crate::json_text::JsonText;
use crate::request::{RequestReader, enveloped};
use crate::storage::Database;
use crate::value::{Item, item_size};

pub const OPERATIONS: &[Operation] = &[
    Operation::with_items("GetItem", TableAccess::Read, get_item),
    Operation::with_items("PutItem", TableAccess::Write, |db, body| write_item(db, body, ItemChange::Put)),
    Operation::with_items("UpdateItem", TableAccess::Write, update_item),
    Operation::with_items("DeleteItem", TableAccess::Write, |db, body| {
        write_item(db, body, ItemChange::Delete)
    }),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReturnValues {
    None,
    AllOld,
    AllNew,
    UpdatedOld,
    UpdatedNew,
}

fn get_item(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let key = request.item("Key").required();
    let name = keys::read_table_name(&request);
    let mut capacity = Capacity::read(&request);
    let mode = ReadMode::read(&request);
    ExpressionUse::Get.check_types(&request);
    request.finish()?;
    let projection = Expressions::read(body, ExpressionUse::Get)?.projection;
    let table = keys::find_table(db, name)?;
    keys::check_key(&table, &key)?;
    let item = db.get_item(&table, &key)?;
    capacity.add_read(&table.name, None, item.as_ref().map_or(0, item_size), mode);
    let item = item.map(|item| JsonText::new(project(item, projection.as_ref())));
    Ok(response([("Item", item), ("ConsumedCapacity", capacity.to_json())]))
}

pub fn project(item: Item, projection: Option<&Projection>) -> Item {
    projection.map(|projection| projection.apply(&item)).unwrap_or(item)
}

/// Unlike PutItem and DeleteItem, UpdateItem checks some members first and reports their errors separately.
fn update_item(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    if request.has("Key") && request.get("TableName").is_some_and(|name| name != "") {
        request.string("TableName").table_name().required();
        ReturnValues::read(&request);
        request.finish()?;
        read_returns_item_on_failure(&request);
        Capacity::read(&request);
        request.finish().map_err(|error| {
            match error.message.strip_prefix("1 validation error detected: ") {
                Some(message) => Error::validation(message),
                None => error,
            }
        })?;
    }
    write_item(db, body, ItemChange::Update(None))
}

fn write_item(db: &Database<'_>, body: &Json, change: ItemChange) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let is_update = matches!(change, ItemChange::Update(_));
    let name = keys::read_table_name(&request);
    let item = request.item(if matches!(change, ItemChange::Put) { "Item" } else { "Key" }).required();
    let mut capacity = Capacity::read(&request);
    let returned = ReturnValues::read(&request);
    let mut collections = CollectionMetrics::read(&request);
    let returns_item_on_failure = read_returns_item_on_failure(&request);
    let usage = if is_update { ExpressionUse::Update } else { ExpressionUse::Write };
    usage.check_types(&request);
    request.finish_with(enveloped)?;
    if !is_update && !matches!(returned, ReturnValues::None | ReturnValues::AllOld) {
        return Err(enveloped(Error::validation("ReturnValues can only be ALL_OLD or NONE")));
    }
    let Expressions { condition, update, .. } = Expressions::read(body, usage)?;
    let change = if is_update { ItemChange::Update(update) } else { change };
    let write = WriteRequest { item, change, condition, returns_item_on_failure };
    write.check_size()?;

    let table = keys::find_table(db, name)?;
    if let ItemChange::Update(Some(update)) = &write.change {
        write.check_keys(&table)?;
        update.check_request_size()?;
    }
    let written = write.execute(db, &table)?;
    capacity.add_write(&table, &written.bytes);
    collections.add(db, &table, &write.item)?;
    Ok(response([
        ("Attributes", returned.select(&write.change, written).map(JsonText::new)),
        ("ConsumedCapacity", capacity.to_json()),
        ("ItemCollectionMetrics", collections.into_json()),
    ]))
}

impl ReturnValues {
    fn read(request: &RequestReader<'_>) -> Self {
        match request.string("ReturnValues").optional() {
            None | Some("NONE") => Self::None,
            Some("ALL_OLD") => Self::AllOld,
            Some("ALL_NEW") => Self::AllNew,
            Some("UPDATED_OLD") => Self::UpdatedOld,
            Some("UPDATED_NEW") => Self::UpdatedNew,
            Some(_) => {
                // The misspelled UPDATE_NEW is part of the message of AWS.
                request.violation(
                    "Failed to satisfy constraint: Member must satisfy enum value set: [ALL_OLD, UPDATED_OLD, \
                     ALL_NEW, UPDATE_NEW, NONE]",
                );
                Self::None
            }
        }
    }

    fn select(self, change: &ItemChange, Written { old, new, .. }: Written) -> Option<Item> {
        let attributes = match (self, change) {
            (Self::AllOld, _) => old?,
            (Self::AllNew, _) => new?,
            (Self::UpdatedOld, ItemChange::Update(Some(update))) => update.updated_attributes(&old?),
            (Self::UpdatedNew, ItemChange::Update(Some(update))) => update.updated_attributes(&new?),
            _ => return None,
        };
        (!attributes.is_empty()).then_some(attributes)
    }
}
