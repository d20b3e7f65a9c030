//! The list of tables for operators. It uses the same operations as any client.

use elastickv_store::Permissions;
use futures_util::future::try_join_all;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::Json;
use crate::error::Exception;
use crate::executor::Call;
use crate::operations::Access;
use crate::service::DynamodbService;

const PAGE_TABLES: usize = 25;

#[derive(Debug)]
pub struct TablePage {
    pub tables: Vec<TableDescription>,
    /// The next page starts after this name.
    pub next: Option<String>,
}

#[derive(Debug)]
pub struct ListingError {
    pub is_temporary: bool,
    pub message: String,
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
    ) -> Result<TablePage, ListingError> {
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
    ) -> Result<Option<TableDescription>, ListingError> {
        let table = self.read(permissions, "DescribeTable", json!({"TableName": name})).await?;
        let ttl = self.read(permissions, "DescribeTimeToLive", json!({"TableName": name})).await?;
        let ttl_attribute = member(&ttl, "/TimeToLiveDescription/AttributeName");
        Ok(member(&table, "/Table").map(|table| TableDescription { ttl_attribute, ..table }))
    }

    /// The response has no members if the table was deleted in the meantime.
    async fn read(
        &self,
        permissions: &Permissions,
        operation: &str,
        body: Json,
    ) -> Result<Json, ListingError> {
        let call = Call {
            operation: operation.to_owned(),
            body: body.to_string().into(),
            permissions: permissions.clone(),
            ..Call::default()
        };
        let response = self.executor.call(call, Access::Read).await;
        let body = serde_json::from_slice(&response.body).unwrap_or_default();
        if response.status == 200 || response.is(Exception::ResourceNotFound) {
            return Ok(body);
        }
        Err(ListingError {
            is_temporary: response.is(Exception::ServiceUnavailable) || response.is(Exception::Throttling),
            message: member(&body, "/message").unwrap_or(response.exception),
        })
    }
}

fn member<T: DeserializeOwned>(body: &Json, pointer: &str) -> Option<T> {
    T::deserialize(body.pointer(pointer)?).ok()
}
