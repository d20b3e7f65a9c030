//! `encryption resync-sidecar`
//!
//! Recreates the sidecar (the node's file of wrapped keys). The keys come from the node's own store. If the store
//! cannot be read, the keys come from the leader. An encrypted store needs `--kek`. Without that, the keys come from the
//! key hints, or from the leader if it has newer ones.
//!
//! The sidecar also contains the node's epochs (restart counters that keep nonces unique). The leader may have the only
//! record of the latest epochs. So the command also asks the leader for the epochs, if the leader is reachable.

use std::collections::BTreeMap;

use bytes::Bytes;
use elastickv_keyring::{KeyState, KeyTable, KeyTableEntry};
use elastickv_offline::{DataDir, LocalKeyStateError, ReplicatedKeyTable, ResyncError};
use elastickv_proto::v1;
use elastickv_sys::random::SystemRandom;
use elastickv_types::{
    ClusterId, Commitment, GroupId, KekLabel, KeyId, LocalEpoch, LogIndex, Purpose, WrappedKey,
};

use super::args::ResyncArgs;
use super::reports::ResyncReport;
use crate::client::{CallPlan, Session, encryption_rpc};
use crate::error::{CliError, Code};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::leader::leader_target;
use crate::runner::offline::{lock_data_dir, open_kek, unlock_files, with_progress};

type LeaderKeyState = (ReplicatedKeyTable, BTreeMap<KeyId, LocalEpoch>);

/// `named` is true if the operator gave the endpoints of the cluster.
pub(crate) async fn run(session: &Session, args: &ResyncArgs, named: bool) -> CommandResult<ResyncReport> {
    let mut dir = lock_data_dir(session, &args.data_dir)?;
    unlock_files(&mut dir, open_kek(&args.keks)?.as_ref()).await?;
    let reading = "reading the state of the node";
    let (local_state, dir) =
        with_progress(session, reading, move |_| dir.local_key_state().map(|local_state| (local_state, dir)))
            .await??;
    let leader = if named { Some(query_leader(session, &dir).await?) } else { None };
    session.note_unchecked("whether the keys are complete, and whether the disk has room for the file");
    session.preview([
        format!("the sidecar of {} is recreated, unless it is intact and current", dir.identity().node),
        "a copy of the old file is kept".to_owned(),
    ])?;
    session.progress().say("writing the sidecar");
    let (outcome, source) = dir.resync(&local_state, leader, SystemRandom::shared())?;
    let report = ResyncReport::of(&args.data_dir, &outcome, source, named);
    Ok(CommandOutput::changed(report, !outcome.in_order))
}

async fn query_leader(session: &Session, dir: &DataDir) -> Result<LeaderKeyState, CliError> {
    session.progress().say("querying the leader");
    // Reading the local state may have taken a long time.
    session.begin_step();
    let survey = session.survey_with_leader().await?;
    let (identity, cluster) = (dir.identity(), dir.cluster());
    let request = v1::SidecarStateRequest {
        node_name: identity.node.to_string(),
        store_id: Bytes::copy_from_slice(identity.store.as_bytes()),
        expected_cluster_id: Bytes::copy_from_slice(cluster.as_bytes()),
    };
    let plan = CallPlan::read(leader_target(&survey));
    let response = session.call(plan, &request, encryption_rpc::sidecar_state).await?.message;
    of_wire(&response, cluster)
        .ok_or_else(|| CliError::new(Code::Unexpected, "this build does not understand the leader's answer"))
}

/// Returns `None` if the response is invalid.
fn of_wire(response: &v1::SidecarStateResponse, cluster: ClusterId) -> Option<LeaderKeyState> {
    let (mut keys, mut registered) = (BTreeMap::new(), BTreeMap::new());
    for key in &response.keys {
        let id = KeyId::from_u32(key.key_id)?;
        keys.insert(id, key_of_wire(key)?);
        if let Some(epoch) = key.registered_epoch {
            registered.insert(id, LocalEpoch::from_wire(epoch).ok()?);
        }
    }
    let cutover =
        |cutover: &v1::Cutover| Some((GroupId::from_u64(cutover.group_id)?, LogIndex::new(cutover.index?)));
    let table = KeyTable {
        cluster: ClusterId::from_slice(&response.cluster_id).filter(|id| *id == cluster)?,
        index: LogIndex::new(response.control_index),
        storage_cutover: response.storage_index.map(LogIndex::new),
        keys,
        retired: BTreeMap::new(),
    };
    let cutovers = response.cutovers.iter().map(cutover).collect::<Option<_>>()?;
    Some((ReplicatedKeyTable { table, cutovers }, registered))
}

