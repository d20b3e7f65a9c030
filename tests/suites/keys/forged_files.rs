//! A forger without keys changes each kind of file of a stopped node. It has old copies, and the files of other nodes.
//!
//! The replicas do not compare their rows in these tests, so only the encryption of files protects the clients.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_crc::crc32c;
use elastickv_engine::{Batch, Direction, Engine, KeyRange, LsmEngine, LsmOptions};
use elastickv_fsm::StateRecordKey;
use elastickv_keyring::KeyHints;
use elastickv_mvcc::RowKey;
use elastickv_proto::v1;
use elastickv_sys::files::SystemFiles;
use elastickv_tests::client::{Consistency, request_id};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, kek};
use elastickv_tests::data_files::{FileKind, node_files};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::common::{log_since_start, stop};
use super::disks::copy;
use super::forgery::{GROUPS, KEYS, put};
use crate::backups::run_on;

/// One for each group. A replica that has their last values has caught up.
const MARKED_KEYS: [&str; 2] = ["a mark", "z mark"];
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Such a value has a file of its own.
const LARGE_BYTES: usize = 260 << 10;
const SEGMENT_HEADER_BYTES: usize = 64;
const FRAME_BYTES: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Attack {
    Edit,
    Drop,
    FromOtherNode,
    FromOtherGroup,
    Replay,
    OldFormat,
}

const ATTACKS: [Attack; 6] = [
    Attack::Edit,
    Attack::Drop,
    Attack::FromOtherNode,
    Attack::FromOtherGroup,
    Attack::Replay,
    Attack::OldFormat,
];

/// The third node is the victim.
struct Scene {
    cluster: Cluster,
    version: u64,
}

fn value(key: &str, version: u64) -> Bytes {
    let mut value = vec![0; if key == KEYS[0] { 100 } else { LARGE_BYTES }];
    StdRng::seed_from_u64(version).fill_bytes(&mut value);
    value.into()
}

fn files_of_kind(dir: &Path, kind: FileKind) -> Result<Vec<PathBuf>> {
    Ok(node_files(dir)?.into_iter().filter(|file| file.kind == kind).map(|file| file.path).collect())
}

impl Scene {
    async fn start(config: ClusterConfig) -> Result<Self> {
        let config = config.encrypted().setting("testing-without", "replica-comparison");
        let mut scene = Self { cluster: config.start().await?, version: 0 };
        scene.cluster.ranges().pause().await?;
        scene.cluster.ranges().spread(&["m".into()], &[["n1", "n2", "n3"]]).await?;
        scene.write_next_version().await?;
        scene.copy_running(scene.victim(), "plaintext")?;
        run_on(&scene.cluster, "encryption enable --yes --expect-cluster test").await?;
        Ok(scene)
    }

    fn victim(&self) -> &Node {
        &self.cluster.nodes()[2]
    }

    fn copy_of(&self, name: &str) -> PathBuf {
        self.cluster.scratch().join(name)
    }

    fn copy_running(&self, node: &Node, name: &str) -> Result<()> {
        node.process.suspend()?;
        copy(&node.data_dir, &self.copy_of(name))?;
        node.process.resume()
    }

    async fn write_next_version(&mut self) -> Result<()> {
        self.version += 1;
        for key in KEYS {
            put(&self.cluster, key, value(key, self.version)).await?;
        }
        self.cluster.check_group_digests().await?;
        run_on(&self.cluster, "cluster snapshot --all").await.map(drop)
    }

    /// Stops the victim, whose copy from before the last writes is `earlier`.
    async fn prepare(&mut self) -> Result<()> {
        self.victim().wait_for_copies().await?;
        self.write_next_version().await?;
        self.copy_running(self.victim(), "earlier")?;
        self.write_next_version().await?;
        self.copy_running(&self.cluster.nodes()[0], "other")?;
        stop(&self.cluster, self.victim().index).await?;
        copy(&self.victim().data_dir, &self.copy_of("honest"))
    }

    fn attack(&self, attack: Attack, kind: FileKind) -> Result<()> {
        self.attack_below("", attack, kind)
    }

