//! TransactGetItems and TransactWriteItems.

use std::sync::Arc;

use aws_lc_rs::digest;
use serde::{Deserialize, Serialize};

use super::capacity::{Capacity, CollectionMetrics, ReadMode};
use super::items::project;
use super::write::{ItemChange, WriteRequest, read_returns_item_on_failure};
use super::{Operation, TableAccess, keys, response};
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::expression::{ExpressionUse, Expressions};
use crate::json_text::JsonText;
use crate::request::RequestReader;
use crate::storage::{Database, RecordKind};
use crate::table::Table;
use crate::value::{AttributeValue, Item, item_from_json, item_size};

pub const OPERATIONS: &[Operation] = &[
    Operation::with_items("TransactGetItems", TableAccess::Scan, transact_get_items),
    Operation::with_items("TransactWriteItems", TableAccess::Write, transact_write_items),
];

const MAX_ACTIONS: usize = 100;
const MAX_BYTES: usize = 4 << 20;
const TOKEN_LIFETIME_MS: u64 = 10 * 60 * 1000;

/// One element of `TransactItems`, before its expressions are parsed.
struct TransactionItem<'a> {
    table_name: &'a str,
    json: &'a Json,
    write: WriteRequest,
}

/// The `ClientRequestToken` of a request. Tokens and parameters may contain user data, so only hashes are stored.
#[derive(Debug)]
pub struct RequestToken {
    name: String,
    parameters: String,
}

/// Stored as JSON, so the names of the fields must not change.
#[derive(Serialize, Deserialize)]
struct TokenRecord {
    parameters: String,
    /// The table and the size of each item. A repeated request is charged for reading them.
    items: Vec<(String, usize)>,
}

fn transact_get_items(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let elements = request.structures("TransactItems", "TransactGetItem").length(1..=MAX_ACTIONS).required();
    let gets = elements.iter().filter_map(|element| element.structure("Get", "Get").not_null().optional());
    let gets = gets.map(|get| {
        (get.item("Key").required(), get.string("TableName").table_name_in_transaction().required(), get)
    });
    let gets = gets.take(MAX_ACTIONS).collect::<Vec<_>>();
    let mut capacity = Capacity::read(&request);
    request.finish()?;
    let expressions = gets.iter().map(|(.., get)| Expressions::read(get.json(), ExpressionUse::TransactGet));
    let expressions = expressions.collect::<Result<Vec<_>>>()?;
    let targets = gets.iter().map(|(key, name, _)| Ok((keys::find_table(db, name)?, key)));
    let targets = targets.collect::<Result<Vec<_>>>()?;
    cancel_on_failure(targets.iter().map(|(table, key)| keys::check_key(table, key)))?;
    check_distinct(targets.iter().map(|(table, key)| (&**table, *key)))?;

    let mut responses = Vec::new();
    let mut bytes = 0;
    for ((table, key), Expressions { projection, .. }) in targets.iter().zip(expressions) {
        let item = db.get_item(table, key)?;
        let size = item.as_ref().map_or(0, item_size);
        bytes += size;
        check_total_size(bytes)?;
        capacity.add_read(&table.name, None, size, ReadMode::Transactional);
        let item = item.map(|item| project(item, projection.as_ref())).filter(|item| !item.is_empty());
        responses.push(response([("Item", item.map(JsonText::new))]));
    }
    Ok(response([
        ("Responses", Some(JsonText::from_iter(responses))),
        ("ConsumedCapacity", capacity.to_json_list()),
    ]))
}

