//! The PartiQL operations.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::capacity::{Capacity, ReadMode};
use super::transactions::{RequestToken, cancel_on_failure, check_distinct, check_total_size, write_once};
use super::write::read_returns_item_on_failure;
use super::{Operation, TableAccess, keys, response};
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::json_text::JsonText;
use crate::partiql::{self, ItemWrite, Modification, Select, SelectPosition, Statement, StatementKind, Verb};
use crate::request::RequestReader;
use crate::storage::Database;
use crate::table::Table;
use crate::value::{Item, decode_item, encode_item, item_size};

const LIMITS: &str = "Some error messages differ from AWS. A comparison with a value of an unsuitable type is \
                      false, where AWS refuses the statement.";

pub const OPERATIONS: &[Operation] = &[
    Operation::with_items("ExecuteStatement", TableAccess::Statements, execute_statement).limits(LIMITS),
    Operation::with_items("BatchExecuteStatement", TableAccess::Statements, batch_execute_statement)
        .limits(LIMITS),
    Operation::with_items("ExecuteTransaction", TableAccess::Statements, execute_transaction).limits(LIMITS),
];

/// The members that describe one statement.
struct StatementSource<'a> {
    text: &'a str,
    parameters: Vec<&'a Json>,
    mode: ReadMode,
    returns_item_on_failure: bool,
}

/// A statement of a batch or a transaction. It refers to exactly one item.
enum ItemStatement {
    Read { select: Select, key: Item },
    Write(ItemWrite),
}

fn execute_statement(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let limit = request.integer("Limit").range(1..).optional().and_then(|limit| usize::try_from(limit).ok());
    let token = request.string("NextToken").length(1..=32768).optional();
    let source = StatementSource::read(&request);
    let mut capacity = Capacity::read(&request);
    request.finish()?;
    let Statement { table, kind } = source.parse_outside_transaction()?;
    let table = keys::find_table(db, &table)?;
    let (items, next) = match kind {
        StatementKind::Select(select) => {
            let start = token.map(|token| source.position(token)).transpose()?.unwrap_or_default();
            let (items, next) = select.page(db, &table, start, limit, source.mode, &mut capacity)?;
            (items.iter().map(|item| select.project(item)).collect(), next)
        }
        StatementKind::Modify(modification) => {
            let write = modification.bind(&table, source.returns_item_on_failure)?;
            (JsonText::from_iter(write_item(db, &table, &write, &mut capacity)?), None)
        }
    };
    Ok(response([
        ("Items", Some(items)),
        ("NextToken", next.map(|position| JsonText::new(source.token(position)))),
        ("ConsumedCapacity", capacity.to_json()),
    ]))
}

fn batch_execute_statement(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let mut capacity = Capacity::read(&request);
    let elements = request.structures("Statements", "BatchStatementRequest").length(1..=25).required();
    let sources: Vec<_> = elements.iter().map(StatementSource::read).collect();
    request.finish()?;
    let prepare = |source: &StatementSource<'_>| {
        let Statement { table, kind } = source.parse_outside_transaction()?;
        let table = keys::find_table(db, &table)?;
        Ok((source.bind(kind, &table, "BatchExecuteStatement"), table))
    };
    let prepared: Vec<Result<_>> = sources.iter().map(prepare).collect();
    let valid =
        || prepared.iter().flatten().filter_map(|(statement, table)| Some((statement.as_ref().ok()?, table)));
    if is_mixed(valid().map(|(statement, _)| statement)) {
        return Err(Error::validation(
            "Read and write requests together in the same batch is not supported.",
        ));
    }
    if keys::has_duplicates(valid().map(|(statement, table)| (&**table, statement.item()))) {
        return Err(Error::validation("Provided list of item keys contains duplicates"));
    }

    let run = |(prepared, source): (Result<(_, Arc<Table>)>, &StatementSource<'_>)| match prepared {
        Err(error) => batch_response(None, Err(error)),
        Ok((Err(error), table)) => batch_response(Some(&table), Err(error)),
        Ok((Ok(ItemStatement::Read { select, key }), table)) => {
            let item = read_item(db, &table, &key, source.mode, &mut capacity);
            batch_response(Some(&table), item.map(|item| select.row(&item?)))
        }
        Ok((Ok(ItemStatement::Write(write)), table)) => {
            batch_response(Some(&table), db.savepoint(|| write_item(db, &table, &write, &mut capacity)))
        }
    };
    let responses = prepared.into_iter().zip(&sources).map(run).collect::<Result<JsonText>>()?;
    Ok(response([("Responses", Some(responses)), ("ConsumedCapacity", capacity.to_json_list())]))
}