    fn attack_below(&self, parent: &str, attack: Attack, kind: FileKind) -> Result<()> {
        let dir = &self.victim().data_dir;
        for target in files_of_kind(dir, kind)?.into_iter().filter(|path| path.starts_with(parent)) {
            let is_in_same_group = |path: &PathBuf| path.iter().take(2).eq(target.iter().take(2));
            let source = |copy: &str, in_same_group: bool| {
                let mut candidates = files_of_kind(&self.copy_of(copy), kind)?;
                candidates.retain(|path| is_in_same_group(path) == in_same_group);
                let best = candidates.iter().find(|path| **path == target).or(candidates.last());
                anyhow::Ok(best.map(|path| fs::read(self.copy_of(copy).join(path))).transpose()?)
            };
            let forged = match attack {
                Attack::Edit => Some(edited(kind, fs::read(dir.join(&target))?)),
                Attack::Drop => None,
                Attack::FromOtherNode => source("other", true)?,
                Attack::FromOtherGroup => source("honest", false)?,
                Attack::Replay => source("earlier", true)?,
                Attack::OldFormat => source("plaintext", true)?,
            };
            match forged {
                Some(forged) => fs::write(dir.join(target), forged)?,
                None => fs::remove_file(dir.join(target))?,
            }
        }
        Ok(())
    }

    /// Returns `None` if the victim has stopped. Otherwise it leads the control group, and the result is whether both
    /// its replicas have the newest values.
    async fn start_victim(&self) -> Result<Option<bool>> {
        self.cluster.start(self.victim().index)?;
        self.read_from_victim().await
    }

    async fn read_from_victim(&self) -> Result<Option<bool>> {
        let (victim, mark) = (self.victim(), request_id());
        let get = async |key: &'static str, consistency| victim.client().get(key.into(), consistency).await;
        wait::until("the victim to serve or to stop", TIMEOUT, || async {
            if !victim.is_running() {
                return Ok(None);
            }
            get(KEYS[0], Consistency::Linearizable).await?;
            self.cluster.transfer_leadership(victim.index, TRANSFER_TIMEOUT).await?;
            let mut is_newest = true;
            for (key, marked) in KEYS.into_iter().zip(MARKED_KEYS) {
                if get(marked, Consistency::Stale).await? != Some(mark.clone()) {
                    put(&self.cluster, marked, mark.clone()).await?;
                }
                ensure!(get(marked, Consistency::Stale).await? == Some(mark.clone()), "it has not caught up");
                for consistency in [Consistency::Linearizable, Consistency::Stale] {
                    is_newest &= get(key, consistency).await? == Some(value(key, self.version));
                }
            }
            Ok(Some(is_newest))
        })
        .await
    }

    /// A node does not repair intact files in the wrong place.
    async fn refuses_data_group(&self) -> Result<bool> {
        wait::until("the victim to open its replica or to refuse it", TIMEOUT, || async {
            let log = log_since_start(&self.victim().process);
            let is_refused = log.contains("cannot use a replica");
            ensure!(is_refused || log.contains("opened a replica"), "it is still opening the replica");
            Ok(is_refused)
        })
        .await
    }

    /// Even a paused balancer replaces a refused replica after `--dead-after`. The forged files stay until then.
    async fn wait_for_new_replica(&self) -> Result<()> {
        let victim = self.victim();
        let ranges = self.cluster.ranges();
        let dead_after = |ms| v1::ConfigurePlacementRequest { dead_after_ms: Some(ms), ..Default::default() };
        ranges.configure(dead_after(self.cluster.election_timeout().as_millis().try_into()?)).await?;
        wait::until("the victim to vote in both groups", TIMEOUT, || async {
            let description = victim.client().describe().await?;
            let is_voter = |member: &v1::Member| member.name == victim.name && member.voter;
            let groups = description.groups.iter().filter(|group| group.members.iter().any(is_voter));
            ensure!(
                groups.count() == GROUPS.len(),
                "{} replicas have failed",
                description.failed_replicas.len()
            );
            Ok(())
        })
        .await?;
        ranges.configure(dead_after(600_000)).await?;
        self.cluster.check_group_digests().await.map(drop)
    }

