//! Copies keys from the source to the cluster, with `DUMP` and `RESTORE`.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::connection::{MAX_STRING_BYTES, RespConnection, RespReply};
use super::reports::{RedisImportReport, RejectedKey};
use crate::error::CliError;
use crate::output::amounts::bytes_text;
use crate::output::notation::{DisplayBytes, Notation};

/// Queued writes are sent when they reach this size.
const PIPELINE_BYTES: usize = 4 << 20;

/// The progress of the import. The command also reports it after an interruption.
#[derive(Default)]
pub struct ImportState {
    pub report: RedisImportReport,
    /// The error of each key whose latest copy failed, by database and key.
    rejected: BTreeMap<(u32, Vec<u8>), String>,
    /// Whether a write was sent. It may have taken effect without an answer.
    pub has_written: bool,
    /// The first copy is complete, and only changes are copied now.
    pub is_following: bool,
    pub is_stopping: bool,
}

impl ImportState {
    pub fn into_report(self) -> RedisImportReport {
        let rejected = self.rejected.into_iter().map(|((database, key), reason)| RejectedKey {
            database,
            key: DisplayBytes::new(key, Notation::Text),
            reason,
        });
        RedisImportReport { rejected: rejected.collect(), ..self.report }
    }
}

pub struct Copier<'a> {
    pub source: RespConnection<'a>,
    pub target: RespConnection<'a>,
    pub state: &'a RefCell<ImportState>,
}

/// A write whose reply was not read yet.
struct QueuedWrite<'k> {
    key: &'k [u8],
    bytes: usize,
}

impl Copier<'_> {
    pub(crate) async fn select(&mut self, database: u32) -> Result<(), CliError> {
        self.source.select(database).await?;
        self.target.select(database).await
    }

    /// Gives these keys the same state as on the source. The database must be selected.
    pub(crate) async fn copy(&mut self, database: u32, keys: &[Vec<u8>]) -> Result<(), CliError> {
        for key in keys {
            self.source.queue(&[b"DUMP", key]);
            self.source.queue(&[b"PTTL", key]);
        }
        let mut queued = Vec::new();
        for key in keys {
            queued.extend(self.queue_write(database, key).await?);
            if self.target.unsent_bytes() >= PIPELINE_BYTES {
                self.finish_writes(database, std::mem::take(&mut queued)).await?;
            }
        }
        self.finish_writes(database, queued).await
    }

    async fn queue_write<'k>(
        &mut self,
        database: u32,
        key: &'k [u8],
    ) -> Result<Option<QueuedWrite<'k>>, CliError> {
        const NO_EXPIRY: i64 = -1;
        const NO_KEY: i64 = -2;
        let bytes = match (self.source.receive().await?, self.source.receive().await?) {
            (RespReply::Null, RespReply::Integer(_)) | (RespReply::String(_), RespReply::Integer(NO_KEY)) => {
                self.target.queue(&[b"DEL", key]);
                0
            }
            (RespReply::String(payload), RespReply::Integer(ttl)) => {
                // For RESTORE, zero means no expiry.
                let ttl = if ttl == NO_EXPIRY { 0 } else { ttl.max(1) };
                self.target.queue(&[b"RESTORE", key, ttl.to_string().as_bytes(), &payload, b"REPLACE"]);
                payload.len()
            }
            (RespReply::TooLarge(bytes), _) => {
                let reason =
                    format!("it has {}; the limit is {}", bytes_text(bytes), bytes_text(MAX_STRING_BYTES));
                self.state.borrow_mut().rejected.insert((database, key.to_vec()), reason);
                return Ok(None);
            }
            (reply @ RespReply::Error(_), _) | (_, reply) => return Err(self.source.unexpected(&reply)),
        };
        Ok(Some(QueuedWrite { key, bytes }))
    }

    async fn finish_writes(&mut self, database: u32, writes: Vec<QueuedWrite<'_>>) -> Result<(), CliError> {
        for QueuedWrite { key, bytes } in writes {
            self.state.borrow_mut().has_written = true;
            let reply = self.target.receive().await?;
            let (mut state, place) = (self.state.borrow_mut(), (database, key.to_vec()));
            state.rejected.remove(&place);
            match reply {
                RespReply::String(_) => {
                    state.report.copied.0 += 1;
                    state.report.bytes.0 += bytes as u64;
                }
                RespReply::Integer(deleted) => state.report.deleted.0 += u64::from(deleted > 0),
                // `ERR` concerns only this key. Any other error code would affect all keys, so it ends the import.
                RespReply::Error(text) if text.starts_with("ERR ") => {
                    drop(state.rejected.insert(place, text))
                }
                other => return Err(self.target.unexpected(&other)),
            }
        }
        Ok(())
    }
}
