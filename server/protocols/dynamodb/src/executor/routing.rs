//! Chooses the home of a request: the bucket of its first item, or else the partition of the definitions.
//!
//! The bucket depends on the definition of the table, so each node caches definitions. The cache affects only speed. The
//! leader uses the copy of the definition in the bucket, and reports if the route was made with another one.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_aws::parse_json;
use elastickv_store::{
    CallKind, Executor, Freshness, Home, Procedure, ReadPace, Store, StoreError, Transaction,
};
use elastickv_types::Span;
use elastickv_types::key_spaces::{DYNAMODB_DEFINITIONS, partition_of};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use super::OperationCall;
use crate::Json;
use crate::error::Result;
use crate::expression::{ExpressionUse, Expressions};
use crate::operations::statements;
use crate::storage::{Database, DatabaseContext, KeyRange, row_key};
use crate::table::{Index, Table, name_of};
use crate::value::{AttributeValue, Item};

const MAX_CACHED_TABLES: usize = 4096;

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("Route")]
pub struct Route {
    pub home: Bytes,
    /// Set if the home should have a copy of a definition with this revision.
    pub revision: Option<u32>,
    pub extra_keys: Option<Span>,
}

#[derive(derive_more::Debug)]
#[debug("TableCache")]
pub struct TableCache {
    tables: RwLock<HashMap<String, Arc<Table>>>,
    executor: Executor,
    shared: Arc<DatabaseContext>,
}

/// Where a node looks for a definition.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum DefinitionSource {
    Store,
    Cache,
}

impl Route {
    pub const DEFINITIONS: Self =
        Self { home: Bytes::from_static(DYNAMODB_DEFINITIONS), revision: None, extra_keys: None };
}

impl TableCache {
    pub fn start(store: &Store, executor: Executor, shared: Arc<DatabaseContext>) -> Arc<Self> {
        let cache = Arc::new(Self { tables: RwLock::default(), executor, shared });
        store.register(cache.clone());
        cache
    }

    /// Also returns the definition that it has used.
    pub async fn route(
        &self,
        store: &Store,
        call: &OperationCall,
        may_write: bool,
    ) -> Result<(Route, Option<Arc<Table>>)> {
        // With one group, any home will do.
        let body = store.is_distributed().then(|| parse_json(&call.body, store.memory())).transpose()?;
        let Some((name, part)) = body.as_ref().and_then(|body| first_table(&call.operation, &body.json))
        else {
            return Ok((Route::DEFINITIONS, None));
        };
        let cached = self.tables.read().get(name_of(&name)).cloned();
        let table =
            if cached.is_some() { cached } else { Box::pin(self.load(store, name_of(&name))).await? };
        let Some(table) = table else { return Ok((Route::DEFINITIONS, None)) };
        let (home, extra_keys) = match table.stream.as_ref().filter(|stream| may_write && stream.is_enabled())
        {
            // Each write takes the next number of the stream. So all writes of the table must share one lane.
            Some(stream) => {
                let rows = table.dataset.rows();
                (stream.dataset.bucket(0), Some(Span { start: rows.start, end: rows.end }))
            }
            None => {
                let row = first_row(&call.operation, part, &table).unwrap_or_else(|| table.dataset.bucket(0));
                (row.slice(..partition_of(&row).len()), None)
            }
        };
        Ok((Route { home, revision: Some(table.revision), extra_keys }, Some(table)))
    }

    pub fn forget(&self, table: &Table) {
        self.tables.write().remove(&table.name);
    }

    async fn load(&self, store: &Store, name: &str) -> Result<Option<Arc<Table>>> {
        let stored = (name.to_owned(), DefinitionSource::Store);
        let cached = (name.to_owned(), DefinitionSource::Cache);
        let mut stored =
            std::pin::pin!(store.call_home(self, DYNAMODB_DEFINITIONS, &stored, CallKind::LongRead));
        // The group of the definitions may be down, and that must not stop the items in other groups.
        let json = match tokio::time::timeout(store.request_timeout() / 10, &mut stored).await {
            Ok(Ok(json)) => json,
            early => match store.call_members::<Self>(&cached).await.into_iter().find_map(|(_, json)| json) {
                None if early.is_err() => stored.await?,
                None => early.unwrap_or(Ok(None))?,
                found => found,
            },
        };
        let Some(table) = json.and_then(|json| serde_json::from_str::<Table>(&json).ok()).map(Arc::new)
        else {
            return Ok(None);
        };
        let mut tables = self.tables.write();
        if tables.len() >= MAX_CACHED_TABLES {
            tables.clear();
        }
        tables.insert(table.name.clone(), table.clone());
        Ok(Some(table))
    }
}

