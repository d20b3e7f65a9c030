//! The progress of an import, stored next to the input file.
//!
//! Before the import sends a batch, it writes the request id of the batch to the progress file. A resumed import sends
//! this batch again with the same id, so that the batch takes effect only once.

use std::io;
use std::path::{Path, PathBuf};

use elastickv_types::RequestId;
use serde::{Deserialize, Serialize};

use super::export_reader::{FileDigest, FilePosition, ImportBatch};
use super::{DecimalString, ExportHeader};
use crate::error::{CliError, Code};
use crate::local_files;
use crate::runner::file_error;

const SCHEMA: &str = "elastickv.import/v1";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    schema: String,
    /// The cluster that has received the earlier batches.
    cluster_id: String,
    /// The first line of the imported file. If this line changes, the file contains a different export.
    begin: ExportHeader,
    /// The start and the end of the last batch that was sent.
    from: DecimalString,
    from_line: DecimalString,
    until: DecimalString,
    until_line: DecimalString,
    /// The SHA-256 of the imported file up to the end of the last batch.
    digest: FileDigest,
    request_id: RequestId,
    /// The number of pairs before the last batch.
    pairs: DecimalString,
    /// How many of these pairs were skipped because they have expired.
    over: DecimalString,
}

/// A batch that may have been sent.
pub struct SentBatch {
    pub from: FilePosition,
    pub until: FilePosition,
    /// The digest of the file up to `until`.
    pub digest: FileDigest,
    pub request_id: RequestId,
    pub pairs: u64,
    pub over: u64,
}

pub struct ImportProgress {
    path: PathBuf,
    cluster_id: String,
    begin: ExportHeader,
}

impl ImportProgress {
    /// Reads the progress file. The returned batch is `None` if there is no unfinished import.
    pub fn resume(
        source: &Path,
        begin: &ExportHeader,
        cluster_id: String,
    ) -> Result<(Self, Option<SentBatch>), CliError> {
        let path = source.with_added_extension("progress");
        let progress = Self { path, begin: begin.clone(), cluster_id };
        let bytes = match local_files::read_input(&progress.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((progress, None)),
            Err(error) => return Err(file_error(progress.path.display())(error)),
        };
        let record: Option<Record> = serde_json::from_slice(&bytes).ok();
        match record.filter(|record| {
            record.schema == SCHEMA && record.begin == *begin && record.cluster_id == progress.cluster_id
        }) {
            Some(record) => Ok((progress, Some(record.sent()))),
            None => Err(progress.foreign()),
        }
    }

    /// The error for an input file that has changed since the earlier import.
    pub fn foreign(&self) -> CliError {
        let text =
            format!("{} belongs to another cluster, or to another version of the file", self.path.display());
        CliError::new(Code::ImportUnfinished, text)
    }

    /// Records a batch before it is sent.
    pub fn note(&self, batch: &ImportBatch, id: RequestId, pairs: u64, over: u64) -> Result<(), CliError> {
        let record = Record {
            schema: SCHEMA.to_owned(),
            begin: self.begin.clone(),
            cluster_id: self.cluster_id.clone(),
            from: DecimalString(batch.from.offset),
            from_line: DecimalString(batch.from.line),
            until: DecimalString(batch.until.offset),
            until_line: DecimalString(batch.until.line),
            digest: batch.digest,
            request_id: id,
            pairs: DecimalString(pairs),
            over: DecimalString(over),
        };
        let bytes = serde_json::to_vec(&record).map_err(io::Error::other);
        let noted = bytes.and_then(|bytes| local_files::replace(&self.path, &bytes));
        noted.map_err(file_error(self.path.display()))
    }

    pub fn finish(self) -> Result<(), CliError> {
        local_files::remove(&self.path).map_err(file_error(self.path.display()))
    }
}

impl Record {
    fn sent(self) -> SentBatch {
        SentBatch {
            from: FilePosition { offset: self.from.0, line: self.from_line.0 },
            until: FilePosition { offset: self.until.0, line: self.until_line.0 },
            digest: self.digest,
            request_id: self.request_id,
            pairs: self.pairs.0,
            over: self.over.0,
        }
    }
}