    /// Follows the advice of the refused start.
    fn move_control_log_away(&self) -> Result<()> {
        let log = log_since_start(&self.victim().process);
        ensure!(
            log.contains("LogUnusable") && log.contains("move the group's directory `log` away"),
            "{log}"
        );
        Ok(fs::remove_dir_all(self.victim().data_dir.join("groups/1/log"))?)
    }

    /// Replaces both stores with unencrypted ones that lack the newest values, and removes each sign that the files
    /// were ever encrypted. A real forger would have to guess the content.
    fn downgrade(&self) -> Result<()> {
        let dir = &self.victim().data_dir;
        let files = kek::files_of(dir)?;
        for (group, key) in GROUPS.into_iter().zip(KEYS) {
            let [state, forged] = ["state", "forged"].map(|name| dir.join(format!("groups/{group}/{name}")));
            let from = LsmEngine::open(&state, LsmOptions { files: files.clone(), ..LsmOptions::default() })?;
            copy_without_newest(&from, &LsmEngine::open(&forged, LsmOptions::default())?, key)?;
            drop(from);
            fs::remove_dir_all(&state)?;
            fs::rename(forged, state)?;
        }
        if let Some(hints) = KeyHints::read(&SystemFiles, dir)? {
            KeyHints { encrypted_only: false, ..hints }.write(&SystemFiles, dir)?;
        }
        Ok(())
    }
}

fn copy_without_newest(from: &LsmEngine, to: &LsmEngine, user_key: &str) -> Result<()> {
    let mut dropped = Some(user_key);
    for keyspace in from.keyspaces()? {
        to.create_keyspace(&keyspace)?;
        let mut batch = Batch::default();
        for pair in from.view()?.range(&keyspace, KeyRange::ALL, Direction::Forward)? {
            let (key, value) = pair?;
            let is_newest =
                dropped.take_if(|name| RowKey::decode(&key).is_ok_and(|row| row.user_key == *name)).is_some();
            if !is_newest && key != StateRecordKey::FilesEncrypted.encode() {
                batch.put(&keyspace, key, value);
            }
        }
        to.write(batch)?;
    }
    Ok(to.persist()?)
}

/// Only segments have checksums outside of their encryption. There, each record is changed.
fn edited(kind: FileKind, mut bytes: Vec<u8>) -> Vec<u8> {
    if kind != FileKind::Segment {
        let middle = bytes.len() / 2;
        bytes.get_mut(middle).into_iter().for_each(|byte| *byte ^= 1);
        return bytes;
    }
    let mut rest = &mut bytes[SEGMENT_HEADER_BYTES..];
    while let Some((frame, after)) =
        rest.split_first_chunk_mut::<FRAME_BYTES>().filter(|(frame, _)| frame[4] != 0)
    {
        let body_bytes = u32::from_be_bytes([frame[24], frame[25], frame[26], frame[27]]) as usize;
        after[body_bytes / 2] ^= 1;
        frame[28..].copy_from_slice(&crc32c(&after[..body_bytes]).to_be_bytes());
        let checksum = crc32c(&frame[4..]);
        frame[..4].copy_from_slice(&checksum.to_be_bytes());
        rest = &mut after[body_bytes.next_multiple_of(8)..];
    }
    bytes
}

