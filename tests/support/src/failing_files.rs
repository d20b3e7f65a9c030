//! A file system in which a test can make calls fail.
//!
//! The test adds rules to the [`FailureRules`] while the files are in use. A rule selects calls by type and path. It
//! lets a given number of these calls succeed, and makes the following calls fail. A failed call has no effect. To
//! simulate a crash, use a rule that makes all later calls fail. The rules for another process are in a [`RuleFile`].

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::atomic_file;
use elastickv_sys::files::{DiskSpace, File, FileLock, Files, OpenMode, SharedFiles, SystemFiles};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Error numbers for [`Failure::Error`]. With `ENOENT`, the files also do not exist.
pub const ENOENT: i32 = 2;
pub const EIO: i32 = 5;
pub const EACCES: i32 = 13;
pub const EMFILE: i32 = 24;
pub const ENOSPC: i32 = 28;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum FileCall {
    Open,
    Read,
    Write,
    Sync,
    Allocate,
    SetLen,
    Rename,
    Remove,
    SyncDir,
    /// The length of a file, or the free space.
    Measure,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Failure {
    /// The error number of the operating system.
    Error(i32),
    /// A read returns only a part of its bytes.
    ShortRead,
    /// A read returns changed bytes, or none. The next read of the file is correct.
    WrongBytes,
    /// The call waits until the rules change.
    Hang,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FailureRule {
    /// The type of call that fails. `None` matches all types.
    pub call: Option<FileCall>,
    /// The rule applies only to paths that contain this text.
    pub path_contains: String,
    /// How many matching calls succeed first.
    pub pass: u64,
    /// How many matching calls fail after the successful calls. With `None`, all later calls fail.
    pub times: Option<u64>,
    /// If set, the rule applies only to the reads that include this offset, like a dead sector.
    pub offset: Option<u64>,
    pub failure: Failure,
}

impl FailureRule {
    pub fn every(call: FileCall, error: i32) -> Self {
        Self { call: Some(call), failure: Failure::Error(error), ..Self::crash_after(0) }
    }

    pub fn once(call: FileCall, error: i32) -> Self {
        Self { times: Some(1), ..Self::every(call, error) }
    }

    /// Lets the given number of calls succeed, and makes all later calls fail.
    pub fn crash_after(calls: u64) -> Self {
        Self {
            call: None,
            path_contains: String::new(),
            pass: calls,
            times: None,
            offset: None,
            failure: Failure::Error(EIO),
        }
    }

    pub fn on(self, path_contains: &str) -> Self {
        Self { path_contains: path_contains.to_owned(), ..self }
    }

    pub fn after(self, pass: u64) -> Self {
        Self { pass, ..self }
    }

    /// With a slash at its end, the text also matches the directory itself.
    fn is_about(&self, path: &Path) -> bool {
        format!("{}/", path.display()).contains(&self.path_contains)
    }

    /// Whether this rule makes the call fail. Counts matching calls.
    fn applies_to(&mut self, call: FileCall, path: &Path, read: &Range<u64>) -> bool {
        let call_matches = self.call.is_none_or(|wanted| wanted == call);
        let offset_matches = self.offset.is_none_or(|offset| read.contains(&offset));
        if !call_matches || !offset_matches || !self.is_about(path) {
            return false;
        }
        if self.pass > 0 {
            self.pass -= 1;
            return false;
        }
        let fails = self.times != Some(0);
        self.times = self.times.map(|remaining| remaining.saturating_sub(1));
        fails
    }
}

/// The active rules, shared between the test and the files.
#[derive(Clone, Debug, Default)]
pub struct FailureRules(Arc<Mutex<RuleState>>);

#[derive(Debug, Default)]
struct RuleState {
    rules: Vec<FailureRule>,
    failed_calls: u64,
    /// The files whose last read was wrong.
    wrong_reads: BTreeSet<PathBuf>,
    /// The file with the rules, and its content at the last call.
    file: Option<(RuleFile, Vec<u8>)>,
}

impl RuleState {
    fn reload(&mut self) {
        let Some((file, known)) = &mut self.file else { return };
        let content = SystemFiles.read(&file.0, u64::MAX).unwrap_or_default();
        if content != *known {
            self.rules = serde_json::from_slice(&content).unwrap_or_default();
            *known = content;
        }
    }
}

/// Controls the failures of a server with the flag `--testing-failures-file`. Each process counts its own calls.
#[derive(Clone, Debug)]
pub struct RuleFile(pub PathBuf);

impl RuleFile {
    pub fn set(&self, rules: &[FailureRule]) -> io::Result<()> {
        drop(SystemFiles.remove_file(&self.mark()));
        atomic_file::replace(&SystemFiles, &self.0, &serde_json::to_vec(rules)?)
    }

    /// Whether a call has failed since [`Self::set`].
    pub fn has_failed(&self) -> io::Result<bool> {
        SystemFiles.exists(&self.mark())
    }

    fn mark(&self) -> PathBuf {
        self.0.with_added_extension("failed")
    }
}

impl FailureRules {
    pub fn add(&self, rule: FailureRule) {
        self.0.lock().rules.push(rule);
    }

    /// Removes all rules.
    pub fn clear(&self) {
        self.0.lock().rules.clear();
    }

    /// The number of calls that failed because of a rule.
    pub fn failed_calls(&self) -> u64 {
        self.0.lock().failed_calls
    }

    pub fn from_file(file: RuleFile) -> Self {
        Self(Arc::new(Mutex::new(RuleState { file: Some((file, Vec::new())), ..RuleState::default() })))
    }

    fn is_missing(&self, path: &Path) -> bool {
        let hides = |rule: &FailureRule| {
            rule.failure == Failure::Error(ENOENT) && rule.pass == 0 && rule.times.is_none()
        };
        self.0.lock().rules.iter().any(|rule| hides(rule) && rule.is_about(path))
    }

    fn check(&self, call: FileCall, path: &Path) -> io::Result<()> {
        self.failure_of(call, path, &(0..0)).map(drop)
    }

    /// Returns the failures that are no errors.
    fn failure_of(&self, call: FileCall, path: &Path, read: &Range<u64>) -> io::Result<Option<Failure>> {
        loop {
            let mut state = self.0.lock();
            state.reload();
            let failure = state
                .rules
                .iter_mut()
                .find_map(|rule| rule.applies_to(call, path, read).then_some(rule.failure));
            let Some(failure) = failure else { return Ok(None) };
            state.failed_calls += 1;
            if let Some((file, _)) = &state.file {
                drop(SystemFiles.open(&file.mark(), OpenMode::New));
            }
            drop(state);
            match failure {
                Failure::Error(error) => return Err(io::Error::from_raw_os_error(error)),
                Failure::Hang => std::thread::sleep(Duration::from_millis(20)),
                Failure::ShortRead | Failure::WrongBytes => return Ok(Some(failure)),
            }
        }
    }

    /// Changes the result of a read, unless the previous one was wrong. Returns its new length.
    fn falsify(&self, path: &Path, bytes: &mut [u8]) -> usize {
        let mut state = self.0.lock();
        if state.wrong_reads.remove(path) {
            return bytes.len();
        }
        state.wrong_reads.insert(path.to_owned());
        // The end of the used bytes decides where a log ends.
        let last_used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        match state.failed_calls % 5 {
            0 => return 0,
            1 => bytes.fill(0),
            2 => bytes.iter_mut().take(1).for_each(|byte| *byte ^= 1),
            _ => bytes.iter_mut().skip(last_used).take(1).for_each(|byte| *byte ^= 1),
        }
        bytes.len()
    }
}

#[derive(Debug)]
pub struct FailingFiles {
    inner: SharedFiles,
    failures: FailureRules,
}

impl FailingFiles {
    pub fn over(inner: SharedFiles) -> (SharedFiles, FailureRules) {
        let failures = FailureRules::default();
        (Self::with_rules(inner, failures.clone()), failures)
    }

    pub fn with_rules(inner: SharedFiles, failures: FailureRules) -> SharedFiles {
        Arc::new(Self { inner, failures })
    }
}

impl Files for FailingFiles {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.failures.check(FileCall::Open, path)?;
        let inner = self.inner.open(path, mode)?;
        Ok(Arc::new(FailingFile { inner, path: path.to_owned(), failures: self.failures.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        // A missing directory can neither be renamed nor replaced.
        if self.failures.is_missing(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.failures.check(FileCall::Rename, to)?;
        self.inner.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.failures.check(FileCall::Remove, path)?;
        self.inner.remove_file(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.failures.check(FileCall::Open, path)?;
        self.inner.create_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.failures.check(FileCall::Remove, path)?;
        self.inner.remove_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.failures.check(FileCall::Read, dir)?;
        self.inner.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.failures.check(FileCall::Read, path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            checked => checked.and_then(|()| self.inner.exists(path)),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.failures.check(FileCall::SyncDir, dir)?;
        self.inner.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<FileLock>> {
        self.failures.check(FileCall::Open, path)?;
        self.inner.lock(path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.failures.check(FileCall::Measure, path)?;
        self.inner.space(path)
    }

    fn simulated_sync_time(&self) -> Duration {
        self.inner.simulated_sync_time()
    }
}

/// An open file. Rules match the path with which the file was opened, even if the file was renamed later.
#[derive(Debug)]
struct FailingFile {
    inner: Arc<dyn File>,
    path: PathBuf,
    failures: FailureRules,
}

impl File for FailingFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let failure =
            self.failures.failure_of(FileCall::Read, &self.path, &(offset..offset + bytes.len() as u64))?;
        let len = self.inner.read_at(bytes, offset)?;
        Ok(match failure {
            Some(Failure::ShortRead) => len.div_ceil(2),
            Some(Failure::WrongBytes) => self.failures.falsify(&self.path, bytes.split_at_mut(len).0),
            _ => len,
        })
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.failures.check(FileCall::Write, &self.path)?;
        self.inner.write_all_at(bytes, offset)
    }

    fn len(&self) -> io::Result<u64> {
        self.failures.check(FileCall::Measure, &self.path)?;
        self.inner.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.failures.check(FileCall::SetLen, &self.path)?;
        self.inner.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.failures.check(FileCall::Allocate, &self.path)?;
        self.inner.allocate(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.failures.check(FileCall::Sync, &self.path)?;
        self.inner.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_applies_only_to_matching_calls_and_only_as_often_as_requested() {
        let dir = tempfile::tempdir().unwrap();
        let (files, failures) = FailingFiles::over(SystemFiles::shared());
        let one = files.open(&dir.path().join("one"), OpenMode::New).unwrap();
        let two = files.open(&dir.path().join("two"), OpenMode::New).unwrap();
        failures.add(FailureRule::once(FileCall::Write, ENOSPC).on("one").after(1));
        two.write_all_at(b"x", 0).unwrap();
        one.write_all_at(b"a", 0).unwrap();
        let error = one.write_all_at(b"b", 0).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        one.sync_data().unwrap();
        assert_eq!(files.read(&dir.path().join("one"), 9).unwrap(), b"a", "a failed call has no effect");
        one.write_all_at(b"c", 0).unwrap();
        assert_eq!(failures.failed_calls(), 1);
    }

    #[test]
    fn after_a_crash_no_call_has_an_effect_until_the_rules_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (files, failures) = FailingFiles::over(SystemFiles::shared());
        failures.add(FailureRule::crash_after(2));
        let path = dir.path().join("file");
        let file = files.open(&path, OpenMode::New).unwrap();
        file.write_all_at(b"a", 0).unwrap();
        assert!(file.sync_data().is_err());
        assert!(files.rename(&path, &dir.path().join("other")).is_err());
        assert!(files.remove_file(&path).is_err());
        assert!(files.sync_dir(dir.path()).is_err());
        assert!(file.allocate(10).is_err());
        failures.clear();
        file.sync_data().unwrap();
        assert_eq!(failures.failed_calls(), 5);
    }
}
