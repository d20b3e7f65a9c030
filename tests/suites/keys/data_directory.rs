//! Access to the data directory of a stopped node. Tests can read the sidecar, or add keys to the store as if the
//! cluster had created those keys.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use elastickv_crypto::KeyMaterial;
use elastickv_engine::{Engine, LsmEngine, LsmOptions};
use elastickv_fsm::{
    ActorName, ApplyBatch, BootstrapStep, Cohort, Command, CommandOrigin, EncryptionWriter, EntryForm,
    EntryHeader, FinishedBatch, GroupKeyspaces, GroupStore, KeyWrapping, NewKey, OperationCommand,
    OperationKind, OperationPhase, OperationStep, PlanningRules, ReasonText, StepCommand, UnixMillis, plan,
    read_applied, read_tables,
};
use elastickv_kek::{Kek, KekUri};
use elastickv_keyring::{
    ActiveKeys, KeyState, LoadMark, LoadRecord, Sidecar, SidecarFile, SidecarKey, SidecarOwner,
};
use elastickv_mvcc::CleartextCipher;
use elastickv_sys::files::SystemFiles;
use elastickv_sys::random::SystemRandom;
use elastickv_tests::cluster::Node;
use elastickv_types::{
    ClusterId, FullNodeId, GroupId, KeyId, LoadToken, LocalEpoch, LogIndex, OperationId, Purpose,
};

pub const STORAGE: u32 = 305_419_896;
pub const RAFT: u32 = 2_596_069_104;

pub struct DataDirectory {
    pub path: PathBuf,
    node: String,
}

pub fn key(raw: u32) -> KeyId {
    KeyId::from_u32(raw).expect("the id is not zero")
}

impl DataDirectory {
    pub fn of(node: &Node) -> Self {
        Self { path: node.data_dir.clone(), node: node.name.clone() }
    }

    pub fn sidecar_path(&self) -> PathBuf {
        self.path.join("encryption/keys.json")
    }

    pub fn log_mark_path(&self) -> PathBuf {
        self.path.join("groups/1/log-load")
    }

    /// Returns the token that identifies the node's last start.
    pub fn token(&self) -> Result<LoadToken> {
        let bytes = std::fs::read(self.log_mark_path()).context("the log has no load mark")?;
        let mark = LoadRecord::decode(&bytes)?.mark;
        ensure!(matches!(mark, LoadMark::Settled { .. }), "the last start was not completed: {mark:?}");
        Ok(mark.token())
    }

    fn cluster(&self) -> Result<ClusterId> {
        let identity: serde_json::Value =
            serde_json::from_slice(&std::fs::read(self.path.join("identity.json"))?)?;
        Ok(serde_json::from_value(identity["cluster_id"].clone())?)
    }

    pub fn sidecar_file(&self) -> Result<SidecarFile> {
        let owner = SidecarOwner { node: self.node.parse()?, cluster: Some(self.cluster()?) };
        Ok(SidecarFile::of(SystemFiles::shared(), &self.path, owner))
    }

    pub fn sidecar(&self) -> Result<Sidecar> {
        let recorded = self.sidecar_file()?.load()?.context("the node has no sidecar")?;
        Ok(recorded.sidecar().clone())
    }

    pub fn write_sidecar(&self, sidecar: Sidecar) -> Result<()> {
        self.sidecar_file()?.save(None, sidecar)?;
        Ok(())
    }

    pub fn epochs(&self) -> Result<Vec<u16>> {
        Ok(self.sidecar()?.keys.values().map(|key| key.epoch.get()).collect())
    }

    /// Add both keys, wrapped by this KEK, and enable the encryption of rows.
    pub async fn add_keys(&self, kek: &Path) -> Result<()> {
        let kek = Kek::open(&KekUri::File(kek.to_owned()), SystemRandom::shared())?;
        let token = self.token()?;
        let writer =
            EncryptionWriter { node: FullNodeId::of_name(&self.node), epoch: LocalEpoch::ZERO, token };
        let (storage, storage_row) = self.key(&kek, STORAGE, Purpose::Storage, writer).await?;
        let (raft, raft_row) = self.key(&kek, RAFT, Purpose::Raft, writer).await?;
        let applied = self.apply_commands(storage, raft)?;
        self.write_sidecar(Sidecar {
            cluster: self.cluster()?,
            node: self.node.parse()?,
            load: LoadMark::Settled { token },
            applied,
            storage_cutover: Some(applied),
            raft_cutovers: Default::default(),
            active: ActiveKeys { storage: key(STORAGE), raft: key(RAFT) },
            epoch_floor: None,
            keys: [(key(STORAGE), storage_row), (key(RAFT), raft_row)].into(),
        })
    }