/// Errors of the server fail the whole batch.
fn batch_response(table: Option<&Table>, result: Result<Option<JsonText>>) -> Result<JsonText> {
    let table_name = ("TableName", table.map(|table| JsonText::new(&table.name)));
    let error = match result {
        Ok(item) => return Ok(response([table_name, ("Item", item)])),
        Err(error) => error,
    };
    let code = match error.exception {
        Exception::ConditionalCheckFailed => "ConditionalCheckFailed",
        Exception::DuplicateItem => "DuplicateItem",
        Exception::ResourceNotFound => "ResourceNotFound",
        Exception::Validation => "ValidationError",
        _ => return Err(error),
    };
    Ok(response([table_name, ("Error", Some(error.into_reason(code)))]))
}

fn execute_transaction(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let token = RequestToken::read(db, &request, "TransactStatements");
    let elements =
        request.structures("TransactStatements", "ParameterizedStatement").length(1..=100).required();
    let sources = elements.iter().map(StatementSource::read).collect::<Vec<_>>();
    let mut capacity = Capacity::read(&request);
    request.finish()?;
    let prepare = |(position, source): (usize, &StatementSource<'_>)| {
        source.prepare_for_transaction(db).map_err(|error| match error.exception {
            Exception::Validation => Error::validation(format!(
                "Validation failed in TransactStatements[{position}]: {}",
                error.message
            )),
            _ => error,
        })
    };
    let prepared = sources.iter().enumerate().map(prepare).collect::<Result<Vec<_>>>()?;
    if is_mixed(prepared.iter().map(|(statement, _)| statement)) {
        return Err(Error::validation(
            "ExecuteTransaction API does not support both read and write operations in the same request.",
        ));
    }
    check_distinct(prepared.iter().map(|(statement, table)| (&**table, statement.item())))?;

    let mut writes = Vec::new();
    let mut bytes = 0;
    let responses = prepared.iter().map(|(statement, table)| {
        let (size, row) = match statement {
            ItemStatement::Read { select, key } => {
                let item = read_item(db, table, key, ReadMode::Transactional, &mut capacity)?;
                (
                    item.as_ref().map_or(0, item_size),
                    Some(response([("Item", item.and_then(|item| select.row(&item)))])),
                )
            }
            ItemStatement::Write(write) => {
                writes.push((table, write));
                (item_size(statement.item()), None)
            }
        };
        bytes += size;
        check_total_size(bytes)?;
        Ok(row)
    });
    let responses = responses.filter_map(Result::transpose).collect::<Result<JsonText>>()?;
    write_once(db, token.filter(|_| !writes.is_empty()), &mut capacity, |capacity| {
        let results = writes.into_iter().map(|(table, write)| {
            let bytes = write.execute(db, table)?.bytes;
            capacity.add_transactional_write(table, &bytes);
            Ok((table.name.clone(), bytes.table))
        });
        cancel_on_failure(results)
    })?;
    Ok(response([("Responses", Some(responses)), ("ConsumedCapacity", capacity.to_json_list())]))
}

fn read_item(
    db: &Database<'_>,
    table: &Table,
    key: &Item,
    mode: ReadMode,
    capacity: &mut Capacity,
) -> Result<Option<Item>> {
    keys::check_key(table, key)?;
    let item = db.get_item(table, key)?;
    capacity.add_read(&table.name, None, item.as_ref().map_or(0, item_size), mode);
    Ok(item)
}

fn write_item(
    db: &Database<'_>,
    table: &Table,
    write: &ItemWrite,
    capacity: &mut Capacity,
) -> Result<Option<JsonText>> {
    let written = write.execute(db, table)?;
    capacity.add_write(table, &written.bytes);
    Ok(write.returned(written).map(JsonText::new))
}

