//! A stream is a dataset with one row for each change of its table. The rows are numbered from 1, without gaps.
//!
//! A change and its row are written in the same transaction. Another row has the number of the last change, because
//! the rows of changes expire. All these rows are in the first bucket of the dataset.

use bytes::Bytes;
use elastickv_store::Row;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::layout::{CHANGE_TAG, LAST_CHANGE_TAG};
use super::{Database, DatasetId, RecordKind, ScanOptions};
use crate::error::{Error, Result};
use crate::table::{KeySchema, Table};
use crate::value::{Item, encode_item, item_size};

pub(super) const RETENTION_MS: u64 = 24 * 60 * 60 * 1000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stream {
    pub dataset: DatasetId,
    pub created_ms: u64,
    pub view_type: StreamViewType,
    /// Set when the stream is disabled: the number of its last change.
    pub last_change: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum StreamViewType {
    NewImage,
    OldImage,
    NewAndOldImages,
    KeysOnly,
}

/// The record of a stream. It outlives the table by the retention time.
#[derive(Debug, Serialize, Deserialize)]
pub struct StreamDescription {
    pub table_name: String,
    pub key: KeySchema,
    pub stream: Stream,
}

/// The row of a change. It contains items in their stored form, because their JSON text can exceed the size of a row.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct StreamChange {
    /// `INSERT`, `MODIFY` or `REMOVE`.
    #[prost(string, tag = "1")]
    pub event: String,
    #[prost(bool, tag = "2")]
    pub is_expiry: bool,
    #[prost(uint64, tag = "3")]
    pub created_ms: u64,
    /// The sum of the item sizes of the keys and the images.
    #[prost(uint64, tag = "4")]
    pub size: u64,
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub keys: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub old_image: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub new_image: Option<Bytes>,
}

/// The cause of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Actor {
    Client,
    TimeToLive,
}

impl Stream {
    pub fn is_enabled(&self) -> bool {
        self.last_change.is_none()
    }

    pub(super) fn last_change_key(&self) -> Bytes {
        self.dataset.key(0, &[LAST_CHANGE_TAG])
    }

    fn change_key(&self, number: u64) -> Bytes {
        self.dataset.key(0, &[&[CHANGE_TAG][..], &number.to_be_bytes()].concat())
    }

    pub fn label(&self) -> String {
        let created = jiff::Timestamp::from_millisecond(self.created_ms.cast_signed()).unwrap_or_default();
        created.strftime("%Y-%m-%dT%H:%M:%S%.3f").to_string()
    }

    /// The end of the stream's ARN. It is also the name of its record.
    pub fn resource(&self, table_name: &str) -> String {
        format!("table/{table_name}/stream/{}", self.label())
    }
}

impl Database<'_> {
    /// Gives the table a new stream. The caller must save the table.
    pub fn enable_stream(&self, table: &mut Table, view_type: StreamViewType) -> Result<()> {
        self.disable_stream(table)?;
        let mut stream =
            Stream { dataset: self.new_dataset(), created_ms: self.now_ms(), view_type, last_change: None };
        while self.stream(&stream.resource(&table.name))?.is_some() {
            stream.created_ms += 1;
        }
        table.stream = Some(stream);
        self.save_stream(table, None)
    }

    /// Closes the stream of the table, if it has an enabled one. The caller must save the table.
    pub fn disable_stream(&self, table: &mut Table) -> Result<()> {
        let Some(stream) = table.stream.as_mut().filter(|stream| stream.is_enabled()) else { return Ok(()) };
        stream.last_change = Some(self.last_change(stream)?);
        self.rows.delete(stream.last_change_key())?;
        self.save_stream(table, Some(self.now_ms() + RETENTION_MS))
    }

    fn save_stream(&self, table: &Table, expire_at: Option<u64>) -> Result<()> {
        let Some(stream) = table.stream.clone() else { return Ok(()) };
        let name = stream.resource(&table.name);
        let description =
            StreamDescription { table_name: table.name.clone(), key: table.key.clone(), stream };
        self.save_record(RecordKind::Stream, &name, &description, expire_at)
    }

    pub fn stream(&self, resource: &str) -> Result<Option<StreamDescription>> {
        self.record(RecordKind::Stream, resource)
    }

    pub fn last_change(&self, stream: &Stream) -> Result<u64> {
        if let Some(number) = stream.last_change {
            return Ok(number);
        }
        let Some(row) = self.rows.get(&stream.last_change_key())? else { return Ok(0) };
        row.value[..].try_into().map(u64::from_be_bytes).map_err(|_| Error::damaged("the length of a stream"))
    }

    /// The changes from the number `first` on, each with its number.
    pub fn changes(&self, stream: &Stream, first: u64) -> impl Iterator<Item = Result<(u64, StreamChange)>> {
        let rows = stream.change_key(first)..stream.change_key(u64::MAX);
        self.scan(rows, ScanOptions::forward(100)).map(|row| {
            let (key, value) = row?;
            let number = key.last_chunk().copied().map(u64::from_be_bytes);
            number.zip(StreamChange::decode(value).ok()).ok_or_else(|| Error::damaged("a stream record"))
        })
    }

    pub(super) fn append_to_stream(
        &self,
        actor: Actor,
        table: &Table,
        old: Option<&Item>,
        new: Option<&Item>,
    ) -> Result<()> {
        let Some(stream) = table.stream.as_ref().filter(|stream| stream.is_enabled()) else { return Ok(()) };
        let (event, item) = match (old, new) {
            (None, None) => return Ok(()),
            (None, Some(item)) => ("INSERT", item),
            (Some(_), Some(item)) => ("MODIFY", item),
            (Some(item), None) => ("REMOVE", item),
        };
        let (old, new) = match stream.view_type {
            StreamViewType::NewImage => (None, new),
            StreamViewType::OldImage => (old, None),
            StreamViewType::NewAndOldImages => (old, new),
            StreamViewType::KeysOnly => (None, None),
        };
        let keys = table.key_of(None, item);
        let items = [Some(&keys), old, new];
        let size: usize = items.into_iter().flatten().map(item_size).sum();
        let [keys, old_image, new_image] = items.map(|item| Some(encode_item(item?).into()));
        let change = StreamChange {
            event: event.to_owned(),
            is_expiry: actor == Actor::TimeToLive,
            created_ms: self.now_ms(),
            size: size as u64,
            keys,
            old_image,
            new_image,
        };

        let number = self.last_change(stream)? + 1;
        self.rows.put(
            stream.last_change_key(),
            Row { value: number.to_be_bytes().to_vec().into(), expire_at: None },
        )?;
        let key = stream.change_key(number);
        let expire_at = Some(self.now_ms() + RETENTION_MS);
        Ok(self.rows.put(key, Row { value: change.encode_to_vec().into(), expire_at })?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::assert_format;

    #[test]
    fn a_stream_keeps_its_stored_format() {
        assert_format::<StreamDescription>(
            r#"{"table_name": "orders", "key": {"partition": [{"name": "id", "kind": "S"}], "sort": []},
                "stream": {"dataset": "0001020304050607", "created_ms": 1, "view_type": "KEYS_ONLY", "last_change": 2}}"#,
        );
    }
}
