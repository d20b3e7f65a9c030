#![expect(clippy::disallowed_methods, reason = "the tests damage real files")]

use std::path::PathBuf;

use bytes::Bytes;
use elastickv_kek::{Kek, KekUri};
use elastickv_sys::random::SystemRandom;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{ClusterId, SpanSet, Timestamp};
use tempfile::TempDir;

use crate::*;

const START_MS: u64 = 1_800_000_000_000;

fn cluster(number: u8) -> ClusterId {
    ClusterId::from_bytes([number; 16])
}

fn ts(offset_ms: u64) -> Timestamp {
    Timestamp::from_unix_ms(START_MS + offset_ms)
}

struct Fixture {
    dir: TempDir,
    repository: Repository,
    kek: Option<Kek>,
}

impl Fixture {
    fn new(is_encrypted: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let repository = Repository::open(&Location::Directory(dir.path().to_owned())).unwrap();
        let kek = is_encrypted.then(|| new_kek(dir.path().join("kek")));
        Self { dir, repository, kek }
    }

    /// A full copy at `from`, and two increments of 10 seconds. The value of the key `k` is the time of its commit.
    async fn write(&self, cluster: ClusterId, from: u64, clock_leads: &[ClockLead]) -> Backup {
        let backup = Backup::create(self.repository.clone(), (cluster, ts(from), true), self.kek.as_ref());
        let (backup, mut summary) = (backup.await.unwrap(), Summary::default());
        for at in [from, from + 10_000, from + 20_000] {
            let row = BackupRow {
                key: "k".into(),
                commit_ts: ts(at),
                expire_at: 0,
                value: Some(format!("{at:08}").into()),
            };
            let digest = (at == from).then(|| Digest::of(std::slice::from_ref(&row)));
            let object = backup.write_rows(&[row], at == from).await.unwrap();
            let manifest = Manifest {
                after: summary.until,
                up_to: ts(at),
                objects: vec![object],
                digest,
                clock_leads: clock_leads.to_vec(),
                ..Manifest::default()
            };
            summary = backup.write_manifest(summary, &manifest).await.unwrap();
            backup.publish(summary).await.unwrap();
        }
        backup
    }

    /// Reads all objects that a moment needs, and returns the value of `k`.
    async fn read(&self, moment: Moment) -> Result<Bytes> {
        let description = self.repository.choose(None, moment).await?;
        let backup = Backup::open(self.repository.clone(), description, self.kek.as_ref()).await?;
        let contents = backup.contents(moment).await?;
        backup.verify(&contents, |_| async {}).await?;
        Ok(backup.values(&contents, &SpanSet::all()).await?.pop_first().unwrap().1.value.unwrap())
    }

    async fn newest(&self) -> Backup {
        let description = self.repository.choose(None, Moment::Newest).await.unwrap();
        Backup::open(self.repository.clone(), description, self.kek.as_ref()).await.unwrap()
    }

    fn files(&self, backup: &Backup) -> Vec<PathBuf> {
        let dir = self.dir.path().join(&backup.description().header.id);
        let entries = ["", "data", "keys", "manifests", "summaries"]
            .into_iter()
            .flat_map(|name| std::fs::read_dir(dir.join(name)))
            .flatten();
        entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_file()).collect()
    }
}

fn new_kek(path: PathBuf) -> Kek {
    elastickv_kek::file::generate(&path, &*SystemRandom::shared()).unwrap();
    Kek::open(&KekUri::File(path), SystemRandom::shared()).unwrap()
}

#[tokio::test]
async fn a_moment_selects_its_backup_and_its_versions() {
    let fixture = Fixture::new(true);
    assert_eq!(fixture.read(Moment::Newest).await.unwrap_err().kind, ErrorKind::TargetMissing);
    fixture.write(cluster(1), 0, &[]).await;
    fixture.write(cluster(1), 50_000, &[]).await;
    // An unfinished backup is ignored.
    Backup::create(fixture.repository.clone(), (cluster(1), ts(90_000), true), None).await.unwrap();
    for (moment, value) in [
        (Moment::Newest, "00070000"),
        (Moment::Time(START_MS), "00000000"),
        (Moment::Time(START_MS + 9_999), "00000000"),
        (Moment::Time(START_MS + 10_000), "00010000"),
        (Moment::Timestamp(ts(60_000).previous()), "00050000"),
    ] {
        assert_eq!(fixture.read(moment).await.unwrap(), value, "{moment:?}");
    }
    let error = fixture.read(Moment::Time(START_MS + 21_000)).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::OutsideWindow);
    assert!(error.message.ends_with(&time_text(START_MS + 20_000)), "{error}");
}

