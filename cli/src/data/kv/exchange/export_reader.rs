//! Reads an exported file in batches. The import sends each batch as one write.
//!
//! Each batch has a digest (hash) of the file from its beginning to the end of the batch. A resumed import uses this
//! digest to check that the file has not changed.

use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{ExportHeader, ExportLine, ExportedPair, SentBatch, invalid_line};
use crate::data::kv::input_error;
use crate::error::CliError;
use crate::local_files;

/// A batch ends as soon as it reaches one of these limits.
const BATCH_PAIRS: usize = 500;
const BATCH_BYTES: usize = 1 << 20;
/// The longest accepted line. The largest key-value pair fits, even in Base64.
const LONGEST_LINE: u64 = local_files::LONGEST_INPUT;

/// A position between two lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FilePosition {
    pub offset: u64,
    /// The number of lines before this position.
    pub line: u64,
}

pub struct ExportReader {
    name: String,
    reader: Box<dyn BufRead>,
    position: FilePosition,
    /// The digest of all complete lines that were read.
    digest: Sha256,
    last: Option<Vec<u8>>,
}

/// The SHA-256 of a file up to a certain position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileDigest(#[serde(with = "hex")] [u8; 32]);

impl FileDigest {
    fn of(digest: &Sha256) -> Self {
        Self(digest.clone().finalize().into())
    }
}

/// Consecutive pairs, and whether the file ends after them.
pub struct ImportBatch {
    pub pairs: Vec<ExportedPair>,
    pub from: FilePosition,
    pub until: FilePosition,
    /// The digest of the file up to `until`.
    pub digest: FileDigest,
    pub ending: BatchEnd,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchEnd {
    /// There may be more pairs.
    Open,
    /// The reader has reached the last line, which contains the number of pairs.
    Told(u64),
    /// The file has no end line, or the end line is incomplete.
    CutShort,
}

impl ExportReader {
    pub fn file(path: &Path) -> Result<Self, CliError> {
        let file = local_files::open(path).map_err(input_error(path.display()))?;
        Ok(Self::of(path.display().to_string(), Box::new(BufReader::new(file))))
    }

    /// Reopens the file at the start of the batch `sent`. Returns `None` if this batch or an earlier part of the file
    /// has changed.
    pub fn again(path: &Path, sent: &SentBatch) -> Result<Option<Self>, CliError> {
        let open = || -> io::Result<_> {
            let mut file = BufReader::new(local_files::open(path)?);
            let mut digest = Sha256::new();
            let before = digested(&mut file, &mut digest, sent.from.offset)?;
            let at_batch = digest.clone();
            let batch = digested(&mut file, &mut digest, sent.until.offset.saturating_sub(sent.from.offset))?;
            let same = before && batch && FileDigest::of(&digest) == sent.digest;
            file.seek(SeekFrom::Start(sent.from.offset))?;
            Ok(same.then_some((file, at_batch)))
        };
        let found = open().map_err(input_error(path.display()))?;
        Ok(found.map(|(file, digest)| Self {
            position: sent.from,
            digest,
            ..Self::of(path.display().to_string(), Box::new(file))
        }))
    }

    pub fn standard() -> Self {
        Self::of("standard input".to_owned(), Box::new(BufReader::new(io::stdin())))
    }

    fn of(name: String, reader: Box<dyn BufRead>) -> Self {
        Self { name, reader, position: FilePosition::default(), digest: Sha256::new(), last: None }
    }

    pub fn position(&self) -> FilePosition {
        self.position
    }

    pub fn begin(&mut self) -> Result<ExportHeader, CliError> {
        let raw = self.raw_line()?.filter(|raw| raw.ends_with(b"\n")).unwrap_or_default();
        self.digest.update(&raw);
        match ExportLine::read(&raw) {
            Some(ExportLine::Begin(begin)) => Ok(begin),
            _ => Err(invalid_line(1, "it does not describe an export")),
        }
    }

    /// The next line, including its newline if there is one.
    pub fn raw_line(&mut self) -> Result<Option<Vec<u8>>, CliError> {
        let mut line = Vec::new();
        let mut bounded = (&mut self.reader).take(LONGEST_LINE);
        let read = bounded.read_until(b'\n', &mut line).map_err(input_error(&self.name))?;
        if read == 0 {
            return Ok(None);
        }
        self.position.offset += read as u64;
        self.position.line += 1;
        if read as u64 == LONGEST_LINE && !line.ends_with(b"\n") {
            return Err(invalid_line(self.position.line, "it is too long for a pair"));
        }
        Ok(Some(line))
    }

