//! Shows tables and items to operators. It uses the same operations as any client.

use std::collections::BTreeMap;

use bytes::Bytes;
use elastickv_access::{Action, Permissions, Resource, ResourceKind};
use elastickv_store::{EntryContent, EntryError, EntryName, EntryPage, EntryQuery, ErrorKind, ListedEntry};
use futures_util::future::try_join_all;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::Json;
use crate::error::Exception;
use crate::executor::OperationCall;
use crate::operations::TableAccess;
use crate::service::DynamodbService;
use crate::storage::{definition_copy_key, parse_record};
use crate::table::Table;
use crate::value::{decode_item, item_to_json};

const PAGE_TABLES: usize = 25;

#[derive(Debug)]
pub struct TablePage {
    pub tables: Vec<TableDescription>,
    /// The next page starts after this name.
    pub next: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TableDescription {
    pub table_name: String,
    pub table_status: String,
    pub attribute_definitions: Vec<AttributeDescription>,
    pub key_schema: Vec<AttributeDescription>,
    pub item_count: u64,
    pub table_size_bytes: u64,
    pub global_secondary_indexes: Vec<IndexDescription>,
    pub local_secondary_indexes: Vec<IndexDescription>,
    pub ttl_attribute: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IndexDescription {
    pub index_name: String,
    /// A local index has no status.
    pub index_status: Option<String>,
    pub key_schema: Vec<AttributeDescription>,
    pub item_count: u64,
    pub index_size_bytes: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AttributeDescription {
    pub attribute_name: String,
    /// Empty in a key schema.
    pub attribute_type: String,
}

impl DynamodbService {
    /// The caller must have checked that the client has the role `read`.
    pub async fn list_tables(
        &self,
        permissions: &Permissions,
        after: Option<&str>,
    ) -> Result<TablePage, EntryError> {
        let list = self
            .read(permissions, "ListTables", json!({"Limit": PAGE_TABLES, "ExclusiveStartTableName": after}))
            .await?;
        let names: Vec<String> = member(&list, "/TableNames").unwrap_or_default();
        let tables = try_join_all(names.iter().map(|name| self.describe(permissions, name))).await?;
        Ok(TablePage {
            tables: tables.into_iter().flatten().collect(),
            next: member(&list, "/LastEvaluatedTableName"),
        })
    }

    async fn describe(
        &self,
        permissions: &Permissions,
        name: &str,
    ) -> Result<Option<TableDescription>, EntryError> {
        let table = self.read(permissions, "DescribeTable", json!({"TableName": name})).await?;
        let ttl = self.read(permissions, "DescribeTimeToLive", json!({"TableName": name})).await?;
        let ttl_attribute = member(&ttl, "/TimeToLiveDescription/AttributeName");
        Ok(member(&table, "/Table").map(|table| TableDescription { ttl_attribute, ..table }))
    }

    async fn read(&self, permissions: &Permissions, operation: &str, body: Json) -> Result<Json, EntryError> {
        let call = OperationCall {
            operation: operation.to_owned(),
            body: body.to_string().into(),
            permissions: permissions.clone(),
            ..OperationCall::default()
        };
        self.call_for_operator(call, TableAccess::Read).await
    }

    /// The response has no members if the table was deleted in the meantime.
    pub(crate) async fn call_for_operator(
        &self,
        call: OperationCall,
        access: TableAccess,
    ) -> Result<Json, EntryError> {
        let response = self.executor.call(call, access).await;
        let body = serde_json::from_slice(&response.body).unwrap_or_default();
        if response.status == 200 || response.is(Exception::ResourceNotFound) {
            return Ok(body);
        }
        let kind = match response.status {
            _ if response.is(Exception::AccessDenied) => ErrorKind::Denied,
            _ if response.is(Exception::ServiceUnavailable) => ErrorKind::Unavailable,
            _ if response.is(Exception::Throttling) => ErrorKind::Busy,
            400 => ErrorKind::Invalid,
            _ => ErrorKind::Damaged,
        };
        let message = member(&body, "/message").or_else(|| member(&body, "/Message"));
        Err(EntryError::Failed(kind, message.unwrap_or(response.exception)))
    }

    pub async fn list_entries(
        &self,
        permissions: &Permissions,
        query: EntryQuery,
    ) -> Result<EntryPage, EntryError> {
        let table =
            self.describe(permissions, &query.container).await?.ok_or(EntryError::NotFound("table"))?;
        let after = (!query.after.is_empty()).then(|| parse_key(query.after.as_bytes())).transpose()?;
        let names =
            table.key_schema.iter().enumerate().map(|(n, key)| (format!("#{n}"), &key.attribute_name));
        let names: BTreeMap<_, _> = names.collect();
        let scan = json!({
            "TableName": query.container,
            "Limit": query.limit,
            "ExclusiveStartKey": after,
            "ProjectionExpression": names.keys().cloned().collect::<Vec<_>>().join(","),
            "ExpressionAttributeNames": names,
        });
        let page = self.read(permissions, "Scan", scan).await?;
        let entry = |key: Json| ListedEntry {
            name: key.to_string().into(),
            kind: "item".into(),
            ..Default::default()
        };
        Ok(EntryPage {
            entries: member::<Vec<Json>>(&page, "/Items").into_iter().flatten().map(entry).collect(),
            next: page.get("LastEvaluatedKey").map_or_default(Json::to_string),
        })
    }

    pub async fn read_entry(
        &self,
        permissions: &Permissions,
        table: &str,
        key: &[u8],
    ) -> Result<EntryContent, EntryError> {
        let get = json!({"TableName": table, "Key": parse_key(key)?, "ConsistentRead": true});
        let item: Option<BTreeMap<String, Json>> =
            member(&self.read(permissions, "GetItem", get).await?, "/Item");
        let attributes = item.ok_or(EntryError::NotFound("item"))?.into_iter();
        Ok(EntryContent::new("item", attributes.map(|(name, value)| (name.into(), value.to_string().into()))))
    }

    /// `None` if the caller may not read the table of this row.
    pub async fn name_of(&self, permissions: &Permissions, row: &Bytes) -> Option<EntryName> {
        let store = &self.port.store;
        let table: Table = parse_record(&store.kv().peek_row(&definition_copy_key(row)).await?).ok()?;
        permissions.check(Action::Read, Resource::named(ResourceKind::Table, table.name.as_bytes())).ok()?;
        let name = store.kv().peek_row(row).await.and_then(|value| decode_item(&value)).map(|mut item| {
            item.retain(|name, _| table.key.contains(name));
            item_to_json(&item).to_string().into()
        });
        Some(EntryName { container: table.name, name })
    }
}

fn parse_key(text: &[u8]) -> Result<Json, EntryError> {
    let message = r#"the key of an item must be JSON, such as {"id":{"S":"17"}}"#;
    serde_json::from_slice(text).map_err(|_| EntryError::Failed(ErrorKind::Invalid, message.to_owned()))
}

fn member<T: DeserializeOwned>(body: &Json, pointer: &str) -> Option<T> {
    T::deserialize(body.pointer(pointer)?).ok()
}
