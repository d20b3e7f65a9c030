//! Searches all files below a directory in one pass.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aho_corasick::{AhoCorasick, AhoCorasickKind};
use elastickv_datadir::{LOCK_FILE, LockError, identity_path};
use elastickv_sys::dir_tree::{self, TreeEntry, TreeError};
use elastickv_sys::files::{File, FileLock, Files, OpenMode, SharedFiles, SystemFiles};
use elastickv_sys::private_files::FileType;

use super::canaries::{Canaries, CanaryError};
use super::decrypted::DecryptedFiles;
use super::encoding::{CanaryEncoding, encodings_of};
use crate::rate_limiter::ReadMeter;
use crate::{EncryptedDir, ProgressCounter, RateLimiter};

/// Maximum number of listed findings. Further findings are only counted.
pub const MAX_LISTED_MATCHES: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum LeakError {
    #[error(transparent)]
    Canaries(#[from] CanaryError),
    #[error("too many canaries: {0}")]
    TooMany(#[from] aho_corasick::BuildError),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error("{}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
}

impl From<TreeError> for LeakError {
    fn from(TreeError { path, error }: TreeError) -> Self {
        LeakError::Read { path, error }
    }
}

#[derive(Clone, Debug)]
pub struct CanarySearch {
    automaton: AhoCorasick,
    /// The canary and the encoding of each pattern.
    patterns: Vec<(usize, CanaryEncoding)>,
    sought: usize,
    /// Data directories, each with a file system that decrypts its files.
    unlocked: Vec<(PathBuf, SharedFiles)>,
}

/// A canary that was found in a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CanaryMatch {
    pub file: PathBuf,
    pub offset: u64,
    /// The line number in the file of canaries.
    pub canary: usize,
    pub encoding: CanaryEncoding,
}

#[derive(Clone, Debug, Default)]
pub struct CanarySearchResult {
    pub files: usize,
    pub bytes: u64,
    /// Number of canaries that were searched for.
    pub sought: usize,
    /// Canaries that were found at least once.
    pub canaries: BTreeSet<usize>,
    /// Total number of findings.
    pub hits: u64,
    /// The first findings, at most [`MAX_LISTED_MATCHES`].
    pub findings: Vec<CanaryMatch>,
    /// Pipes, sockets and devices, which store no data.
    pub skipped: Vec<PathBuf>,
    /// Directories that this user may not read, such as `lost+found`.
    pub closed: Vec<PathBuf>,
}

impl CanarySearch {
    pub fn new(canaries: &Canaries) -> Result<Self, LeakError> {
        let (mut encoded, mut patterns) = (Vec::new(), Vec::new());
        for (canary, prefix) in canaries.prefixes() {
            for (text, encoding) in encodings_of(prefix) {
                encoded.push(text);
                patterns.push((canary, encoding));
            }
        }
        let automaton = AhoCorasick::builder().kind(Some(AhoCorasickKind::ContiguousNFA)).build(encoded)?;
        Ok(Self { automaton, patterns, sought: canaries.count(), unlocked: Vec::new() })
    }

    /// The data directories with encrypted files that are below `dir`, or contain it.
    pub fn encrypted_dirs(dir: &Path) -> Result<Vec<EncryptedDir>, LeakError> {
        let entries = dir_tree::list(dir)?;
        let below = entries
            .iter()
            .filter_map(|entry| entry.path.parent().filter(|it| identity_path(it) == entry.path));
        let mut found = Vec::new();
        for candidate in dir.ancestors().skip(1).chain(below) {
            let failed = |error| LeakError::Read { path: candidate.to_owned(), error };
            found.extend(EncryptedDir::find(SystemFiles::shared(), candidate).map_err(failed)?);
        }
        Ok(found)
    }

    /// Also searches the decrypted files of this directory. That shows whether their values have their own encryption.
    pub fn look_inside(&mut self, dir: &Path, decrypting: SharedFiles) {
        self.unlocked.push((dir.to_owned(), decrypting));
    }

    /// Searches all files below `dir`. Any data directories below `dir` are locked during the search.
    pub fn below(
        &self,
        dir: &Path,
        limiter: RateLimiter,
        progress: &ProgressCounter,
    ) -> Result<CanarySearchResult, LeakError> {
        let _locks = lock_all(&dir_tree::list(dir)?)?;
        let entries = dir_tree::list(dir)?;
        progress.add_total(entries.iter().map(|entry| entry.len).sum());
        let mut found = CanarySearchResult { sought: self.sought, ..CanarySearchResult::default() };
        let mut meter = ReadMeter { limiter, progress };
        let decrypted = DecryptedFiles::new(&self.unlocked, &entries);
        for TreeEntry { path, kind, .. } in entries {
            match kind {
                FileType::File => self.search_file(&path, &decrypted, &mut meter, &mut found)?,
                FileType::Directory => found.closed.push(path),
                _ => found.skipped.push(path),
            }
        }
        Ok(found)
    }

    fn search_file(
        &self,
        path: &Path,
        decrypted: &DecryptedFiles<'_>,
        meter: &mut ReadMeter<'_>,
        found: &mut CanarySearchResult,
    ) -> Result<(), LeakError> {
        let failed = |error| LeakError::Read { path: path.to_owned(), error };
        let file = SystemFiles.open(path, OpenMode::Read).map_err(failed)?;
        let mut reader = ThrottledReader { file, offset: 0, meter };
        self.search(path, &mut reader, found).map_err(failed)?;
        found.files += 1;
        found.bytes += reader.offset;
        self.search(path, decrypted.open(path).map_err(failed)?, found).map_err(failed)
    }

    fn search(&self, path: &Path, content: impl Read, found: &mut CanarySearchResult) -> io::Result<()> {
        // The automaton keeps its state between buffers, so it also finds matches that span two buffers.
        for hit in self.automaton.stream_find_iter(content) {
            let hit = hit?;
            let Some(&(canary, encoding)) = self.patterns.get(hit.pattern().as_usize()) else { continue };
            found.hits += 1;
            found.canaries.insert(canary);
            if found.findings.len() < MAX_LISTED_MATCHES {
                let (file, offset) = (path.to_owned(), hit.start() as u64);
                found.findings.push(CanaryMatch { file, offset, canary, encoding });
            }
        }
        Ok(())
    }
}

/// Locks all data directories, so that no server writes to them during the search.
fn lock_all(entries: &[TreeEntry]) -> Result<Vec<FileLock>, LockError> {
    let locks = entries.iter().filter(|entry| entry.path.file_name().is_some_and(|name| name == LOCK_FILE));
    let dirs = locks.filter_map(|entry| entry.path.parent());
    dirs.map(|dir| elastickv_datadir::lock(&SystemFiles, dir)).collect()
}

/// Reads a file at a limited rate.
struct ThrottledReader<'a, 'b> {
    file: Arc<dyn File>,
    offset: u64,
    meter: &'a mut ReadMeter<'b>,
}

impl Read for ThrottledReader<'_, '_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(into, self.offset)?;
        self.offset += read as u64;
        self.meter.record(read as u64);
        Ok(read)
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tests create files directly")]
mod tests {
    use std::fs;
    use std::num::NonZeroU64;

    use base64::Engine;
    use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
    use elastickv_sys::clock::SystemClock;

    use super::super::SEARCHED_BYTES;
    use super::*;

    const CANARY: usize = 32;

    fn canary() -> [u8; CANARY] {
        std::array::from_fn(|at| (at as u8).wrapping_mul(0x9d) ^ 0xe7)
    }

    fn search() -> CanarySearch {
        CanarySearch::new(&Canaries::numbered(&[[0x55; CANARY], canary()]).unwrap()).unwrap()
    }

    fn search_below(dir: &Path) -> Result<CanarySearchResult, LeakError> {
        search().below(dir, RateLimiter::unlimited(), &ProgressCounter::default())
    }

    fn found_in(content: &[u8]) -> CanarySearchResult {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("deep")).unwrap();
        let file = dir.path().join("deep/file");
        fs::write(&file, content).unwrap();
        let found = search_below(dir.path()).unwrap();
        assert_eq!((found.files, found.bytes, found.sought), (1, content.len() as u64, 2));
        assert!(found.findings.iter().all(|finding| finding.canary == 1 && finding.file == file));
        found
    }

    fn encoded(bytes: &[u8]) -> [(Vec<u8>, CanaryEncoding); 5] {
        [
            (bytes.to_vec(), CanaryEncoding::Raw),
            (hex::encode(bytes).into(), CanaryEncoding::Hex),
            (hex::encode_upper(bytes).into(), CanaryEncoding::Hex),
            (STANDARD_NO_PAD.encode(bytes).into(), CanaryEncoding::Base64),
            (URL_SAFE_NO_PAD.encode(bytes).into(), CanaryEncoding::Base64),
        ]
    }

    #[test]
    fn a_canary_is_found_in_every_encoding_at_every_offset() {
        for before in 0..7 {
            let filler = [b'x'; 7];
            let bytes = [&filler[..before], &canary(), &filler].concat();
            for (text, encoding) in encoded(&bytes) {
                let found = found_in(&text);
                assert_eq!((found.hits, found.canaries.len()), (1, 1), "{before} bytes before, {encoding}");
                assert_eq!(found.findings[0].encoding, encoding);
            }
        }
    }

    /// The test places canaries around all likely buffer boundaries, which are powers of two.
    #[test]
    fn a_canary_is_found_across_buffer_boundaries() {
        for edge in [4 << 10, 8 << 10, 64 << 10, 128 << 10, 1 << 20] {
            for (text, encoding) in encoded(&canary()) {
                for inside in [1, 7, text.len() / 2 - 1, text.len() / 2, text.len() - 1] {
                    let at = edge - inside;
                    let content = [&vec![0xa5; at], &text[..], &[0xa5; 99]].concat();
                    let found = found_in(&content);
                    assert_eq!(found.hits, 1, "{encoding}, {inside} bytes before {edge}");
                    assert_eq!(found.findings[0].offset, at as u64);
                }
            }
        }
    }

    #[test]
    fn a_match_requires_all_searched_bytes_of_a_canary() {
        assert_eq!(found_in(&canary()[..SEARCHED_BYTES]).hits, 1);
        assert_eq!(found_in(&canary()[..SEARCHED_BYTES - 1]).hits, 0);
        assert_eq!(found_in(&canary()[1..]).hits, 0);
    }

    #[test]
    fn all_matches_are_counted_and_the_first_are_listed() {
        let found = found_in(&canary().repeat(MAX_LISTED_MATCHES + 5));
        assert_eq!((found.hits, found.findings.len()), (MAX_LISTED_MATCHES as u64 + 5, MAX_LISTED_MATCHES));
    }

    #[test]
    fn a_directory_in_use_is_not_searched() {
        let dir = tempfile::tempdir().unwrap();
        let node = dir.path().join("n1");
        fs::create_dir(&node).unwrap();
        fs::write(node.join("file"), canary()).unwrap();
        let held = elastickv_datadir::lock(&SystemFiles, &node).unwrap();
        let refused = search_below(dir.path()).unwrap_err();
        assert!(matches!(refused, LeakError::Lock(LockError::InUse { dir }) if dir == node));
        drop(held);
        assert_eq!(search_below(dir.path()).unwrap().hits, 1);
    }

    #[test]
    fn the_search_is_throttled_and_reports_progress() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), vec![0; 300_000]).unwrap();
        let (clock, progress) = (SystemClock::shared(), ProgressCounter::default());
        let began = clock.now();
        let limiter = RateLimiter::new(NonZeroU64::new(1 << 20).unwrap(), clock.clone());
        search().below(dir.path(), limiter, &progress).unwrap();
        let took = clock.now().since(began);
        assert!(took.as_secs_f64() > 0.28, "300,000 bytes at 1 MiB/s in {took:?}");
        assert_eq!(progress.done_and_total(), (300_000, 300_000));
    }
}