    /// Reads the pairs up to `until`. Without `until`, this method reads one batch of the usual size.
    pub fn batch(&mut self, until: Option<FilePosition>) -> Result<ImportBatch, CliError> {
        let from = self.position;
        let mut read_until = from;
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        let mut ending = BatchEnd::Open;
        while ending == BatchEnd::Open && self.wants_more(until, pairs.len(), bytes) {
            // An incomplete line is not part of this batch. A resumed export may complete the line later.
            let Some(raw) = self.raw_line()?.filter(|raw| raw.ends_with(b"\n")) else {
                ending = BatchEnd::CutShort;
                break;
            };
            read_until = self.position;
            self.digest.update(&raw);
            match ExportLine::read(&raw) {
                Some(ExportLine::Pair(pair)) if self.last.as_ref() < Some(&pair.key.0) => {
                    bytes += pair.key.0.len() + pair.value.0.len();
                    self.last = Some(pair.key.0.clone());
                    pairs.push(pair);
                }
                Some(ExportLine::End(end)) => ending = BatchEnd::Told(end.pairs.0),
                Some(ExportLine::Pair(_)) => {
                    return Err(invalid_line(self.position.line, "its key is not in order"));
                }
                Some(ExportLine::Begin(_)) => {
                    return Err(invalid_line(self.position.line, "only the first line may be a header"));
                }
                None => return Err(invalid_line(self.position.line, "it is not a valid line of an export")),
            }
        }
        Ok(ImportBatch { pairs, from, until: read_until, digest: FileDigest::of(&self.digest), ending })
    }

    fn wants_more(&self, until: Option<FilePosition>, pairs: usize, bytes: usize) -> bool {
        match until {
            Some(until) => self.position.offset < until.offset,
            None => pairs < BATCH_PAIRS && bytes < BATCH_BYTES,
        }
    }
}

/// Reads a number of bytes and adds them to the digest. Returns false if the source has fewer bytes.
fn digested(source: &mut impl Read, digest: &mut Sha256, bytes: u64) -> io::Result<bool> {
    let mut source = source.take(bytes);
    let mut piece = vec![0; 1 << 16];
    loop {
        match source.read(&mut piece)? {
            0 => return Ok(source.limit() == 0),
            read => digest.update(piece.get(..read).unwrap_or_default()),
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test writes its own files")]
mod tests {
    use elastickv_types::RequestId;

    use super::*;

    const BEGIN: &str = r#"{"schema":"elastickv.export/v1","kind":"begin","cluster_id":"c","read_ts":"1","start":"","end":""}"#;

    /// Writes an export with `pairs` pairs, and removes its last `cut` bytes.
    fn export(pairs: usize, cut: usize) -> tempfile::TempPath {
        let pairs = (0..pairs).map(|number| format!("{{\"key\":\"{number:04}\",\"value\":\"v\"}}\n"));
        let mut text = format!("{BEGIN}\n") + &pairs.collect::<String>();
        text.truncate(text.len() - cut);
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        std::fs::write(&path, text).unwrap();
        path
    }

    #[test]
    fn reads_the_same_batch_again_after_the_file_has_grown() {
        for cut in 0..40 {
            let path = export(3, cut);
            let mut source = ExportReader::file(&path).unwrap();
            source.begin().unwrap();
            let batch = source.batch(None).unwrap();
            assert_eq!(batch.ending, BatchEnd::CutShort);
            let whole = export(4, 0);
            let mut again = ExportReader::again(&whole, &sent(&batch)).unwrap().expect("it has only grown");
            let again = again.batch(Some(batch.until)).unwrap();
            assert!(again.pairs == batch.pairs && again.until == batch.until, "{cut}");
            assert_eq!((again.digest, again.ending), (batch.digest, BatchEnd::Open));
        }
    }

    fn sent(batch: &ImportBatch) -> SentBatch {
        let ImportBatch { from, until, digest, .. } = *batch;
        SentBatch { from, until, digest, request_id: RequestId::from_bytes([0; 16]), pairs: 0, over: 0 }
    }

    #[test]
    fn reads_bounded_batches_and_detects_changes_in_the_imported_part_of_a_file() {
        let path = export(2 * BATCH_PAIRS + 1, 0);
        let whole = std::fs::read(&path).unwrap();
        let mut source = ExportReader::file(&path).unwrap();
        source.begin().unwrap();
        let batches = [(); 3].map(|()| source.batch(None).unwrap());
        assert_eq!(batches.each_ref().map(|batch| batch.pairs.len()), [BATCH_PAIRS, BATCH_PAIRS, 1]);
        let [_, second, _] = batches;
        let is_same = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            ExportReader::again(&path, &sent(&second)).unwrap().is_some()
        };
        assert!(is_same(&whole));
        let until = second.until.offset as usize;
        for place in [0, BEGIN.len() + 3, second.from.offset as usize - 4, until - 4, until, whole.len() - 2]
        {
            let mut other = whole.clone();
            other[place] ^= 1;
            assert_eq!(is_same(&other), place >= until, "{place} of {until}");
        }
        assert!(is_same(&whole[..until]) && !is_same(&whole[..until - 1]));
    }
}
