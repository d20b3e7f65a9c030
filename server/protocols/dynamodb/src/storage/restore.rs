//! What a restore from a backup of the cluster does to tables.
//!
//! A stream never returns to an earlier state, because its consumers would skip the sequence numbers that they have
//! already seen. The restore closes the current stream, and begins a new one with another ARN.

use std::collections::BTreeMap;

use bytes::Bytes;
use elastickv_store::Row;
use elastickv_store::restore::{
    NamedSettings, Rename, RestoreContext, RestoreSelection, RowSource, SelectError, SelectResult,
};
use elastickv_types::key_spaces::{DYNAMODB_DATASETS, tag_of};
use elastickv_types::{Span, SpanSet};
use serde_json::json;

use super::definitions::copies;
use super::layout::{CHANGE_TAG, DEFINITION_TAG, ITEM_TAG, USAGE_TAG};
use super::streams::RETENTION_MS;
use super::{DatasetId, RecordKind, Stream, StreamDescription, encode_record, parse_record};
use crate::table::{Table, TableSettings, uuid};

const TABLE: &str = "table";

fn undecodable<E>(_: E) -> SelectError {
    SelectError::Undecodable(TABLE)
}

fn record_key(context: &RestoreContext<'_>, kind: RecordKind, name: &str) -> Bytes {
    kind.key_with(&|name| context.hasher.hash(name), name)
}

fn prefix(dataset: &[u8]) -> Bytes {
    [DYNAMODB_DATASETS, dataset].concat().into()
}

pub(crate) fn rows(dataset: DatasetId) -> Span {
    Span::with_prefix(&prefix(&dataset.0))
}

fn new_dataset(context: &RestoreContext<'_>, label: &[u8]) -> DatasetId {
    DatasetId(*context.new_id(label).first_chunk().expect("a hash is longer than an id"))
}

fn datasets(table: &Table) -> impl Iterator<Item = DatasetId> {
    table.indexes.iter().filter(|index| index.is_global).map(|index| index.dataset).chain([table.dataset])
}

/// The rows of a table without its stream. They include the records of its background work.
fn spans(context: &RestoreContext<'_>, table: &Table) -> SpanSet {
    let record = |kind, name: &str| Span::of_key(&record_key(context, kind, name));
    let of_dataset = |dataset: DatasetId| {
        let id = dataset.to_string();
        [rows(dataset), record(RecordKind::DroppedDataset, &id), record(RecordKind::Copy, &id)]
    };
    datasets(table).flat_map(of_dataset).chain([record(RecordKind::Table, &table.name)]).collect()
}

/// The entries of global indexes, and the items of backups, look like the items of tables.
fn other_datasets<'a>(tables: impl IntoIterator<Item = &'a Table>) -> SpanSet {
    let items = tables.into_iter().map(|table| rows(table.dataset)).collect();
    SpanSet::from(Span::with_prefix(DYNAMODB_DATASETS)).without(&items)
}

async fn find(
    context: &RestoreContext<'_>,
    source: &dyn RowSource,
    name: &str,
) -> SelectResult<Option<Table>> {
    let found = source.value(&record_key(context, RecordKind::Table, name)).await?;
    found.map(|value| parse_record(&value).map_err(undecodable)).transpose()
}

/// A damaged definition must not prevent the restore of all data, so this skips it.
async fn tables(source: &dyn RowSource) -> SelectResult<BTreeMap<String, Table>> {
    let rows = source.read(Span::with_prefix(&RecordKind::Table.prefix())).await?;
    let tables = rows.values().filter_map(|row| parse_record::<Table>(&row.value).ok());
    Ok(tables.map(|table| (table.name.clone(), table)).collect())
}

/// The name and the keys of each table.
pub async fn names(source: &dyn RowSource) -> SelectResult<Vec<(String, SpanSet)>> {
    Ok(tables(source)
        .await?
        .into_iter()
        .map(|(name, table)| (name, datasets(&table).map(rows).collect()))
        .collect())
}

/// Like [`names`], with the keys of the streams and of the backups of each table. They outlive their table.
pub async fn names_with_copies(source: &dyn RowSource) -> SelectResult<Vec<(String, SpanSet)>> {
    let mut all = BTreeMap::from_iter(names(source).await?);
    let streams = source.read(Span::with_prefix(&RecordKind::Stream.prefix())).await?;
    for found in streams.values().filter_map(|row| parse_record::<StreamDescription>(&row.value).ok()) {
        all.entry(found.table_name).or_default().insert(&rows(found.stream.dataset));
    }
    let backups = source.read(Span::with_prefix(&RecordKind::Backup.prefix())).await?;
    for backup in backups.values().filter_map(|row| parse_record::<super::Backup>(&row.value).ok()) {
        all.entry(backup.source.name).or_default().insert(&rows(backup.dataset));
    }
    Ok(all.into_iter().collect())
}

