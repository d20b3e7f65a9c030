//! A node stops after it has received a snapshot, and before the Raft library has truncated the log. After the restart,
//! the log can contradict the snapshot.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use elastickv_engine::model::ModelEngine;
use elastickv_fsm::{AppliedState, GroupTables};
use elastickv_log::{LogEntry, Vote};
use elastickv_sys::clock::SystemClock;
use elastickv_sys::random::SystemRandom;
use elastickv_test_support::memory_files::MemoryFiles;
use elastickv_types::Term;

use super::*;
use crate::group::{CopyRequest, CopyResponse};
use crate::member::Member;
use crate::peer_transport::{
    AppendAnswer, AppendCall, ChunkSource, PeerTransport, SnapshotOffer, TakeLeadershipCall, TransportFuture,
    VoteAnswer, VoteCall,
};
use crate::tests::single_member_record;
use crate::tests::{log_id, member, open_replica};

const GROUP: GroupId = GroupId::CONTROL;
const DIR: &str = "/group";
/// The last entry in the received snapshot.
const SNAPSHOT: LogId = LogId::new(Term::new(2), LogIndex::new(5));
const TIMEOUT: Duration = Duration::from_secs(30);

/// A transport that never answers. The group in these tests has only one member.
#[derive(Debug)]
struct NoPeers;

type Never<T> = TransportFuture<'static, T>;

impl PeerTransport for NoPeers {
    fn append(&self, _: GroupId, _: &Member, _: AppendCall, _: Duration) -> Never<AppendAnswer> {
        Box::pin(pending())
    }

    fn vote(&self, _: GroupId, _: &Member, _: VoteCall, _: Duration) -> Never<VoteAnswer> {
        Box::pin(pending())
    }

    fn copy(&self, _: GroupId, _: &Member, _: CopyRequest, _: Duration) -> Never<CopyResponse> {
        Box::pin(pending())
    }

    fn entries(
        &self,
        _: GroupId,
        _: &Member,
        _: crate::EntriesRequest,
        _: Duration,
    ) -> Never<crate::EntriesResponse> {
        Box::pin(pending())
    }

    fn pre_vote(&self, _: GroupId, _: &Member, _: VoteCall, _: Duration) -> Never<VoteAnswer> {
        Box::pin(pending())
    }

    fn take_leadership(&self, _: GroupId, _: &Member, _: TakeLeadershipCall) -> Never<Result<(), String>> {
        Box::pin(pending())
    }

    fn snapshot(&self, _: GroupId, _: &Member, _: SnapshotOffer, _: ChunkSource) -> Never<Vote> {
        Box::pin(pending())
    }
}

/// Creates the files of a node that has received a snapshot. `terms` lists the term of each log entry, from index 0.
fn files_with_log(terms: &[u64]) -> SharedFiles {
    let files: SharedFiles = MemoryFiles::shared();
    let log = open_log(&files, Path::new(DIR), GROUP, &GroupConfig::default()).unwrap();
    let vote = Vote { term: Term::new(3), voted_for: Some(member("n1").id()), committed: false };
    log.save_vote(vote, Box::new(drop));
    let ids = (0..).zip(terms).map(|(index, term)| log_id(*term, index));
    log.append(ids.map(|id| LogEntry::new(id, Bytes::new())).collect(), Box::new(drop)).unwrap();
    log.close().unwrap();

    let sender = open_replica(GROUP, Arc::new(ModelEngine::default()), NodeKeys::none());
    let applied = AppliedState { last: Some(SNAPSHOT), ..sender.applied() };
    sender.switch(applied, single_member_record(&member("n1"), SNAPSHOT), GroupTables::default()).unwrap();
    let dir = snapshots::dir(Path::new(DIR));
    let received = Snapshots::open(GROUP, &dir, files.clone(), SystemRandom::shared(), 0).unwrap();
    received.build(&sender, 0).unwrap();
    files
}

async fn start(files: &SharedFiles) -> GroupHandle {
    prepare(files).unwrap().start().await.unwrap()
}

fn prepare(files: &SharedFiles) -> Result<PreparedGroup, OpenGroupError> {
    let config = GroupConfig {
        heartbeat: Duration::from_millis(40),
        election_timeout: Duration::from_millis(400),
        ..GroupConfig::default()
    };
    PreparedGroup::open(GroupParts {
        group: GROUP,
        me: member("n1").id(),
        dir: DIR.into(),
        engine: Arc::new(ModelEngine::default()),
        log: open_log(files, Path::new(DIR), GROUP, &config).unwrap(),
        keys: NodeKeys::none(),
        files: files.clone(),
        clock: SystemClock::shared(),
        random: SystemRandom::shared(),
        transport: Arc::new(NoPeers),
        config,
    })
}

#[test]
fn a_node_adopts_the_term_of_a_snapshot_from_another_member() {
    let files = files_with_log(&[1, 1]);
    let log = open_log(&files, Path::new(DIR), GROUP, &GroupConfig::default()).unwrap();
    log.save_vote(Vote { term: Term::new(1), voted_for: None, committed: true }, Box::new(drop));
    log.close().unwrap();
    assert_eq!(prepare(&files).unwrap().parts.log.vote().unwrap().term, SNAPSHOT.term);
}

#[test]
fn an_empty_store_does_not_start_from_a_snapshot_without_rows() {
    let (files, dir) = (files_with_log(&[1, 1, 2, 2, 2, 2, 2]), snapshots::dir(Path::new(DIR)));
    let snapshot = dir.join(&files.list(&dir).unwrap()[0]);
    files.rename(&snapshot, &snapshot.with_extension("head")).unwrap();
    assert!(matches!(prepare(&files), Err(OpenGroupError::StoreBehindLog { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_starts_if_its_log_contradicts_a_received_snapshot() {
    for terms in [&[1, 1, 1, 1, 1, 1, 1][..], &[1, 1, 3, 3, 3, 3, 3], &[1, 1, 3]] {
        let group = start(&files_with_log(terms)).await;
        let applied = group.wait_applied(SNAPSHOT.index.next());
        tokio::time::timeout(TIMEOUT, applied).await.unwrap().unwrap();
        assert_eq!(group.inner.log.id_at(SNAPSHOT.index), Some(SNAPSHOT), "{terms:?}");
        group.shutdown().await.unwrap();
    }
}

/// The entries after the snapshot must stay, because a majority may have acknowledged them.
#[tokio::test(flavor = "multi_thread")]
async fn entries_that_follow_a_received_snapshot_stay_in_the_log() {
    let group = start(&files_with_log(&[1, 1, 2, 2, 2, 2, 2])).await;
    let next = LogId::new(SNAPSHOT.term, SNAPSHOT.index.next());
    assert_eq!(group.inner.log.id_at(next.index), Some(next));
    group.shutdown().await.unwrap();
}