#[tokio::test]
async fn a_write_that_arrives_after_the_deletion_of_its_backup_blocks_no_restore() {
    let fixture = Fixture::new(true);
    fixture.write(cluster(1), 0, &[]).await;
    let abandoned =
        Backup::create(fixture.repository.clone(), (cluster(1), ts(5_000), true), None).await.unwrap();
    fixture.repository.delete(&abandoned.description().header.id).await.unwrap();
    abandoned.write_rows(&[BackupRow::tombstone("k".into())], true).await.unwrap();
    assert_eq!(fixture.read(Moment::Newest).await.unwrap(), "00020000");
}

#[tokio::test]
async fn a_missing_header_is_damage_only_if_the_backup_has_data() {
    let fixture = Fixture::new(true);
    let complete = fixture.write(cluster(1), 0, &[]).await;
    let begin = async |at| Backup::create(fixture.repository.clone(), (cluster(1), ts(at), true), None).await;
    let (partial, empty) = (begin(5_000).await.unwrap(), begin(6_000).await.unwrap());
    partial.write_rows(&[BackupRow::tombstone("k".into())], true).await.unwrap();
    for backup in [complete, partial, empty] {
        let dir = fixture.dir.path().join(&backup.description().header.id);
        std::fs::remove_file(dir.join("header.json")).unwrap();
    }
    let listed = fixture.repository.list().await.unwrap();
    let states = Vec::from_iter(listed.iter().map(|it| (it.description.is_err(), it.is_fragment)));
    assert_eq!(states, [(true, false), (true, false), (true, true)]);
}

/// The write with the timestamp 10,000 was acknowledged at the wall time 9,700.
#[tokio::test]
async fn a_wall_time_includes_the_writes_of_a_clock_that_was_ahead() {
    let fixture = Fixture::new(false);
    fixture.write(cluster(1), 0, &[ClockLead { at_ms: START_MS + 9_700, by_ms: 300 }]).await;
    assert_eq!(fixture.read(Moment::Time(START_MS + 9_699)).await.unwrap(), "00000000");
    assert_eq!(fixture.read(Moment::Time(START_MS + 9_701)).await.unwrap(), "00010000");
}

/// The older backup is intact, but no restore may fall back to it.
#[tokio::test]
async fn every_damaged_object_is_refused_by_name() {
    for is_encrypted in [true, false] {
        let fixture = Fixture::new(is_encrypted);
        let older = fixture.files(&fixture.write(cluster(1), 0, &[]).await);
        let files = fixture.files(&fixture.write(cluster(1), 50_000, &[]).await);
        assert_eq!(files.len(), 8 + usize::from(is_encrypted));
        for file in &files {
            let intact = std::fs::read(file).unwrap();
            let flip = |at: usize| [&intact[..at], &[intact[at] ^ 1], &intact[at + 1..]].concat();
            let mut cases = vec![None, Some(Vec::new()), Some(intact[..intact.len() - 1].to_vec())];
            cases.extend((0..intact.len()).step_by(7).map(flip).map(Some));
            let others = files.iter().chain(&older).filter(|other| *other != file);
            cases.extend(others.map(|other| Some(std::fs::read(other).unwrap())));
            for case in cases {
                case.map_or_else(|| std::fs::remove_file(file), |bytes| std::fs::write(file, bytes)).unwrap();
                let error = fixture.read(Moment::Newest).await.unwrap_err();
                // The random part in the name of a missing object may be unknown.
                let named = error.message.split(' ').next().unwrap();
                let path = file.to_str().unwrap();
                assert!(
                    error.is_damage() && (named == path || !file.exists() && path.starts_with(named)),
                    "{path}: {error}"
                );
            }
            std::fs::write(file, intact).unwrap();
        }
        fixture.read(Moment::Newest).await.unwrap();
    }
}

