//! Backups with several parts.

use elastickv_fsm::{CommitPosition, Ownership, SnapshotReader, SnapshotSection};
use elastickv_mvcc::{CleartextCipher, LockKey};
use elastickv_types::{MoveId, RequestId, Span, SpanSet};

use super::*;
use crate::backup::{Manifest, manifest};

const READ_TS: u64 = 20;

/// The snapshot of a group. It has the versions 10, 20 and 30 of the keys "a" to "d", whether it owns them or not.
struct Part {
    group: u64,
    owned: &'static [(&'static str, &'static str)],
    oldest: u64,
}

const CONTROL: Part = Part { group: 1, owned: &[("b", "c")], oldest: 3 };
const DATA: Part = Part { group: 2, owned: &[("", "b"), ("c", "")], oldest: 5 };

impl Part {
    fn write(&self, dir: &Path) -> Vec<u8> {
        let (group, mut owned) = (GroupId::from_u64(self.group).unwrap(), SpanSet::default());
        self.owned
            .iter()
            .for_each(|&(start, end)| owned.insert(&Span { start: start.into(), end: end.into() }));
        let mut applied = AppliedState::new(group);
        applied.last = Some(LogId::new(Term::new(1), LogIndex::new(50)));
        applied.state.ownership =
            Arc::new(Ownership { owned, last_move: Some(MoveId::new(1)), ..Ownership::initial(group) });
        applied.state.oldest = Timestamp::from_u64(self.oldest);
        let head = SnapshotHead { group, applied, membership: Default::default(), keyring_version: None };
        let path = dir.join(format!("{group}.snap"));
        let mut writer = SnapshotWriter::create(&SystemFiles, &path, &head).unwrap();
        let body = [self.group as u8];
        let value =
            CleartextCipher.encrypt(b"", RowDraft { tombstone: false, expire_at: 0, body: &body }).unwrap();
        for commit_ts in [READ_TS, READ_TS + 1] {
            let first =
                CommitPosition { commit_ts: Timestamp::from_u64(commit_ts), index: LogIndex::new(99) };
            writer.request(&request(self.group, commit_ts), first).unwrap();
        }
        writer.lock(&LockKey::encode(b"a", Timestamp::from_u64(15), 1), &value).unwrap();
        for key in ["a", "b", "c", "d"] {
            for commit_ts in [30, 20, 10] {
                writer.row(&RowKey::encode(key.as_bytes(), Timestamp::from_u64(commit_ts)), &value).unwrap();
            }
        }
        writer.finish().unwrap();
        fs::read(path).unwrap()
    }
}

fn request(group: u64, commit_ts: u64) -> RequestId {
    RequestId::from_bytes([0, 0, 0, 0, group as u8, commit_ts as u8, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, 0])
}

fn create(source: &Source, parts: &[Part], read_ts: Option<u64>) -> Result<PathBuf, BackupError> {
    let (work, dir) = (tempfile::tempdir().unwrap(), source.dir.path().join("distributed"));
    let template = source.plan().parts.remove(0);
    let planned =
        |part: &Part| BackupPart { group_id: GroupId::from_u64(part.group).unwrap(), ..template.clone() };
    let read_ts = read_ts.map(Timestamp::from_u64);
    let plan = BackupPlan { parts: parts.iter().map(planned).collect(), read_ts, ..source.plan() };
    let partial = UnfinishedBackup::create(SystemFiles::shared(), &dir, plan)?;
    for part in parts {
        partial.open_part(&planned(part))?.append(&part.write(work.path()))?;
    }
    partial.finish(RateLimiter::unlimited(), &ProgressCounter::default()).map(|_| dir)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_takes_the_owned_versions_up_to_the_timestamp() {
    let source = Source::new().await;
    let backup =
        verify(SystemFiles::shared(), &create(&source, &[CONTROL, DATA], Some(READ_TS)).unwrap()).unwrap();
    let dir = source.dir.path().join("node");
    restoring::restore(SystemFiles::shared(), &source, &backup, &dir).await.unwrap();
    let seed = fs::read_dir(dir.join("groups/1/snapshots")).unwrap().next().unwrap().unwrap().path();
    let mut reader = SnapshotReader::open(&SystemFiles, &seed, GroupId::CONTROL).unwrap();
    let state = reader.head().applied.state.clone();
    assert!(state.ownership.serves_all());
    assert_eq!(
        [state.oldest, state.last_commit_ts, state.ceiling].map(Timestamp::get),
        [5, READ_TS, READ_TS]
    );
    let Some(SnapshotSection::Requests(requests)) = reader.next_section().unwrap() else {
        panic!("no requests")
    };
    let requests = requests.iter().map(|(id, first)| (*id, first.index.get()));
    assert!(requests.eq([(request(1, READ_TS), 50), (request(2, READ_TS), 50)]));
    let Some(SnapshotSection::Rows(rows)) = reader.next_section().unwrap() else { panic!("no rows") };
    let rows = rows.map(|(key, value)| {
        let RowKey { user_key, commit_ts } = RowKey::decode(&key).unwrap();
        format!("{}@{} of {}", user_key[0] as char, commit_ts.get(), value.last().unwrap())
    });
    let expected = "a@20 of 2, a@10 of 2, b@20 of 1, b@10 of 1, c@20 of 2, c@10 of 2, d@20 of 2, d@10 of 2";
    assert_eq!(rows.collect::<Vec<_>>().join(", "), expected);
}

#[tokio::test]
async fn a_backup_that_lacks_keys_or_versions_is_not_finished() {
    let source = Source::new().await;
    let (with_gap, compacted) = (Part { owned: &[("c", "")], ..DATA }, Part { oldest: READ_TS + 1, ..DATA });
    for (parts, read_ts) in [
        (&[CONTROL, with_gap][..], Some(READ_TS)),
        (&[CONTROL, compacted], Some(READ_TS)),
        (&[CONTROL], None),
    ] {
        assert!(matches!(create(&source, parts, read_ts), Err(BackupError::RangesMissing { .. })));
    }
}

#[tokio::test]
async fn verification_covers_the_parts_of_data_groups() {
    let source = Source::new().await;
    let dir = create(&source, &[CONTROL, DATA], Some(READ_TS)).unwrap();
    let original = Manifest::read(&SystemFiles, &dir).unwrap();
    let verify_with = |change: fn(&mut Manifest)| {
        let mut changed = original.clone();
        change(&mut changed);
        fs::write(dir.join(manifest::FILE), changed.text().unwrap()).unwrap();
        verify(SystemFiles::shared(), &dir).map(|verified| verified.counts.rows)
    };
    assert_eq!(verify_with(|_| {}).unwrap(), 24);
    assert!(matches!(verify_with(|it| it.groups.truncate(1)), Err(BackupError::RangesMissing { .. })));
    assert!(matches!(verify_with(|it| it.groups[1].spans = None), Err(BackupError::OtherBackup { .. })));
    assert!(matches!(verify_with(|it| it.groups[1].rows += 1), Err(BackupError::OtherBackup { .. })));
    fs::write(dir.join("group-2.snap"), "short").unwrap();
    assert!(matches!(verify_with(|_| {}), Err(BackupError::Truncated { .. })));
}