pub async fn select(
    context: &RestoreContext<'_>,
    name: &str,
    new_name: Option<&str>,
) -> SelectResult<RestoreSelection> {
    let table = find(context, context.backup, name).await?.ok_or(SelectError::Missing(TABLE))?;
    let current = find(context, context.cluster, new_name.unwrap_or(name)).await?;
    match new_name {
        Some(_) if current.is_some() => Err(SelectError::Exists(TABLE)),
        Some(new_name) => select_copy(context, &table, new_name),
        None => {
            let mut selection = RestoreSelection::in_place(spans(context, &table));
            if let Some(current) = &current {
                selection.replaced = selection.replaced.union(&spans(context, current));
            }
            selection.uncounted = other_datasets(current.iter().chain([&table]));
            replace(context, &mut selection, name, current, Some(table)).await?;
            Ok(selection)
        }
    }
}

/// Adjusts a restore of all data.
pub async fn adjust_all(context: &RestoreContext<'_>, selection: &mut RestoreSelection) -> SelectResult<()> {
    let records = Span::with_prefix(&RecordKind::Stream.prefix());
    let mut omitted = vec![records.clone()];
    for row in context.backup.read(records.clone()).await?.into_values() {
        omitted.extend(parse_record(&row.value).map(|old: StreamDescription| rows(old.stream.dataset)));
    }
    selection.copied = selection.copied.without(&SpanSet::from_iter(omitted));
    let mut changes = Vec::new();
    for row in context.cluster.read(records).await?.into_values() {
        let Ok(StreamDescription { table_name, stream, .. }) = parse_record(&row.value) else { continue };
        changes.push(Span::with_prefix(&stream.dataset.key(0, &[CHANGE_TAG])));
        selection
            .rows
            .insert(record_key(context, RecordKind::Stream, &stream.resource(&table_name)), Some(row));
    }
    selection.leave_alone(&SpanSet::from_iter(changes));

    let restored = tables(context.backup).await?;
    let mut current = tables(context.cluster).await?;
    selection.uncounted = other_datasets(restored.values().chain(current.values()));
    for (name, table) in restored {
        replace(context, selection, &name, current.remove(&name), Some(table)).await?;
    }
    for (name, table) in current {
        replace(context, selection, &name, Some(table), None).await?;
    }
    Ok(())
}

/// As on AWS, the copy has no stream, TTL, tags, policy or deletion protection.
fn select_copy(context: &RestoreContext<'_>, source: &Table, name: &str) -> SelectResult<RestoreSelection> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if !(3..=255).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(SelectError::InvalidName("use 3 to 255 letters, digits, dots, hyphens and underscores"));
    }
    if source.is_restoring() {
        return Err(SelectError::Missing(TABLE));
    }
    let TableSettings { attributes, capacity, table_class, kms_key, .. } = source.settings.clone();
    let id = uuid(context.new_id(name.as_bytes()));
    let settings = TableSettings {
        id,
        created_ms: context.now_ms,
        attributes,
        capacity,
        table_class,
        kms_key,
        ..TableSettings::default()
    };
    let mut table = Table { name: name.to_owned(), stream: None, settings, ..source.clone() };
    let global_indexes = table.indexes.iter_mut().filter(|index| index.is_global);
    let mut renames = Vec::new();
    for dataset in global_indexes.map(|index| &mut index.dataset).chain([&mut table.dataset]) {
        let from = prefix(&dataset.0);
        *dataset = new_dataset(context, &[&from, name.as_bytes()].concat());
        renames.push(Rename { from, to: prefix(&dataset.0) });
    }
    let mut selection = RestoreSelection::renaming(renames);
    selection.replaced = spans(context, &table);
    selection.uncounted = other_datasets([&table]);
    selection
        .effects
        .push(format!("table {name} is created without a stream, TTL, tags, policy or deletion protection"));
    put_table(context, &mut selection, &table)?;
    Ok(selection)
}

