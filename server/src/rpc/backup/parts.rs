//! Takes the snapshots of a backup. If data groups own keys, all snapshots are consistent at one timestamp (ADR 51).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{BackupCoverage, SnapshotBytes, SnapshotForBackup, SnapshotId};
use elastickv_fsm::{GroupState, Ownership};
use elastickv_store::{Call, Group, Procedure, Requester, StoreError};
use elastickv_txn::{ReadAt, ReadFailure};
use elastickv_types::{GroupId, LogId, LogIndex, NodeName, Timestamp};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tonic::Code;

use crate::error_response::ErrorResponse;
use crate::node::Node;

/// An attempt is repeated if a move ends between the starts of two snapshots, or if the keys change.
const MAX_ATTEMPTS: usize = 10;
/// A snapshot of a large group takes long. The caller of the backup sets the real time limit.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long a part waits for its transfer to begin. Meanwhile, the DEKs of its rows cannot be retired.
const RESERVATION_TIME: Duration = Duration::from_secs(600);

/// A snapshot that a node offers.
#[derive(Debug, Serialize, Deserialize)]
pub struct Part {
    pub group: GroupId,
    pub node: NodeName,
    pub id: [u8; 16],
    pub bytes: u64,
    pub crc32c: u32,
    pub last: LogId,
    ownership: Ownership,
    oldest: Timestamp,
    control_index: Option<LogIndex>,
}

/// Why a node could not take a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub struct PartFailure {
    code: i32,
    reason: String,
    message: String,
}

#[derive(Debug)]
pub struct PreparedBackup {
    /// `None` if the only part contains all keys.
    pub read_ts: Option<Timestamp>,
    pub parts: Vec<Part>,
}

#[derive(Clone, Debug)]
pub struct BackupParts {
    node: NodeName,
    /// The latest part of each group, until its transfer begins. The open file stays readable, even if the balancer
    /// causes a newer snapshot or removes the replica.
    reserved: Arc<Mutex<BTreeMap<GroupId, (SnapshotId, SnapshotBytes)>>>,
}

impl BackupParts {
    pub fn register(node: &Node) -> Arc<Self> {
        let parts = Arc::new(Self { node: node.config.node_name.clone(), reserved: Arc::default() });
        node.store.register(parts.clone());
        parts
    }

    /// This node must be the leader of the control group, and must have applied all acknowledged writes.
    pub async fn prepare(&self, node: &Node) -> Result<PreparedBackup, ErrorResponse> {
        if !node.store.groups().catalog().is_distributed() {
            let snapshot = node.control_group().prepare_backup().await.map_err(ErrorResponse::snapshot)?;
            if snapshot.head.applied.state.ownership.serves_all() {
                return Ok(PreparedBackup { read_ts: None, parts: vec![self.describe(&snapshot)] });
            }
        }
        for _ in 0..MAX_ATTEMPTS {
            if let Some(prepared) = self.try_distributed(node).await? {
                return Ok(prepared);
            }
            tracing::info!("repeating the snapshots of a backup, because ranges or keys have changed");
        }
        let text = "ranges or keys changed during every attempt; pause the balancer, and repeat the backup";
        Err(ErrorResponse::new(Code::Internal, "SnapshotFailed", text))
    }

    /// Returns `None` if the snapshots do not form a complete backup.
    async fn try_distributed(&self, node: &Node) -> Result<Option<PreparedBackup>, ErrorResponse> {
        let (store, control) = (&node.store, node.control_group());
        let failed = |error| ErrorResponse::store(control, error);
        let at = store.begin(Requester::INTERNAL, ReadAt::Newest).await.map_err(failed)?;
        let groups: Vec<_> =
            [GroupId::CONTROL].into_iter().chain(store.groups().catalog().groups_in_use()).collect();
        // All snapshots begin at the same time, so that few moves can end between them.
        let parts = try_join_all(groups.into_iter().map(|group| async move {
            let part = store.call_group(self, group, &at, SNAPSHOT_TIMEOUT).await.map_err(failed)?;
            part.map_err(|PartFailure { code, reason, message }| {
                ErrorResponse::new(code.into(), reason, message)
            })
        }))
        .await?;
        control.wait_for_acknowledged_writes().await.map_err(|error| ErrorResponse::group(control, error))?;
        // If the keys have not changed since the snapshot of the control group, it has the keys of all parts.
        let has_all_keys =
            parts.first().is_some_and(|part| part.control_index == control_index(&control.applied().state));
        let coverage = BackupCoverage::of(&parts.iter().map(|part| (part.group, &part.ownership)).collect());
        let is_complete =
            has_all_keys && coverage.missing.is_empty() && parts.iter().all(|part| part.oldest <= at);
        Ok(is_complete.then_some(PreparedBackup { read_ts: Some(at), parts }))
    }

    fn describe(&self, snapshot: &SnapshotForBackup) -> Part {
        let state = &snapshot.head.applied.state;
        Part {
            group: snapshot.head.group,
            node: self.node.clone(),
            id: *snapshot.id.as_bytes(),
            bytes: snapshot.bytes,
            crc32c: snapshot.crc32c,
            last: snapshot.last,
            ownership: (*state.ownership).clone(),
            oldest: state.oldest,
            control_index: control_index(state),
        }
    }

    fn reserve(&self, snapshot: SnapshotForBackup) {
        let (parts, group, id) = (self.clone(), snapshot.head.group, snapshot.id);
        self.reserved.lock().insert(group, (id, snapshot.content));
        elastickv_sys::task::spawn(async move {
            tokio::time::sleep(RESERVATION_TIME).await;
            parts.take_reserved(group, id);
        });
    }

    pub fn take_reserved(&self, group: GroupId, id: SnapshotId) -> Option<SnapshotBytes> {
        let mut reserved = self.reserved.lock();
        reserved.get(&group).filter(|(reserved, _)| *reserved == id)?;
        reserved.remove(&group).map(|(_, content)| content)
    }
}

/// Waits until this node has applied all commits of the group up to `at`. Later commits get higher timestamps.
async fn close_timestamp(group: &Group, at: Timestamp) -> Result<(), ReadFailure> {
    group.advance_time(at).await?;
    group.begin(ReadAt::Timestamp(at)).await?;
    group.group().wait_for_acknowledged_writes().await?;
    Ok(group.group().wait_for_state(|state| state.transactions.settled_up_to() >= at).await?)
}

fn control_index(state: &GroupState) -> Option<LogIndex> {
    state.control.as_deref()?.control_index
}

impl Procedure for BackupParts {
    const NAME: &'static str = "backup.part";
    type Request = Timestamp;
    type Response = Result<Part, PartFailure>;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        at: &Timestamp,
    ) -> Result<Self::Response, StoreError> {
        close_timestamp(group, *at).await?;
        Ok(match group.group().prepare_backup().await {
            Ok(snapshot) => {
                let part = self.describe(&snapshot);
                self.reserve(snapshot);
                Ok(part)
            }
            Err(error) => {
                let ErrorResponse { code, reason, message, .. } = ErrorResponse::snapshot(error);
                let message = format!("group {} on {}: {message}", group.id(), self.node);
                Err(PartFailure { code: code.into(), reason: reason.into_owned(), message })
            }
        })
    }
}
