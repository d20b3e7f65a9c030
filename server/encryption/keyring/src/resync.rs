//! Rebuilds a node's key file (the sidecar) if the file is lost, damaged or outdated.
//!
//! The keys come from a key table, either from the node's own store or from the leader. Local epochs belong to this
//! node alone, and are never copied from another node. An epoch must never be reused, because nonces could repeat. So
//! the new sidecar continues after the highest known epoch of each key. It gets the same load token as the store and
//! the log.
//!
//! The cluster's writer registry may lack the last epoch, because a process can encrypt before it registers that epoch.
//! So each process also writes its highest epoch to the store and the log when it starts. A rebuilt sidecar continues
//! after this epoch, for every key.
//!
//! A running process can still advance by one epoch after that write. This happens when it runs out of nonces, or when
//! it receives a new key. So the new sidecar stores the highest known epoch plus one.
//!
//! The old file is backed up before it is replaced. After a crash, either the old or the new sidecar exists. A resync
//! is safe to repeat. It leaves a valid sidecar unchanged, and it never lowers an epoch.

use std::collections::BTreeMap;
use std::path::PathBuf;

use elastickv_sys::random::SharedRandom;
use elastickv_types::{GroupId, KeyId, LoadToken, LocalEpoch, LogIndex};

use crate::error::{KeyringError, Result};
use crate::load_mark::LoadMark;
use crate::load_marks::{LoadRecords, StoreAndLog};
use crate::sidecar::{DurableSidecar, EpochFloor, Sidecar, SidecarFile};
use crate::table::KeyTable;

#[derive(Debug)]
pub struct SidecarResync<'a> {
    pub file: SidecarFile,
    pub store_and_log: StoreAndLog<'a>,
    pub random: SharedRandom,
    pub table: KeyTable,
    pub cutovers: BTreeMap<GroupId, LogIndex>,
    /// The last entry that this node may have applied.
    pub until: LogIndex,
    /// Epochs that this node has used. `table` may list further epochs.
    pub used: BTreeMap<KeyId, LocalEpoch>,
    /// Epochs registered at the leader, if the leader was asked.
    pub registered: BTreeMap<KeyId, LocalEpoch>,
}

#[derive(Debug)]
pub struct ResyncedSidecar {
    pub sidecar: DurableSidecar,
    /// The sidecar was valid and was not changed.
    pub in_order: bool,
    /// The backup of the previous file.
    pub aside: Option<PathBuf>,
    /// Why the previous file could not be read.
    pub damage: Option<KeyringError>,
}

impl SidecarResync<'_> {
    pub fn run(self) -> Result<ResyncedSidecar> {
        let (original, damage) = match self.file.load_original() {
            Ok(original) => (original, None),
            Err(error @ (KeyringError::Damaged { .. } | KeyringError::Foreign { .. })) => (None, Some(error)),
            Err(error) => return Err(error),
        };
        let old = original.clone().or_else(|| self.file.load().ok()?);
        let records = self.store_and_log.read_load_records()?;
        let last = old.as_ref().map(DurableSidecar::sidecar);
        self.check_not_rolled_back(last, records)?;
        if let Some(recorded) = original.as_ref().filter(|old| self.is_up_to_date(old.sidecar(), records)) {
            return Ok(ResyncedSidecar { sidecar: recorded.clone(), in_order: true, aside: None, damage });
        }
        let mark = self.mark(last, records)?;
        let next = self.next(last, mark, records)?;
        let aside = self.file.back_up()?;
        let sidecar = self.file.save(old.as_ref(), next)?;
        Ok(ResyncedSidecar { sidecar, in_order: false, aside, damage })
    }

    /// Fails if the whole directory was restored from an old copy. A resync cannot repair such a directory, because it
    /// has lost other data too.
    ///
    /// A node writes an epoch to disk before it registers the epoch. So the epoch on disk is normally never below the
    /// registered epoch. If it is lower, and the load marks of all parts match, the directory is an old copy.
    fn check_not_rolled_back(&self, last: Option<&Sidecar>, records: LoadRecords) -> Result<()> {
        let consistent = last.filter(|last| records.agree(Some(last.load)).is_ok());
        for (&key, &registered) in &self.registered {
            let held = consistent.and_then(|last| last.keys.get(&key)).map(|held| held.epoch);
            if let Some(held) = held.filter(|held| *held < registered) {
                return Err(KeyringError::DataDirRolledBack { key, held, registered });
            }
        }
        Ok(())
    }

    /// Whether the sidecar agrees with store and log, is up to date, and has the highest known epochs.
    fn is_up_to_date(&self, old: &Sidecar, records: LoadRecords) -> bool {
        let holds = |key: &KeyId| old.keys.get(key).is_some_and(|held| self.used(*key) <= Some(held.epoch));
        records.agree(Some(old.load)).is_ok()
            && old.applied >= self.table.index
            && self.table.keys.keys().all(holds)
    }

    /// Returns the load mark of the store and the log. If they have no mark, this method returns a new mark.
    fn mark(&self, last: Option<&Sidecar>, records: LoadRecords) -> Result<LoadMark> {
        if let Some(last) = last
            && let Ok(Some(agreed)) = records.agree(Some(last.load))
        {
            return Ok(agreed);
        }
        let agreed = records.agree(None)?;
        Ok(agreed.unwrap_or_else(|| LoadMark::begin(None, || LoadToken::new(self.random.u64()))))
    }

    /// Builds the new sidecar. If the old sidecar is newer than the table, the keys of the old sidecar are kept.
    fn next(&self, last: Option<&Sidecar>, mark: LoadMark, records: LoadRecords) -> Result<Sidecar> {
        let is_current = last.is_some_and(|last| records.agree(Some(last.load)).is_ok());
        let reached = records.reached().filter(|_| !is_current);
        let mut next = match last.filter(|last| last.applied > self.table.index) {
            Some(ahead) => ahead.clone(),
            None => Sidecar::with_table(last, &self.file.owner().node, mark, &self.table)?,
        };
        next.load = mark;
        next.raft_cutovers.extend(&self.cutovers);
        next.epoch_floor = Some(self.epoch_floor(last, records));
        for (key, entry) in &mut next.keys {
            let held = last.and_then(|last| last.keys.get(key)).map(|held| held.epoch);
            entry.epoch = held.max(self.used(*key)).max(reached).unwrap_or(LocalEpoch::ZERO);
            entry.advance(mark.token());
        }
        Ok(next)
    }

    /// The highest known epoch for a key.
    fn used(&self, key: KeyId) -> Option<LocalEpoch> {
        let registered =
            self.table.keys.get(&key).and_then(|entry| entry.registered).map(|registered| registered.epoch);
        registered.max(self.used.get(&key).copied()).max(self.registered.get(&key).copied())
    }

    /// Computes the epoch floor: the highest known epoch of any key, plus one. Keys that are missing in the table will
    /// begin above this floor.
    fn epoch_floor(&self, last: Option<&Sidecar>, records: LoadRecords) -> EpochFloor {
        let before = last.and_then(|last| last.epoch_floor);
        let of_keys = self.table.keys.keys().chain(self.used.keys()).chain(self.registered.keys());
        let reached = records.reached().max(last.and_then(Sidecar::reached)).max(before.map(|it| it.epoch));
        let reached = of_keys.filter_map(|key| self.used(*key)).max().max(reached);
        let margin = reached.map_or(LocalEpoch::ZERO, |last| last.next().unwrap_or(LocalEpoch::EXHAUSTED));
        let until = self.until.max(before.map_or_default(|it| it.until));
        EpochFloor { until, epoch: margin }
    }
}