    async fn key(
        &self,
        kek: &Kek,
        id: u32,
        purpose: Purpose,
        writer: EncryptionWriter,
    ) -> Result<(NewKey, SidecarKey)> {
        let material = KeyMaterial::generate(key(id), purpose, |bytes| bytes.fill_with(rand::random));
        let deadline = tokio::time::Instant::now() + Duration::from_secs(5);
        let wrapped = kek.wrap(self.cluster()?, &material, deadline).await?;
        let commitment = material.commitment();
        let new = NewKey {
            id: key(id),
            wrapping: KeyWrapping::new(wrapped.key.clone(), wrapped.by.clone())
                .context("invalid KEK label")?,
            commitment,
            created: UnixMillis::new(1),
            cohort: Cohort::new(vec![writer]).context("one writer")?,
        };
        let row = SidecarKey {
            purpose,
            state: KeyState::Active,
            wrapped: wrapped.key,
            commitment,
            created: jiff::Timestamp::UNIX_EPOCH,
            epoch: writer.epoch,
            token: writer.token,
            kek: wrapped.by,
        };
        Ok((new, row))
    }

    /// Apply the commands of the operation directly to the store. The commands get the index of the last applied entry.
    fn apply_commands(&self, storage: NewKey, raft: NewKey) -> Result<LogIndex> {
        let engine = LsmEngine::open(&self.path.join("groups/1/state"), LsmOptions::default())?;
        let engine: Arc<dyn Engine> = Arc::new(engine);
        let keyspaces = GroupKeyspaces::new(GroupId::CONTROL);
        let applied = read_applied(&*engine.view()?, &keyspaces)?;
        let at = applied.last.context("the store has applied no entry")?.index;
        let membership = applied.state.membership.context("the store contains no membership")?;
        let tables = read_tables(&*engine.view()?, &keyspaces, applied.generation)?;
        let store = GroupStore { keyspaces: &keyspaces, engine: &*engine, cipher: &CleartextCipher };
        let mut batch = ApplyBatch::new(store, applied, tables);
        let begin = OperationPhase::Begin {
            kind: OperationKind::EnableStorage,
            purpose: None,
            since: UnixMillis::new(1),
            deadline: UnixMillis::new(2),
            membership,
        };
        let step = |last, step| Command::Step(StepCommand { origin: origin(), last, step });
        let commands = [
            Command::Operation(OperationCommand { origin: origin(), phase: begin }),
            step(false, OperationStep::Bootstrap(Box::new(BootstrapStep { storage, raft, membership }))),
            step(true, OperationStep::EnableStorage { membership }),
        ];
        for command in commands {
            let header = EntryHeader { index: at, form: EntryForm::Clear };
            let decision = plan(batch.state(), &batch, PlanningRules::default(), header, command)?;
            ensure!(!decision.actions.is_empty(), "the command was rejected: {:?}", decision.answer);
            batch.perform(decision.actions)?;
        }
        let FinishedBatch { batch, applied, .. } = batch.finish();
        engine.write(batch)?;
        engine.persist()?;
        let control = applied.state.control.ok_or_else(|| anyhow!("the store contains no control state"))?;
        control.control_index.context("the commands changed nothing")
    }
}

/// The id of the operation must contain a time.
fn origin() -> CommandOrigin {
    let mut operation = [7; 16];
    operation[..6].fill(0);
    (operation[6], operation[8]) = (0x70, 0x80);
    CommandOrigin {
        operation: OperationId::from_bytes(operation),
        actor: ActorName::truncated("test"),
        reason: ReasonText::truncated("test data"),
        at: UnixMillis::new(1),
    }
}
