//! What `encryption erase` does to a table (ADR 116).

use elastickv_access::UNRESTRICTED;
use elastickv_store::restore::{RowSource, SelectResult};
use elastickv_store::{EntryError, RequestNumber};
use elastickv_sys::random::SystemRandom;
use elastickv_types::{Span, SpanSet};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::executor::OperationCall;
use crate::operations::TableAccess;
use crate::service::DynamodbService;
use crate::storage::restore::rows;
use crate::storage::{Backup, DroppedDataset, RecordKind, StreamDescription, parse_record};
use crate::table::Table;

/// Returns each record with its key.
async fn records<T: DeserializeOwned>(
    source: &dyn RowSource,
    kind: RecordKind,
) -> SelectResult<Vec<(Span, T)>> {
    let all = source.read(Span::with_prefix(&kind.prefix())).await?;
    Ok(all
        .iter()
        .filter_map(|(key, row)| Some((Span::of_key(key), parse_record(&row.value).ok()?)))
        .collect())
}

pub async fn is_protected(source: &dyn RowSource, name: &str) -> SelectResult<bool> {
    let tables = records::<Table>(source, RecordKind::Table).await?;
    Ok(tables.iter().any(|(_, table)| table.name == name && table.settings.deletion_protection))
}

/// The backups of a table, and the tables that were restored from it.
pub async fn copies(source: &dyn RowSource, name: &str) -> SelectResult<Vec<String>> {
    let mut copies = Vec::new();
    for (_, backup) in records::<Backup>(source, RecordKind::Backup).await? {
        if backup.source.name == name {
            copies.push(format!("the DynamoDB backup {} ({})", backup.name, backup.resource()));
        }
    }
    for (_, table) in records::<Table>(source, RecordKind::Table).await? {
        if table.name != name && table.settings.restore.is_some_and(|restore| restore.source_table == name) {
            copies.push(format!("table:{}, which was restored from it", table.name));
        }
    }
    Ok(copies)
}

/// The keys of the closed streams of a table. The record of each stream follows its changes.
pub async fn closed_streams(source: &dyn RowSource, name: &str) -> SelectResult<Vec<Span>> {
    let mut all = records::<StreamDescription>(source, RecordKind::Stream).await?;
    all.retain(|(_, found)| found.table_name == name && !found.stream.is_enabled());
    Ok(all.into_iter().flat_map(|(record, found)| [rows(found.stream.dataset), record]).collect())
}

/// The keys that wait for the cleanup. The records do not say which tables they belonged to.
pub async fn dropped_keys(source: &dyn RowSource) -> SelectResult<SpanSet> {
    let all = records::<DroppedDataset>(source, RecordKind::DroppedDataset).await?;
    Ok(all.into_iter().map(|(_, dropped)| rows(dropped.dataset)).collect())
}

impl DynamodbService {
    /// Succeeds if the table does not exist.
    pub async fn erase_table(&self, name: &str) -> Result<(), EntryError> {
        let call = OperationCall {
            operation: "DeleteTable".to_owned(),
            body: json!({"TableName": name}).to_string().into(),
            number: RequestNumber { session: SystemRandom::shared().bytes16(), sequence: 1, payer: None },
            permissions: UNRESTRICTED.clone(),
            ..OperationCall::default()
        };
        self.call_for_operator(call, TableAccess::Schema).await.map(drop)
    }
}
