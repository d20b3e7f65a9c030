//! Writes an export to a file or to standard output. An export to a file can be resumed.

use std::fs::{File, TryLockError};
use std::io::{self, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};

use super::{BatchEnd, ExportHeader, ExportLine, ExportReader, invalid_line};
use crate::error::{CliError, Code};
use crate::local_files;
use crate::runner::file_error;
use crate::ui::Ui;

pub enum ExportOutput<'a> {
    File { path: PathBuf, file: BufWriter<File> },
    Standard(&'a Ui),
}

/// An export that may be incomplete.
pub struct PartialExport {
    pub begin: ExportHeader,
    pub last: Option<Vec<u8>>,
    pub pairs: u64,
    pub is_complete: bool,
    /// The end of the last complete line.
    len: u64,
}

impl PartialExport {
    /// Reads an export to its end. An incomplete last line is ignored.
    pub fn read(path: &Path) -> Result<Self, CliError> {
        let mut source = ExportReader::file(path)?;
        let begin = source.begin()?;
        let mut partial = Self { begin, last: None, pairs: 0, is_complete: false, len: 0 };
        while !partial.is_complete {
            let batch = source.batch(None)?;
            partial.pairs += batch.pairs.len() as u64;
            partial.last = batch.pairs.into_iter().next_back().map(|pair| pair.key.0).or(partial.last);
            partial.len = batch.until.offset;
            match batch.ending {
                BatchEnd::Open => {}
                BatchEnd::CutShort => return Ok(partial),
                BatchEnd::Told(pairs) if pairs == partial.pairs => partial.is_complete = true,
                BatchEnd::Told(_) => return Err(invalid_line(batch.until.line, "it is in the wrong place")),
            }
        }
        match source.raw_line()? {
            Some(_) => {
                Err(invalid_line(source.position().line, "it comes after the last line of the export"))
            }
            None => Ok(partial),
        }
    }
}

impl<'a> ExportOutput<'a> {
    /// Creates a file that must not exist yet.
    pub fn create(path: &Path) -> Result<Self, CliError> {
        match local_files::create_new(path).and_then(locked) {
            Ok(file) => Ok(Self::File { path: path.to_owned(), file: BufWriter::new(file) }),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(already_exists_error(path)),
            Err(error) => Err(file_error(path.display())(error)),
        }
    }

    /// Opens an incomplete file to continue after its last complete line.
    pub fn append(path: &Path, partial: &PartialExport) -> Result<Self, CliError> {
        let open = || -> io::Result<File> {
            let mut file = locked(local_files::open_to_append(path)?)?;
            file.set_len(partial.len)?;
            file.seek(io::SeekFrom::End(0))?;
            Ok(file)
        };
        let file = open().map_err(file_error(path.display()))?;
        Ok(Self::File { path: path.to_owned(), file: BufWriter::new(file) })
    }

    /// Returns false if the output is closed.
    pub fn write(&mut self, line: &ExportLine) -> Result<bool, CliError> {
        let bytes = line.write()?;
        match self {
            ExportOutput::Standard(ui) => ui.bytes(&bytes),
            ExportOutput::File { path, file } => {
                file.write_all(&bytes).map_err(file_error(path.display()))?;
                Ok(true)
            }
        }
    }

    /// Passes the data to the operating system, so that it survives if the command is killed.
    pub fn flush(&mut self) -> Result<(), CliError> {
        match self {
            ExportOutput::Standard(_) => Ok(()),
            ExportOutput::File { path, file } => file.flush().map_err(file_error(path.display())),
        }
    }

    pub fn finish(&mut self) -> Result<(), CliError> {
        self.flush()?;
        match self {
            ExportOutput::Standard(_) => Ok(()),
            ExportOutput::File { path, file } => {
                file.get_ref().sync_all().map_err(file_error(path.display()))
            }
        }
    }
}

/// A second export must not take a running one for an interrupted one. Some file systems have no locks.
fn locked(file: File) -> io::Result<File> {
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another export is writing to this file")),
        _ => Ok(file),
    }
}

pub fn already_exists_error(path: &Path) -> CliError {
    CliError::new(Code::ExportThere, format!("{} already exists", path.display()))
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test writes its own files")]
mod tests {
    use super::*;
    use crate::data::kv::exchange::{
        DecimalString, ExportFooter, ExportedPair, FooterKind, HeaderKind, SCHEMA, TextOrBase64,
    };

    fn begin() -> ExportLine {
        ExportLine::Begin(ExportHeader {
            schema: SCHEMA.to_owned(),
            kind: HeaderKind::Begin,
            cluster_id: "c".to_owned(),
            read_ts: DecimalString(7),
            start: TextOrBase64::default(),
            end: TextOrBase64::default(),
        })
    }

    fn pair(key: &str) -> ExportLine {
        let (key, value) = (TextOrBase64(key.into()), TextOrBase64(b"\xff\n".to_vec()));
        ExportLine::Pair(ExportedPair { key, value, expire_at: None })
    }

    fn end(pairs: u64) -> ExportLine {
        ExportLine::End(ExportFooter { kind: FooterKind::End, pairs: DecimalString(pairs) })
    }

    fn text(lines: &[ExportLine]) -> Vec<u8> {
        lines.iter().flat_map(|line| line.write().unwrap()).collect()
    }

    fn read(bytes: &[u8]) -> Result<PartialExport, CliError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        PartialExport::read(file.path())
    }

    #[test]
    fn resumes_a_truncated_file_after_its_last_complete_line() {
        let lines = [begin(), pair("a"), pair("b"), pair("c"), end(3)];
        let whole = text(&lines);
        let first = text(&lines[..1]).len();
        let scratch = tempfile::tempdir().unwrap();
        for cut in 0..whole.len() {
            let path = scratch.path().join(format!("{cut}"));
            std::fs::write(&path, &whole[..cut]).unwrap();
            let partial = PartialExport::read(&path);
            if cut < first {
                assert_eq!(partial.err().unwrap().code(), Code::BadExport, "{cut}");
                continue;
            }
            let partial = partial.unwrap();
            assert!(!partial.is_complete, "{cut}");
            let done = partial.pairs as usize;
            assert_eq!(partial.last.is_none(), done == 0);
            let mut output = ExportOutput::append(&path, &partial).unwrap();
            for line in &lines[1 + done..] {
                assert!(output.write(line).unwrap());
            }
            output.finish().unwrap();
            assert!(std::fs::read(&path).unwrap() == whole, "{cut}");
        }
        assert!(read(&whole).unwrap().is_complete);
    }

    #[test]
    fn reports_the_line_of_an_error() {
        let told = |lines: &[ExportLine]| read(&text(lines)).err().unwrap().message().to_owned();
        assert!(told(&[pair("a")]).starts_with("line 1: "));
        assert!(told(&[begin(), pair("b"), pair("a"), pair("c")]).starts_with("line 3: "));
        assert!(told(&[begin(), pair("b"), end(2), pair("c")]).starts_with("line 3: "));
        assert!(told(&[begin(), end(0), pair("c")]).starts_with("line 3: "));
        let damaged = [text(&[begin()]), b"{}\n".to_vec(), text(&[pair("a")])].concat();
        assert!(read(&damaged).err().unwrap().message().starts_with("line 2: "));
    }
}