impl Procedure for TableCache {
    const NAME: &'static str = "dynamodb.definition";
    type Request = (String, DefinitionSource);
    /// The result of [`Table::essentials`], as JSON.
    type Response = Option<String>;

    async fn execute(
        &self,
        call: elastickv_store::Call<'_>,
        (name, source): &Self::Request,
    ) -> Result<Option<String>, StoreError> {
        let table = match source {
            DefinitionSource::Cache => self.tables.read().get(name).cloned(),
            DefinitionSource::Store => {
                let name = name.clone();
                let shared = self.shared.clone();
                // The operation itself reports a damaged definition.
                let read = move |rows: &Transaction| {
                    Database::for_background(rows, &shared).definition(&name).ok()?
                };
                let home = Home::new(call.group, DYNAMODB_DEFINITIONS);
                self.executor.read(home, Freshness::Acknowledged, ReadPace::Unlimited, read).await?
            }
        };
        Ok(table.and_then(|table| serde_json::to_string(&table.essentials()).ok()))
    }
}

/// The table of the first item of a request, and the part of the request that names this item. Returns `None` for an
/// operation without items, and for most invalid requests.
fn first_table<'a>(operation: &str, body: &'a Json) -> Option<(String, &'a Json)> {
    let first_member = |json: &'a Json| json.as_object()?.iter().next();
    let part = match operation {
        "GetItem" | "PutItem" | "UpdateItem" | "DeleteItem" | "Query" | "Scan" => body,
        "TransactGetItems" | "TransactWriteItems" => first_member(body.pointer("/TransactItems/0")?)?.1,
        "BatchGetItem" | "BatchWriteItem" => {
            let (name, requests) = first_member(body.get("RequestItems")?)?;
            return Some((
                name.clone(),
                requests.get(0).and_then(first_member).map_or(requests, |(_, write)| write),
            ));
        }
        "ExecuteStatement" | "BatchExecuteStatement" | "ExecuteTransaction" => {
            let listed =
                ["/Statements/0", "/TransactStatements/0"].into_iter().find_map(|path| body.pointer(path));
            let statement = listed.unwrap_or(body);
            return Some((statements::table_of(statement)?, statement));
        }
        _ => return None,
    };
    Some((part.get("TableName")?.as_str()?.to_owned(), part))
}

fn first_row(operation: &str, part: &Json, table: &Table) -> Option<Bytes> {
    if part.get("Statement").is_some() {
        return row_key(table, None, &statements::key_of(part, table)?);
    }
    let index_name =
        part.get("IndexName").and_then(Json::as_str).filter(|_| matches!(operation, "Query" | "Scan"));
    let index = index_name.and_then(|name| table.index(name));
    let mut items = ["/Key", "/Item", "/Keys/0", "/ExclusiveStartKey"].into_iter();
    if let Some(item) = items.find_map(|path| part.pointer(path)) {
        return row_key(table, index, &key_attributes(table, index, item));
    }
    let start = |keys: KeyRange<'_>| Some(keys.rows(&table.secret, &table.row_set(index))?.start);
    if operation == "Query" {
        let condition = Expressions::read(part, ExpressionUse::Query).ok()?.key_condition?;
        return start(condition.range(index.map_or(&table.key, |index| &index.key)).ok()?);
    }
    let member = |name| u32::try_from(part.get(name)?.as_u64()?).ok();
    let segment = member("Segment").zip(member("TotalSegments")).filter(|(number, total)| number < total);
    start(segment.map_or(KeyRange::ALL, |(number, total)| KeyRange::Segment { number, total }))
}

fn key_attributes(table: &Table, index: Option<&Index>, item: &Json) -> Item {
    let attributes = table.key.attributes().chain(index.into_iter().flat_map(|index| index.key.attributes()));
    let value = |name: &String| Some((name.clone(), AttributeValue::from_json(item.get(name)?).ok()?));
    attributes.filter_map(|attribute| value(&attribute.name)).collect()
}
