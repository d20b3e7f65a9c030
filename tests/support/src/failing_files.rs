//! A file system in which a test can make calls fail.
//!
//! The test adds rules to the [`FailureRules`] while the files are in use. A rule selects calls by type and path. It
//! lets a given number of these calls succeed, and makes the following calls fail. A failed call has no effect. To
//! simulate a crash, use a rule that makes all later calls fail.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_sys::files::{DiskSpace, File, FileLock, Files, OpenMode, SharedFiles};
use parking_lot::Mutex;

/// Error numbers for [`FailureRule::error`].
pub const EIO: i32 = 5;
pub const ENOSPC: i32 = 28;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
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
}

#[derive(Clone, Debug)]
pub struct FailureRule {
    /// The type of call that fails. `None` matches all types.
    pub call: Option<FileCall>,
    /// The rule applies only to paths that contain this text.
    pub path_contains: String,
    /// How many matching calls succeed first.
    pub pass: u64,
    /// How many matching calls fail after the successful calls. With `None`, all later calls fail.
    pub times: Option<u64>,
    /// The error number of the operating system.
    pub error: i32,
}

impl FailureRule {
    pub fn every(call: FileCall, error: i32) -> Self {
        Self { call: Some(call), path_contains: String::new(), pass: 0, times: None, error }
    }

    pub fn once(call: FileCall, error: i32) -> Self {
        Self { times: Some(1), ..Self::every(call, error) }
    }

    /// Lets the given number of calls succeed, and makes all later calls fail.
    pub fn crash_after(calls: u64) -> Self {
        Self { call: None, path_contains: String::new(), pass: calls, times: None, error: EIO }
    }

    pub fn on(self, path_contains: &str) -> Self {
        Self { path_contains: path_contains.to_owned(), ..self }
    }

    pub fn after(self, pass: u64) -> Self {
        Self { pass, ..self }
    }

    /// Whether this rule makes the call fail. Counts matching calls.
    fn applies_to(&mut self, call: FileCall, path: &Path) -> bool {
        let call_matches = self.call.is_none_or(|wanted| wanted == call);
        if !call_matches || !path.to_string_lossy().contains(&self.path_contains) {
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

    fn check(&self, call: FileCall, path: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        let error = state.rules.iter_mut().find_map(|rule| rule.applies_to(call, path).then_some(rule.error));
        let Some(error) = error else { return Ok(()) };
        state.failed_calls += 1;
        Err(io::Error::from_raw_os_error(error))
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
        (Arc::new(Self { inner, failures: failures.clone() }), failures)
    }
}

impl Files for FailingFiles {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.failures.check(FileCall::Open, path)?;
        let inner = self.inner.open(path, mode)?;
        Ok(Arc::new(FailingFile { inner, path: path.to_owned(), failures: self.failures.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.failures.check(FileCall::Rename, to)?;
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.failures.check(FileCall::Remove, path)?;
        self.inner.remove(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.failures.check(FileCall::Open, path)?;
        self.inner.create_dir_all(path)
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
        self.failures.check(FileCall::Read, path)?;
        self.inner.exists(path)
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
        self.inner.space(path)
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
        self.failures.check(FileCall::Read, &self.path)?;
        self.inner.read_at(bytes, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.failures.check(FileCall::Write, &self.path)?;
        self.inner.write_all_at(bytes, offset)
    }

    fn len(&self) -> io::Result<u64> {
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
    use elastickv_sys::files::SystemFiles;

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
        assert!(files.remove(&path).is_err());
        assert!(files.sync_dir(dir.path()).is_err());
        assert!(file.allocate(10).is_err());
        failures.clear();
        file.sync_data().unwrap();
        assert_eq!(failures.failed_calls(), 5);
    }
}