fn key_of_wire(key: &v1::SidecarKey) -> Option<KeyTableEntry> {
    let kek = key.kek.clone()?;
    Some(KeyTableEntry {
        purpose: match key.purpose() {
            v1::Purpose::Unspecified => return None,
            v1::Purpose::Storage => Purpose::Storage,
            v1::Purpose::Raft => Purpose::Raft,
        },
        state: match key.state() {
            v1::KeyState::Installed => KeyState::Installed,
            v1::KeyState::Active => KeyState::Active,
            v1::KeyState::Retiring => KeyState::Retiring,
            v1::KeyState::Closed => KeyState::Closed,
            v1::KeyState::Unspecified | v1::KeyState::Retired => return None,
        },
        index: LogIndex::new(key.created_index),
        created: jiff::Timestamp::from_millisecond(i64::try_from(key.created_ms).ok()?).ok()?,
        wrapped: WrappedKey::new(key.wrapped.clone())?,
        commitment: Commitment::new(key.commitment.as_ref().try_into().ok()?),
        kek: KekLabel { provider: kek.provider, key: kek.key, version: kek.version },
        registered: None,
    })
}

impl From<ResyncError> for CliError {
    fn from(error: ResyncError) -> Self {
        let found = |code| CliError::new(code, error.to_string());
        match &error {
            ResyncError::NoKeyTable { .. } => found(Code::OwnStateUnreadable),
            ResyncError::LocalKeyState(state) if !state.is_damage() => found(Code::LocalFile),
            ResyncError::LocalKeyState(LocalKeyStateError::Log(_)) => found(Code::LogUnfit),
            // The unreadable data may contain epochs that the leader does not know. So asking the leader is not enough.
            ResyncError::LocalKeyState(_) => {
                found(Code::OwnStateUnreadable).hint(Code::DataDirRolledBack.entry().hint)
            }
            ResyncError::Keyring(error) => error.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use elastickv_datadir::{Identity, group_dir, log_dir, write_identity};
    use elastickv_sys::files::{OpenMode, SystemFiles};
    use elastickv_types::StoreId;

    use super::*;

    #[test]
    fn reports_a_damaged_log() {
        let (dir, files) = (tempfile::tempdir().unwrap(), SystemFiles::shared());
        let mut identity = Identity::new("n1".parse().unwrap(), StoreId::from_bytes([1; 16]));
        identity.cluster = Some((ClusterId::from_bytes([2; 16]), "demo".parse().unwrap()));
        write_identity(&SystemFiles, dir.path(), &identity).unwrap();
        let log = log_dir(&group_dir(dir.path(), GroupId::CONTROL));
        SystemFiles.create_dir_all(&log).unwrap();
        files.open(&log.join("1.log"), OpenMode::New).unwrap();
        let local_state = DataDir::open(files, dir.path()).unwrap().local_key_state();
        assert_eq!(CliError::from(local_state.unwrap_err()).code(), Code::LogUnfit);
    }

    fn response() -> v1::SidecarStateResponse {
        let kek = v1::Kek { provider: "file".into(), key: "kek".into(), version: "1".into() };
        let key = |key_id, purpose: v1::Purpose, registered_epoch| v1::SidecarKey {
            key_id,
            purpose: purpose.into(),
            state: v1::KeyState::Active.into(),
            wrapped: Bytes::from(vec![7; 60]),
            commitment: Bytes::from(vec![8; 32]),
            kek: Some(kek.clone()),
            registered_epoch,
            ..Default::default()
        };
        v1::SidecarStateResponse {
            cluster_id: Bytes::from(vec![1; 16]),
            control_index: 9,
            storage_index: None,
            keys: vec![key(1, v1::Purpose::Storage, Some(4)), key(2, v1::Purpose::Raft, None)],
            cutovers: vec![v1::Cutover { group_id: 1, index: Some(8) }],
        }
    }

    #[test]
    fn rejects_invalid_responses_of_the_leader() {
        let cluster = ClusterId::from_bytes([1; 16]);
        let (replicated, registered) = of_wire(&response(), cluster).unwrap();
        assert_eq!((replicated.table.keys.len(), replicated.cutovers.len(), registered.len()), (2, 1, 1));
        type Corruption = fn(&mut v1::SidecarStateResponse);
        let corruptions: [Corruption; 7] = [
            |response| response.cluster_id = Bytes::from(vec![2; 16]),
            |response| response.keys[0].key_id = 0,
            |response| response.keys[0].registered_epoch = Some(70_000),
            |response| response.keys[0].commitment = Bytes::new(),
            |response| response.keys[0].wrapped = Bytes::new(),
            |response| response.keys[0].purpose = 7,
            |response| response.cutovers[0].group_id = 0,
        ];
        for (number, corrupt) in corruptions.into_iter().enumerate() {
            let mut response = response();
            corrupt(&mut response);
            assert!(of_wire(&response, cluster).is_none(), "{number}");
        }
    }
}
