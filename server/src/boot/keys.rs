//! Checks whether a node may start with the keys in its data directory, and prepares them for use.
//!
//! The wrapped keys are in a file, the *sidecar*. For each key, the sidecar has an *epoch*: a restart counter that is
//! part of every nonce. An epoch must never be used twice. A *load mark* is a record that identifies the last startup.
//!
//! The checks run in a fixed order. Nothing is written and no epoch is used until all checks have passed. Then the new
//! epochs are synced to disk, before anything is encrypted.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{
    Membership, OpenGroupError, ReplayedState, StoredGroup, claimed_last, log_shows_keys,
};
use elastickv_crypto::KeyMaterial;
use elastickv_datadir::{StoreLoadMark, log_dir, log_load_mark_path};
use elastickv_engine::SharedEngine;
use elastickv_fsm::{ControlState, GroupState};
use elastickv_keyring::{
    CheckedStart, DataDirPart, DurableSidecar, ExhaustedEpochPolicy, Keystore, LoadMarkFile, NodeStart,
    SidecarFile, StoreAndLog, WriterRegistration,
};
use elastickv_lifecycle::RequestedRegistration;
use elastickv_log::{Log, LostRecords};
use elastickv_sys::task::in_place;
use elastickv_types::{GroupId, KeyId, LocalEpoch, Purpose};

use super::BootContext;
use super::consistency::{check_behind, check_cutovers, check_exhausted, check_short_ids};
use crate::exit::StopReason;
use crate::keys::{KekSettings, KeyPeers, later_load, registration_rejected};
use crate::refusal;

/// How long the startup waits for objections from other members.
const OBJECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// The keys, ready for use, and the membership in the data directory.
#[derive(Clone, Debug)]
pub struct StartedKeys {
    pub store: Arc<Keystore>,
    pub keks: Arc<KekSettings>,
    pub members: Membership,
    /// The state of the control group, as stored in the data directory.
    pub control: Option<Arc<ControlState>>,
    /// True if the node had keys and has lost its store. The store is then rebuilt from the snapshot and the log.
    pub rebuilds: bool,
}

#[derive(Debug)]
pub struct KeyStartup<'a> {
    pub context: &'a BootContext<'a>,
    pub group_dir: &'a Path,
    pub engine: &'a SharedEngine,
    pub log: &'a Log,
}