fn transact_write_items(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let elements =
        request.structures("TransactItems", "TransactWriteItem").length(1..=MAX_ACTIONS).required();
    let actions: Vec<_> = elements.iter().take(MAX_ACTIONS).map(TransactionItem::read).collect();
    let token = RequestToken::read(db, &request, "TransactItems");
    let mut capacity = Capacity::read(&request);
    let mut collections = CollectionMetrics::read(&request);
    request.finish()?;
    let mut actions = actions.into_iter().collect::<Result<Vec<_>>>()?;
    actions.iter_mut().try_for_each(TransactionItem::read_expressions)?;
    check_total_size(actions.iter().map(TransactionItem::size).sum())?;

    write_once(db, token, &mut capacity, |capacity| {
        let writes =
            actions.into_iter().map(|action| Ok((keys::find_table(db, action.table_name)?, action.write)));
        let writes = writes.collect::<Result<Vec<_>>>()?;
        let items = write_all(db, &writes, capacity)?;
        for (table, write) in writes.iter().filter(|(_, write)| !matches!(write.change, ItemChange::Check)) {
            collections.add(db, table, &write.item)?;
        }
        Ok(items)
    })?;
    Ok(response([
        ("ConsumedCapacity", capacity.to_json_list()),
        ("ItemCollectionMetrics", collections.into_json_map()),
    ]))
}

impl<'a> TransactionItem<'a> {
    fn read(element: &RequestReader<'a>) -> Result<Self> {
        let kinds = [
            ("ConditionCheck", "Key", Some("ConditionExpression"), ItemChange::Check),
            ("Put", "Item", None, ItemChange::Put),
            ("Delete", "Key", None, ItemChange::Delete),
            ("Update", "Key", Some("UpdateExpression"), ItemChange::Update(None)),
        ];
        let mut actions = kinds.into_iter().filter_map(|(kind, item_member, required_expression, change)| {
            let action = element.structure(kind, kind).optional()?;
            let mut write = WriteRequest::new(action.item(item_member).required(), change);
            if let Some(member) = required_expression {
                action.string(member).required();
            }
            write.returns_item_on_failure = read_returns_item_on_failure(&action);
            Some(Self {
                table_name: action.string("TableName").table_name_in_transaction().required(),
                json: action.json(),
                write,
            })
        });
        Err(Error::validation(match (actions.next(), actions.next()) {
            (Some(action), None) => return Ok(action),
            (Some(_), Some(_)) => "TransactItems can only contain one of Check, Put, Update or Delete",
            (None, _) => {
                "Invalid Request: TransactWriteRequest should contain Delete or Put or Update request"
            }
        }))
    }

    fn read_expressions(&mut self) -> Result<()> {
        self.write.check_size()?;
        self.write.condition = match &mut self.write.change {
            ItemChange::Update(update) => {
                let expressions = Expressions::read(self.json, ExpressionUse::TransactUpdate)?;
                *update = expressions.update;
                expressions.condition
            }
            _ => Expressions::read(self.json, ExpressionUse::TransactWrite)?.condition,
        };
        Ok(())
    }

    /// The data in the request counts toward the limit. The stored item does not.
    fn size(&self) -> usize {
        let values = self.json.get("ExpressionAttributeValues").and_then(|json| item_from_json(json).ok());
        item_size(&self.write.item)
            + values.iter().flat_map(Item::values).map(AttributeValue::size).sum::<usize>()
    }
}

/// Executes all writes, so that a cancellation has a reason for each of them. Returns the table and the size of each
/// item.
pub fn write_all(
    db: &Database<'_>,
    writes: &[(Arc<Table>, WriteRequest)],
    capacity: &mut Capacity,
) -> Result<Vec<(String, usize)>> {
    check_distinct(writes.iter().map(|(table, write)| (&**table, &write.item)))?;
    let mut empty_key = None;
    let results = writes.iter().map_while(|(table, write)| match write.execute(db, table) {
        Err(error) if keys::is_about_empty_key(&error) => {
            empty_key = Some(error);
            None
        }
        Err(error) => Some(Err(error)),
        Ok(written) => {
            capacity.add_transactional_write(table, &written.bytes);
            Some(Ok((table.name.clone(), written.bytes.table)))
        }
    });
    let outcome = cancel_on_failure(results);
    empty_key.map_or(outcome, Err)
}