async fn replace(
    context: &RestoreContext<'_>,
    selection: &mut RestoreSelection,
    name: &str,
    mut current: Option<Table>,
    restored: Option<Table>,
) -> SelectResult<()> {
    selection.report(
        &format!("table {name}"),
        current.as_ref().map(settings),
        restored.as_ref().map(settings),
    );
    if let Some(current) = &mut current {
        close_stream(context, selection, current).await?;
    }
    let Some(mut table) = restored else { return Ok(()) };
    let closed = current.and_then(|current| current.stream);
    match table.stream.take() {
        None if closed.is_none() => return Ok(()),
        Some(old) if old.is_enabled() => {
            let created_ms = closed.map_or(0, |closed| closed.created_ms + 1).max(context.now_ms);
            let dataset = new_dataset(context, format!("{name} {created_ms}").as_bytes());
            table.stream = Some(Stream { dataset, created_ms, ..old });
            put_stream(context, selection, &table, None)?;
            selection.effects.push(format!(
                "table {name}: a new stream begins, without the changes of the restore; its consumers need the new ARN"
            ));
        }
        _ => table.stream = closed,
    }
    put_table(context, selection, &table)
}

async fn close_stream(
    context: &RestoreContext<'_>,
    selection: &mut RestoreSelection,
    table: &mut Table,
) -> SelectResult<()> {
    let Some(stream) = table.stream.as_mut().filter(|stream| stream.is_enabled()) else { return Ok(()) };
    stream.last_change = Some(match context.cluster.value(&stream.last_change_key()).await? {
        Some(value) => u64::from_be_bytes(value[..].try_into().map_err(undecodable)?),
        None => 0,
    });
    selection.rows.insert(stream.last_change_key(), None);
    selection.rows.insert(stream.dataset.key(0, &[DEFINITION_TAG]), None);
    selection
        .effects
        .push(format!("table {}: the current stream is closed, and stays readable for a day", table.name));
    put_stream(context, selection, table, Some(context.now_ms + RETENTION_MS))
}

fn put_stream(
    context: &RestoreContext<'_>,
    selection: &mut RestoreSelection,
    table: &Table,
    expire_at: Option<u64>,
) -> SelectResult<()> {
    let Some(stream) = table.stream.clone() else { return Ok(()) };
    let name = stream.resource(&table.name);
    let description = StreamDescription { table_name: table.name.clone(), key: table.key.clone(), stream };
    let value = encode_record(&name, &description).map_err(undecodable)?;
    selection.rows.insert(record_key(context, RecordKind::Stream, &name), Some(Row { value, expire_at }));
    Ok(())
}

fn put_table(
    context: &RestoreContext<'_>,
    selection: &mut RestoreSelection,
    table: &Table,
) -> SelectResult<()> {
    for (key, value) in copies(table.essentials()).map_err(undecodable)? {
        selection.put(key, value);
    }
    let value = encode_record(&table.name, table).map_err(undecodable)?;
    selection.put(record_key(context, RecordKind::Table, &table.name), value);
    Ok(())
}

fn settings(table: &Table) -> NamedSettings {
    let settings = &table.settings;
    let stream = table.stream.as_ref().filter(|stream| stream.is_enabled());
    let all = [
        ("KeySchema", table.key.to_json()),
        ("Indexes", table.indexes.iter().map(|index| index.name.as_str()).collect()),
        ("StreamViewType", json!(stream.map(|stream| stream.view_type))),
        ("TimeToLive", json!(settings.ttl_attribute)),
        ("DeletionProtection", json!(settings.deletion_protection)),
        ("PointInTimeRecoveryDays", json!(settings.recovery.map(|recovery| recovery.days))),
        ("ProvisionedThroughput", json!(settings.capacity.provisioned)),
        ("OnDemandThroughput", json!(settings.capacity.max_on_demand)),
        ("TableClass", json!(settings.table_class)),
        ("KMSMasterKeyId", json!(settings.kms_key)),
        ("ResourcePolicy", json!(settings.policy.as_ref().map(|policy| &policy.document))),
        ("Tags", json!(settings.tags)),
    ];
    all.into_iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(name, value)| (name.to_owned(), value.to_string()))
        .collect()
}

/// Whether a row of a table's dataset is an item.
pub fn is_entry(key: &[u8]) -> bool {
    tag_of(key) == Some(ITEM_TAG)
}

/// The value of a row in the copy of a table. `None` if it stays the same.
pub fn renamed_value(renames: &[Rename], key: &[u8], value: &Bytes) -> Option<Bytes> {
    let mut counters = (tag_of(key) == Some(USAGE_TAG)).then(|| value.to_vec())?;
    // Each dataset id is followed by two numbers of the same size.
    for dataset in counters.as_chunks_mut::<8>().0.iter_mut().step_by(3) {
        if let Some(renamed) = Rename::key(renames, &prefix(dataset)) {
            *dataset = *renamed.last_chunk()?;
        }
    }
    Some(counters.into())
}