fn is_mixed<'a>(statements: impl Iterator<Item = &'a ItemStatement>) -> bool {
    let mut kinds = statements.map(std::mem::discriminant);
    kinds.next().is_some_and(|first| kinds.any(|kind| kind != first))
}

impl ItemStatement {
    /// Contains at least the key.
    fn item(&self) -> &Item {
        match self {
            Self::Read { key, .. } => key,
            Self::Write(ItemWrite { write, .. }) => &write.item,
        }
    }
}

/// The table of a valid statement. `json` contains the statement and its parameters.
pub fn table_of(json: &Json) -> Option<String> {
    let StatementSource { text, parameters, .. } = StatementSource::read(&RequestReader::new(json));
    Some(partiql::parse(text, &parameters).ok()?.table)
}

/// The key of the item, if a statement refers to exactly one.
pub fn key_of(json: &Json, table: &Table) -> Option<Item> {
    let source = StatementSource::read(&RequestReader::new(json));
    match source.bind(partiql::parse(source.text, &source.parameters).ok()?.kind, table, "").ok()? {
        ItemStatement::Read { key, .. } => Some(key),
        ItemStatement::Write(ItemWrite { write, .. }) => Some(write.item),
    }
}

impl<'a> StatementSource<'a> {
    fn read(request: &RequestReader<'a>) -> Self {
        let returns_item_on_failure = read_returns_item_on_failure(request);
        let text = request.string("Statement").length(1..=8192).required();
        let parameters = request.structures("Parameters", "AttributeValue").length(1..).optional();
        let parameters = parameters.iter().flatten().map(RequestReader::json).collect();
        Self { text, parameters, mode: ReadMode::read(request), returns_item_on_failure }
    }

    fn parse_outside_transaction(&self) -> Result<Statement> {
        match partiql::parse(self.text, &self.parameters)? {
            Statement { kind: StatementKind::Modify(Modification { verb: Verb::Exists, .. }), .. } => {
                Err(Error::validation("EXISTS can only be used in ExecuteTransaction write requests."))
            }
            statement => Ok(statement),
        }
    }

    fn prepare_for_transaction(&self, db: &Database<'_>) -> Result<(ItemStatement, Arc<Table>)> {
        let Statement { table, kind } = partiql::parse(self.text, &self.parameters)?;
        Err(Error::validation(match kind {
            StatementKind::Select(Select { index: Some(_), .. }) => {
                "Reads on indices are not supported within transactions."
            }
            StatementKind::Modify(Modification { returning: Some(_), .. }) => {
                "RETURNING clause is not supported in ExecuteTransaction."
            }
            kind => {
                let table = keys::find_table(db, &table)?;
                return Ok((self.bind(kind, &table, "ExecuteTransaction")?, table));
            }
        }))
    }

    fn bind(&self, kind: StatementKind, table: &Table, operation: &str) -> Result<ItemStatement> {
        Ok(match kind {
            StatementKind::Select(select) => {
                ItemStatement::Read { key: select.key(table, operation)?, select }
            }
            StatementKind::Modify(change) => {
                ItemStatement::Write(change.bind(table, self.returns_item_on_failure)?)
            }
        })
    }

    /// A `NextToken` consists of a checksum of the statement, the partition, and the key, which may be empty.
    fn token(&self, SelectPosition { partition, after }: SelectPosition) -> String {
        STANDARD
            .encode([&self.checksum()[..], &[partition], &encode_item(&after.unwrap_or_default())].concat())
    }

    fn position(&self, token: &str) -> Result<SelectPosition> {
        let invalid = || Error::validation("Invalid NextToken");
        let bytes = STANDARD.decode(token).map_err(|_| invalid())?;
        let ([checksum @ .., partition], key) = bytes.split_first_chunk::<5>().ok_or_else(invalid)?;
        let key = decode_item(key).ok_or_else(invalid)?;
        if *checksum != self.checksum() {
            return Err(Error::validation("NextToken does not match request"));
        }
        Ok(SelectPosition { partition: *partition, after: Some(key).filter(|key| !key.is_empty()) })
    }

    fn checksum(&self) -> [u8; 4] {
        elastickv_crc::crc32(serde_json::json!([self.text, self.parameters]).to_string().as_bytes())
            .to_be_bytes()
    }
}
