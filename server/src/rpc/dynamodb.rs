//! `Dynamodb`: the tables of the DynamoDB protocol, for operators.

use elastickv_dynamodb::{AttributeDescription, IndexDescription, TableDescription};
use elastickv_proto::v1;
use elastickv_proto::v1::dynamodb_server::Dynamodb;
use tonic::{Request, Response};

use super::RpcResult;
use super::data::refusal;
use crate::listener::Caller;
use crate::protocols::DataService;

impl Dynamodb for DataService {
    async fn list_tables(
        &self,
        request: Request<v1::ListTablesRequest>,
    ) -> RpcResult<v1::ListTablesResponse> {
        let (caller, request) = Caller::with_message(request);
        let after = Some(request.after).filter(|after| !after.is_empty());
        let page = self.dynamodb.list_tables(caller.actor.permissions(), after.as_deref()).await;
        let page = page.map_err(refusal(&caller))?;
        let tables = page.tables.iter().map(table).collect();
        Ok(Response::new(v1::ListTablesResponse { tables, next: page.next.unwrap_or_default() }))
    }
}

fn table(table: &TableDescription) -> v1::DynamodbTable {
    let key = |key: &AttributeDescription| {
        let definition =
            table.attribute_definitions.iter().find(|it| it.attribute_name == key.attribute_name);
        let r#type = definition.map_or_default(|it| it.attribute_type.clone());
        v1::DynamodbKey { name: key.attribute_name.clone(), r#type }
    };
    let index = |index: &IndexDescription, global| v1::DynamodbIndex {
        name: index.index_name.clone(),
        global,
        status: index.index_status.clone().unwrap_or_else(|| table.table_status.clone()),
        keys: index.key_schema.iter().map(key).collect(),
        items: index.item_count,
        bytes: index.index_size_bytes,
    };
    let global = table.global_secondary_indexes.iter().map(|it| index(it, true));
    v1::DynamodbTable {
        name: table.table_name.clone(),
        status: table.table_status.clone(),
        keys: table.key_schema.iter().map(key).collect(),
        indexes: global.chain(table.local_secondary_indexes.iter().map(|it| index(it, false))).collect(),
        items: table.item_count,
        bytes: table.table_size_bytes,
        ttl_attribute: table.ttl_attribute.clone().unwrap_or_default(),
    }
}