/// The short version tries one attack on each kind.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn no_forged_file_reaches_a_client() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut scene =
        Scene::start(ClusterConfig::for_ranges("forged-files").setting("gc-retention", "2s")).await?;
    let kinds = FileKind::ALL.into_iter().filter(|kind| !kind.is_temporary());
    for (kind, chosen) in kinds.zip(ATTACKS.into_iter().cycle()) {
        for attack in ATTACKS.into_iter().filter(|attack| scale::pick(*attack == chosen, true)) {
            println!("{kind:?}, {attack:?}");
            scene.prepare().await?;
            scene.attack(attack, kind)?;
            let mut outcome = scene.start_victim().await.with_context(|| format!("{kind:?}, {attack:?}"))?;
            if outcome.is_none() {
                println!("{kind:?}, {attack:?}: refuses to start");
                if kind == FileKind::Segment {
                    scene.move_control_log_away()?;
                } else {
                    copy(&scene.copy_of("honest"), &scene.victim().data_dir)?;
                }
                outcome = scene.start_victim().await?;
            }
            if outcome == Some(true) && scene.refuses_data_group().await? {
                println!("{kind:?}, {attack:?}: refuses its replica, and forwards");
                scene.wait_for_new_replica().await?;
                outcome = scene.read_from_victim().await?;
            }
            ensure!(outcome == Some(true), "{kind:?}, {attack:?}: {}", scene.victim().process.log_tail());
        }
    }
    scene.cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_cluster_recovers_from_misplaced_segments() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut scene = Scene::start(ClusterConfig::for_ranges("misplaced-segments")).await?;
    // The balancer replaces the replica of a data group.
    scene.prepare().await?;
    scene.attack_below("groups/2", Attack::FromOtherGroup, FileKind::Segment)?;
    ensure!(scene.start_victim().await? == Some(true), "{}", scene.victim().process.log_tail());
    ensure!(scene.refuses_data_group().await?, "{}", scene.victim().process.log_tail());
    scene.wait_for_new_replica().await?;
    ensure!(scene.read_from_victim().await? == Some(true), "{}", scene.victim().process.log_tail());

    // Without its control group, the node does not start.
    scene.prepare().await?;
    scene.attack_below("groups/1", Attack::FromOtherGroup, FileKind::Segment)?;
    ensure!(scene.start_victim().await?.is_none(), "{}", scene.victim().process.log_tail());
    scene.move_control_log_away()?;
    ensure!(scene.start_victim().await? == Some(true), "{}", scene.victim().process.log_tail());
    scene.cluster.check_group_digests().await?;
    scene.cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_node_that_has_lost_its_hints_is_no_forgery() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut scene = Scene::start(ClusterConfig::for_ranges("lost-hints")).await?;
    for loses_stores in [false, true] {
        scene.prepare().await?;
        scene.attack(Attack::Drop, FileKind::KeyHints)?;
        scene.attack(Attack::Drop, FileKind::KeyHintsCopy)?;
        if loses_stores {
            scene.victim().remove_state()?;
        }
        ensure!(scene.start_victim().await? == Some(true), "{}", scene.victim().process.log_tail());
    }
    scene.cluster.finish().await
}

async fn start_after_downgrade(config: ClusterConfig) -> Result<(Option<bool>, String)> {
    let _slot = test_slots::acquire().await?;
    let mut scene = Scene::start(config).await?;
    scene.prepare().await?;
    scene.downgrade()?;
    let outcome = (scene.start_victim().await?, log_since_start(&scene.victim().process));
    if outcome.0.is_none() {
        // The forger returns, and hopes that the node has encrypted the forged rows.
        let dir = &scene.victim().data_dir;
        let hints = KeyHints::read(&SystemFiles, dir)?.context("no hints")?;
        KeyHints { encrypted_only: true, ..hints }.write(&SystemFiles, dir)?;
        ensure!(scene.start_victim().await? == Some(true), "{}", scene.victim().process.log_tail());
    }
    scene.cluster.abandon();
    Ok(outcome)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_changed_flag_does_not_bring_back_the_old_format() -> Result<()> {
    let (outcome, log) = start_after_downgrade(ClusterConfig::for_ranges("downgrade")).await?;
    ensure!(outcome.is_none() && log.contains("old copies or forged"), "{outcome:?}\n{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: a control"]
async fn without_either_rule_a_forged_store_serves_old_values() -> Result<()> {
    for rule in ["file-encryption", "no-old-files"] {
        let config = ClusterConfig::for_ranges("downgrade-control").setting("testing-without", rule);
        let (outcome, log) = start_after_downgrade(config).await?;
        ensure!(outcome == Some(false), "{rule}: {outcome:?}\n{log}");
    }
    Ok(())
}