#[tokio::test]
async fn without_names_in_the_tags_swapped_objects_are_accepted() {
    SafetyRule::BackupObjectNames.set_disabled_in_thread(true);
    let fixture = Fixture::new(true);
    let mut files = fixture.files(&fixture.write(cluster(1), 0, &[]).await);
    files.retain(|file| file.parent().unwrap().ends_with("data"));
    std::fs::copy(&files[0], &files[1]).unwrap();
    let backup = fixture.newest().await;
    backup.values(&backup.contents(Moment::Newest).await.unwrap(), &SpanSet::all()).await.unwrap();
}

#[tokio::test]
async fn a_writer_with_an_older_state_replaces_nothing() {
    let fixture = Fixture::new(true);
    let backup = fixture.write(cluster(1), 0, &[]).await;
    let append = async |before: Summary, up_to| {
        let manifest = Manifest { after: before.until, up_to: ts(up_to), ..Manifest::default() };
        let summary = backup.write_manifest(before, &manifest).await.unwrap();
        backup.publish(summary).await.unwrap();
        summary
    };
    let older = fixture.newest().await.description().summary().unwrap();
    let newer = append(append(older, 21_000).await, 22_000).await;
    assert_eq!(backup.check_end(older).await.unwrap_err().kind, ErrorKind::BackupOfAnother);

    append(older, 30_000).await;
    let header = format!("{}/header.json", backup.description().header.id);
    fixture.repository.execute(Verb::Create, header, "other".into()).await.unwrap();
    backup.check_end(newer).await.unwrap();
    let contents = fixture.newest().await.contents(Moment::Newest).await.unwrap();
    assert!(
        contents
            .manifests
            .iter()
            .map(|manifest| manifest.up_to)
            .eq([0, 10_000, 20_000, 21_000, 22_000].map(ts))
    );
}

#[tokio::test]
async fn the_times_before_a_missing_manifest_stay_restorable() {
    let fixture = Fixture::new(false);
    let files = fixture.files(&fixture.write(cluster(1), 0, &[]).await);
    std::fs::remove_file(
        files.iter().find(|file| file.to_str().unwrap().contains("manifests/00000001")).unwrap(),
    )
    .unwrap();
    assert_eq!(fixture.read(Moment::Timestamp(ts(0))).await.unwrap(), "00000000");
    assert_eq!(fixture.read(Moment::Timestamp(ts(1))).await.unwrap_err().kind, ErrorKind::BackupIncomplete);
}

#[tokio::test]
async fn another_kek_and_another_cluster_are_refused() {
    let mut fixture = Fixture::new(true);
    fixture.write(cluster(1), 0, &[]).await;
    let version = fixture.kek.replace(new_kek(fixture.dir.path().join("other"))).unwrap().label().version;
    let error = fixture.read(Moment::Newest).await.unwrap_err();
    assert!(error.kind == ErrorKind::KekMismatch && error.message.contains(&version), "{error}");
    let other = fixture.write(cluster(2), 50_000, &[]).await;
    assert_eq!(fixture.read(Moment::Newest).await.unwrap_err().kind, ErrorKind::BackupOfAnother);
    fixture.repository.delete(&other.description().header.id).await.unwrap();
    assert_eq!(fixture.repository.list().await.unwrap().len(), 1);
}

#[test]
fn a_mistyped_url_is_no_directory_and_is_not_quoted() {
    for text in ["s3://bucket/x?region=a&endpoint=http://host:1", "gs://b", "az://c/x", "file:///mnt/b"] {
        assert!(matches!(text.parse(), Ok(Location::Shared(_))), "{text}");
    }
    for text in ["/backup/10:15", "backup", "./s3:x", "2026-11-21T10:15"] {
        assert!(matches!(text.parse(), Ok(Location::Directory(_))), "{text}");
    }
    for text in [
        "",
        "s3:SECRET",
        "s3:/SECRET",
        "ftp://SECRET/x",
        "s3://id:SECRET@bucket/x",
        "s3://bucket/x?secret=SECRET",
        "s3://bucket/x?endpoint=http://id:SECRET@host",
        "gs://bucket/x?endpoint=http://SECRET",
        "file://SECRET/x",
    ] {
        let error = text.parse::<Location>().unwrap_err();
        assert!(error.kind == ErrorKind::BadTarget && !error.message.contains("SECRET"), "{text}: {error}");
    }
}