impl KeyStartup<'_> {
    /// Prepares the keys for use, if the node was started with encryption. Called once per process. If the files are
    /// encrypted, some keys are `unwrapped` already.
    pub(crate) async fn start(
        &self,
        unwrapped: Option<Vec<KeyMaterial>>,
    ) -> Result<Option<StartedKeys>, StopReason> {
        let BootContext { files, peers, .. } = *self.context;
        let file = self.context.sidecar_file();
        let stored = in_place(|| StoredGroup::read(GroupId::CONTROL, self.engine, files, self.group_dir));
        let stored = stored.map_err(OpenGroupError::from)?;
        let is_empty =
            stored.applied.last.is_none() && stored.snapshot.is_none() && self.log.last_id().is_none();
        if is_empty && files.exists(file.path()).is_ok_and(|has_sidecar| !has_sidecar) {
            peers.file_keys.confirm_plaintext();
        }
        let Some(keks) = self.keks(&file, &stored)? else {
            let replayed = self.replay_log(&stored, &[])?;
            self.ask_peers(&[], replayed.membership).await?;
            return Ok(None);
        };
        let found = in_place(|| self.sidecar(&file, &stored))?;
        let open = match (unwrapped, found.as_ref().map(DurableSidecar::sidecar)) {
            (_, None) => Vec::new(),
            (Some(mut unwrapped), Some(sidecar)) => {
                unwrapped.retain(|key| sidecar.keys.contains_key(&key.id()));
                unwrapped
            }
            (None, Some(sidecar)) => {
                self.context.unwrap_encrypting_keys(keks, sidecar, &stored.membership).await?
            }
        };
        let replayed = self.replay_log(&stored, &open)?;
        let rebuilds = found.is_some() && stored.applied.last.is_none();
        let replaced = self.replaced_keys(found.as_ref(), &replayed.membership).await;
        let store = StoreLoadMark::of(self.engine.clone());
        let log = self.log_load_mark();
        let store_and_log = StoreAndLog { store: &store, log: &log };
        let checked = in_place(|| self.check(file, found, &stored, store_and_log, replaced))?;
        self.check_later_load(&checked.registrations(), replayed.control.as_deref())?;
        self.ask_peers(&checked.registrations(), replayed.membership.clone()).await?;
        let store = in_place(|| checked.run())?;
        for material in open {
            store.add_unwrapped(material)?;
        }
        // The last snapshot is usually older than the end of the rewrite.
        if replayed.control.as_deref().and_then(ControlState::rewritten).is_some() {
            store.refuse_plaintext();
        }
        let (keks, members) = (keks.clone(), replayed.membership);
        Ok(Some(StartedKeys { store, keks, members, control: replayed.control, rebuilds }))
    }

    fn log_load_mark(&self) -> LoadMarkFile {
        LoadMarkFile::at(self.context.files.clone(), log_load_mark_path(self.group_dir))
    }

    fn replay_log(&self, stored: &StoredGroup, open: &[KeyMaterial]) -> Result<ReplayedState, StopReason> {
        let replayed = in_place(|| stored.replay_log(self.log, open));
        Ok(replayed.map_err(OpenGroupError::from)?)
    }

    /// Fails if the sidecar has older epochs than the log, for example after a partial restore. Without this check, the
    /// node would use the same epochs again.
    fn check_later_load(
        &self,
        rows: &[WriterRegistration],
        control: Option<&ControlState>,
    ) -> Result<(), StopReason> {
        let Some(control) = control else { return Ok(()) };
        let requested = |row: &WriterRegistration| RequestedRegistration {
            key: row.key,
            epoch: row.epoch,
            token: row.token,
        };
        let rows: Vec<_> = rows.iter().map(requested).collect();
        match later_load(control, self.context.config.node_name.full_id(), &rows) {
            Some(rejection) => Err(refusal::rolled_back(format!(
                "the log or the last snapshot contains a later start than the sidecar: {rejection}"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the KEKs, or `None` without encryption. A node that has ever had keys must not start without KEKs. It
    /// would store plaintext in an encrypted cluster.
    fn keks(
        &self,
        file: &SidecarFile,
        stored: &StoredGroup,
    ) -> Result<Option<&Arc<KekSettings>>, StopReason> {
        if self.context.config.encryption.enabled {
            return self.context.required_keks().map(Some);
        }
        let exists = self.context.files.exists(file.path());
        let exists = exists.map_err(|error| refusal::sidecar_io(file.path(), &error))?;
        let sidecar = exists.then(|| format!("there are keys in {}", file.path().display()));
        match self.evidence_of_keys(stored)?.or(sidecar) {
            Some(evidence) => Err(refusal::not_enabled(&evidence)),
            None => Ok(None),
        }
    }

    /// Checks whether the cluster has keys, according to the store, the snapshot or the log. If the store is lost, the
    /// whole log is read. A partly rebuilt store may not contain the keys yet, so the load mark is checked too.
    fn evidence_of_keys(&self, stored: &StoredGroup) -> Result<Option<String>, StopReason> {
        if let Some(stage) = stage_with_keys(&stored.applied.state) {
            return Ok(Some(format!("the store shows that the cluster is {stage}")));
        }
        if let Some(stage) = stored.snapshot.as_ref().and_then(|head| stage_with_keys(&head.applied.state)) {
            return Ok(Some(format!("the last snapshot shows that the cluster is {stage}")));
        }
        if stored.applied.last.is_none() && log_shows_keys(self.log).map_err(OpenGroupError::from)? {
            return Ok(Some("the log contains entries of a cluster with keys".to_owned()));
        }
        // If the load mark cannot be read, a later check fails.
        let last = self.log_load_mark().read().ok().flatten();
        let had_keys = last.is_some_and(|record| record.reached.is_some());
        Ok(had_keys.then(|| "this node had keys at its last start".to_owned()))
    }

    /// Reads the sidecar. If there are keys, the sidecar must exist: only the sidecar records which epochs were used.
    fn sidecar(
        &self,
        file: &SidecarFile,
        stored: &StoredGroup,
    ) -> Result<Option<DurableSidecar>, StopReason> {
        let found = file.load()?;
        if found.is_none()
            && let Some(evidence) = self.evidence_of_keys(stored)?
        {
            return Err(refusal::sidecar_missing(&**self.context.files, file.path(), &evidence));
        }
        Ok(found)
    }

    /// Asks the other members whether they object to the startup of this node. This runs before anything is written. It
    /// is safe to ignore members that do not answer, because the leader checks the node again when it registers.
    ///
    /// A node without keys also asks, because its log may be an old copy that lacks acknowledged entries.
    async fn ask_peers(&self, rows: &[WriterRegistration], members: Membership) -> Result<(), StopReason> {
        let key_peers = KeyPeers::new(self.context.peers.clone(), members);
        let lost = LostRecords::read(&**self.context.files, &log_dir(self.group_dir))
            .map_err(OpenGroupError::from)?;
        let objection = key_peers.find_objection(rows, claimed_last(self.log.last_id(), lost));
        match tokio::time::timeout(OBJECTION_TIMEOUT, objection).await {
            Ok(Some(Err(rejected))) => Err(registration_rejected(&rejected.reason, &rejected.message)),
            Ok(Some(Ok(())) | None) | Err(_) => Ok(()),
        }
    }

    /// The highest epochs of a key are reserved. A node may use them if the cluster replaced the key while the node was
    /// down. Returns the active keys in the sidecar that need a reserved epoch and meet this condition.
    async fn replaced_keys(&self, found: Option<&DurableSidecar>, members: &Membership) -> BTreeSet<KeyId> {
        let Some(sidecar) = found.map(DurableSidecar::sidecar) else { return BTreeSet::new() };
        let active = Purpose::ALL.map(|purpose| sidecar.active.get(purpose));
        let reserved = |key: &KeyId| {
            sidecar.keys.get(key).is_some_and(|entry| entry.epoch >= LocalEpoch::RESERVED_ABOVE)
        };
        let used_up: Vec<_> = active.into_iter().filter(reserved).collect();
        if used_up.is_empty() {
            return BTreeSet::new();
        }
        let key_peers = KeyPeers::new(self.context.peers.clone(), members.clone());
        let newer = key_peers.purposes_of_newer_keys(&sidecar.keys).await;
        let is_replaced = |key: &KeyId| sidecar.keys.get(key).is_some_and(|old| newer.contains(&old.purpose));
        used_up.into_iter().filter(is_replaced).collect()
    }

    fn check<'a>(
        &self,
        file: SidecarFile,
        found: Option<DurableSidecar>,
        stored: &StoredGroup,
        store_and_log: StoreAndLog<'a>,
        replaced: BTreeSet<KeyId>,
    ) -> Result<CheckedStart<'a>, StopReason> {
        let me = self.context.config.node_name.full_id();
        file.probe()?;
        check_short_ids(me, &stored.membership)?;
        let exhausted = match self.context.config.encryption.accept_exhausted_epoch {
            true => ExhaustedEpochPolicy::Accept,
            false => ExhaustedEpochPolicy::Refuse,
        };
        let start =
            NodeStart { file, store_and_log, random: self.context.random.clone(), exhausted, replaced };
        let checked = start.check(found.clone())?;
        self.check_store_id(&stored.membership)?;
        if found.is_some() && self.log.vote().is_none() {
            return Err(refusal::log_lost());
        }
        if exhausted == ExhaustedEpochPolicy::Refuse {
            check_exhausted(found.as_ref(), stored)?;
        }
        check_behind(found.as_ref(), &stored.applied.state)?;
        check_cutovers(&stored.applied.state, stored.snapshot.as_ref().map(|head| &head.applied.state))?;
        Ok(checked)
    }

    /// Fails if the membership lists this node with a different store id.
    fn check_store_id(&self, membership: &Membership) -> Result<(), StopReason> {
        let own = self.context.identity.store_id();
        match membership.by_name(&self.context.config.node_name) {
            Some(member) if member.store_id != own => Err(refusal::rolled_back(format!(
                "the membership lists {} with store {}, but this directory is store {own}",
                member.name, member.store_id
            ))),
            _ => Ok(()),
        }
    }
}

fn stage_with_keys(state: &GroupState) -> Option<&'static str> {
    let stage = state.control.as_deref()?.stage;
    stage.bootstrap().map(|_| stage.as_str())
}