/// Turns the failures of single actions into one `TransactionCanceledException`. Each failure can contain an item, so
/// the iterator should be lazy.
pub fn cancel_on_failure<T>(results: impl Iterator<Item = Result<T>>) -> Result<Vec<T>> {
    let mut outputs = Vec::new();
    let mut codes = Vec::new();
    let reasons = results.map(|result| {
        let error = result.map(|output| outputs.push(output)).err();
        let code = match error {
            None => "None",
            Some(Error { exception: Exception::ConditionalCheckFailed, .. }) => "ConditionalCheckFailed",
            Some(Error { exception: Exception::DuplicateItem, .. }) => "DuplicateItem",
            Some(Error { exception: Exception::Validation, .. }) => "ValidationError",
            Some(other) => return Err(other),
        };
        codes.push(code);
        Ok(error.map_or_else(
            || JsonText::object([("Code", JsonText::new(code))]),
            |error| error.into_reason(code),
        ))
    });
    let reasons = reasons.collect::<Result<JsonText>>()?;
    if outputs.len() == codes.len() {
        return Ok(outputs);
    }
    let codes = codes.join(", ");
    let message =
        format!("Transaction cancelled, please refer cancellation reasons for specific reasons [{codes}]");
    Err(Error::new(Exception::TransactionCanceled, message).with("CancellationReasons", reasons))
}

pub fn check_distinct<'a>(targets: impl IntoIterator<Item = (&'a Table, &'a Item)>) -> Result<()> {
    match keys::has_duplicates(targets) {
        true => Err(Error::validation("Transaction request cannot include multiple operations on one item")),
        false => Ok(()),
    }
}

pub fn check_total_size(bytes: usize) -> Result<()> {
    if bytes <= MAX_BYTES {
        return Ok(());
    }
    Err(Error::validation(
        "Collection size of items exceeded, which can also be caused by the aggregate size of the items in the \
         transaction exceeding the 4MB limit",
    ))
}

impl RequestToken {
    /// A repeated request must have the same content in `member`. Tokens for different members are independent,
    /// and so are those of different users.
    pub fn read(db: &Database<'_>, request: &RequestReader<'_>, member: &str) -> Option<Self> {
        let hash = |text: String| hex::encode(digest::digest(&digest::SHA256, text.as_bytes()));
        let token = request.string("ClientRequestToken").length(1..=36).optional()?;
        Some(Self {
            name: hash(format!("{member} {} {token}", db.permissions.user().unwrap_or_default())),
            parameters: hash(request.get(member)?.to_string()),
        })
    }
}

/// Calls `write`, unless a request with this token has succeeded in the last ten minutes. `write` returns the table
/// and the size of each item.
pub fn write_once(
    db: &Database<'_>,
    token: Option<RequestToken>,
    capacity: &mut Capacity,
    write: impl FnOnce(&mut Capacity) -> Result<Vec<(String, usize)>>,
) -> Result<()> {
    let Some(RequestToken { name, parameters }) = token else { return write(capacity).map(drop) };
    match db.record::<TokenRecord>(RecordKind::RequestToken, &name)? {
        Some(earlier) if earlier.parameters == parameters => {
            for (table, size) in earlier.items {
                capacity.add_read(&table, None, size, ReadMode::Transactional);
            }
            Ok(())
        }
        Some(_) => Err(Error::new(
            Exception::IdempotentParameterMismatch,
            "The request uses the same client token as a previous, but non-identical request",
        )),
        None => {
            let record = TokenRecord { parameters, items: write(capacity)? };
            let expiry = db.now_ms() + TOKEN_LIFETIME_MS;
            db.save_record(RecordKind::RequestToken, &name, &record, Some(expiry))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::assert_format;

    #[test]
    fn a_request_token_keeps_its_stored_format() {
        assert_format::<TokenRecord>(r#"{"parameters": "hash", "items": [["orders", 17]]}"#);
    }
}
