//! Node startup. Each process gets new epochs for its nonces, and a random *load token* that identifies the process.
//! This module writes both to disk before the process encrypts anything.
//!
//! The token is written to the sidecar, then to the store, and then to the log (see [`load_mark`](crate::load_mark)).
//! With this order, the store and the log stay consistent even if the sidecar is lost during startup. After a crash,
//! the next process either begins again or continues with the recorded epochs. If the node refuses to start, it writes
//! nothing and uses up no epoch.

use std::collections::BTreeSet;
use std::sync::Arc;

use elastickv_sys::failpoint;
use elastickv_sys::random::SharedRandom;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{KeyId, LoadToken};

use crate::Keystore;
use crate::epoch::{ExhaustedEpochPolicy, WriterRegistration};
use crate::error::{KeyringError, Result};
use crate::load_mark::{LoadMark, LoadRecord};
use crate::load_marks::StoreAndLog;
use crate::sidecar::{DurableSidecar, Sidecar, SidecarFile, SidecarKey};

#[derive(Debug)]
pub struct NodeStart<'a> {
    pub file: SidecarFile,
    pub store_and_log: StoreAndLog<'a>,
    pub random: SharedRandom,
    pub exhausted: ExhaustedEpochPolicy,
    /// Keys that are still active in this node's sidecar, although the cluster has replaced them. These keys may use
    /// their last, reserved epochs. This lets the node start and receive the new keys.
    pub replaced: BTreeSet<KeyId>,
}

impl<'a> NodeStart<'a> {
    /// Checks whether the node may start, and then writes the epochs and load marks. `found` is the loaded sidecar.
    pub fn run(self, found: Option<DurableSidecar>) -> Result<Arc<Keystore>> {
        self.check(found)?.run()
    }

    /// Checks whether the node may start. Writes nothing.
    pub fn check(self, found: Option<DurableSidecar>) -> Result<CheckedStart<'a>> {
        let sidecar_mark = found.as_ref().map(|found| found.sidecar().load);
        if let Some(found) = &found {
            let sidecar = found.sidecar();
            let mark = LoadMark::begin(sidecar_mark, || self.new_token());
            let sidecar = starting_sidecar(sidecar, mark);
            let used_up = |(key, entry): &(&KeyId, &SidecarKey)| {
                entry.is_used_up(mark.token(), self.replaced.contains(key))
            };
            if self.exhausted == ExhaustedEpochPolicy::Refuse
                && let Some((&key, entry)) = sidecar.keys.iter().find(used_up)
            {
                return Err(KeyringError::LocalEpochExhausted { key, purpose: entry.purpose });
            }
        }
        let agreed = self.store_and_log.read_load_records()?.agree(sidecar_mark)?;
        let mark = LoadMark::begin(agreed, || self.new_token());
        Ok(CheckedStart { start: self, found, mark })
    }

    fn new_token(&self) -> LoadToken {
        LoadToken::new(self.random.u64())
    }
}

#[derive(Debug)]
pub struct CheckedStart<'a> {
    start: NodeStart<'a>,
    found: Option<DurableSidecar>,
    mark: LoadMark,
}

impl CheckedStart<'_> {
    /// Returns the registrations that the starting process will need. Writes nothing.
    pub fn registrations(&self) -> Vec<WriterRegistration> {
        let Some(found) = &self.found else { return Vec::new() };
        let begun = starting_sidecar(found.sidecar(), self.mark);
        begun.registrations(self.mark.token()).collect()
    }

    pub fn run(self) -> Result<Arc<Keystore>> {
        failpoint!(StartChecked);
        if SafetyRule::FreshEpochs.is_disabled()
            && let Some(found) = self.found.clone()
        {
            let (NodeStart { file, random, exhausted, .. }, load) =
                (self.start, found.sidecar().load.token());
            return Ok(Keystore::new(file, load, exhausted, random, Some(found)));
        }
        let recorded = match &self.found {
            Some(found) => Some(self.with_sidecar(found)?),
            None => {
                self.without_sidecar()?;
                None
            }
        };
        let NodeStart { file, random, exhausted, .. } = self.start;
        Ok(Keystore::new(file, self.mark.token(), exhausted, random, recorded))
    }

    fn with_sidecar(&self, found: &DurableSidecar) -> Result<DurableSidecar> {
        let (NodeStart { file, store_and_log, .. }, last) = (&self.start, found.sidecar());
        let mut sidecar = starting_sidecar(last, self.mark);
        sidecar.keys.iter().for_each(|(key, entry)| entry.warn_of_exhaustion(*key));
        let starting =
            if sidecar == *last { found.clone() } else { file.save(Some(found), sidecar.clone())? };
        failpoint!(StartRecorded);
        let begun = LoadRecord { mark: self.mark, reached: sidecar.reached() };
        let record = LoadRecord { mark: self.mark.settled(), ..begun };
        store_and_log.write_to_store(begun)?;
        failpoint!(StoreTold);
        store_and_log.write_to_log(record)?;
        failpoint!(LogTold);
        store_and_log.write_to_store(record)?;
        sidecar.load = record.mark;
        let recorded = file.save(Some(&starting), sidecar)?;
        failpoint!(StartSettled);
        Ok(recorded)
    }

    /// Without a sidecar, the store is written first and last.
    fn without_sidecar(&self) -> Result<()> {
        let store_and_log = self.start.store_and_log;
        store_and_log.write_to_store(self.mark.into())?;
        failpoint!(StoreTold);
        store_and_log.write_to_log(self.mark.settled().into())?;
        failpoint!(LogTold);
        store_and_log.write_to_store(self.mark.settled().into())?;
        failpoint!(StartSettled);
        Ok(())
    }
}

/// Returns the sidecar for a starting process. After a crash during startup, the same epochs are used again.
///
/// Closed keys encrypt no new data, but they get a new epoch too. The store may be behind the sidecar. In that case,
/// the store replays old log entries, and may encrypt their rows with these keys.
fn starting_sidecar(last: &Sidecar, mark: LoadMark) -> Sidecar {
    let mut sidecar = last.clone();
    if last.load != mark {
        sidecar.load = mark;
        sidecar.keys.values_mut().for_each(|entry| entry.advance(mark.token()));
    }
    sidecar
}
