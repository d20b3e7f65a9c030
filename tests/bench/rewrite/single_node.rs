//! The speed of a rewrite on one idle node. The first rewrite encrypts plaintext rows. The second rewrite re-encrypts
//! the rows after a key rotation.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::DekPurpose;
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::workspace;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde::Serialize;

use super::IDLE_TIMEOUT;
use super::job::{self, RewriteJobClient, RewritePhase};
use crate::medium::Medium;
use crate::resource_usage::{cpu_seconds, disk_usage, mib};
use crate::{elastickv, probe, report};

#[derive(Clone, Debug, Serialize)]
pub struct SingleNodeRewrite {
    medium: Medium,
    mib: u64,
    sequential_mib_per_second: f64,
    jobs: [RewriteSpeed; 2],
    counted_per_second: f64,
    backup_mib_per_second: f64,
    restore_mib_per_second: f64,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct RewriteSpeed {
    pub rows_were: &'static str,
    mib_per_second: f64,
    /// MiB per CPU second of the server.
    pub mib_per_core_second: f64,
    /// Duration of the whole rewrite, including the time to erase the previous data.
    total_seconds: f64,
    peak_extra_mib: f64,
    after_mib: f64,
}

pub async fn measure(medium: Medium, size: u64) -> Result<SingleNodeRewrite> {
    let sequential_mib_per_second = sequential_write_speed(medium, size)?;
    let (cluster, jobs) = rewrite_twice(medium, size).await?;
    let node = elastickv::leader(&cluster).await?;
    let client = node.client();
    let begun = Instant::now();
    let counted_per_second = RewriteJobClient::of(&client).verify().await? as f64 / seconds(begun.elapsed());
    client.put("answers".into(), "yes".into(), Bytes::new()).await?;
    let (backup_mib_per_second, restore_mib_per_second) =
        backup_and_restore_speed(medium, &cluster, node).await?;
    cluster.finish().await?;
    Ok(SingleNodeRewrite {
        medium,
        mib: size,
        sequential_mib_per_second,
        jobs,
        counted_per_second,
        backup_mib_per_second,
        restore_mib_per_second,
    })
}

/// Like [`measure`], but without row counts, backups and restores.
pub async fn measure_rewrites(medium: Medium, size: u64) -> Result<[RewriteSpeed; 2]> {
    let (cluster, jobs) = rewrite_twice(medium, size).await?;
    cluster.finish().await?;
    Ok(jobs)
}

async fn rewrite_twice(medium: Medium, size: u64) -> Result<(Cluster, [RewriteSpeed; 2])> {
    let cluster = elastickv::cluster_config(medium)?.nodes(1).encrypted().start().await?;
    let node = elastickv::leader(&cluster).await?;
    let client = node.client();
    job::fill(&client, size).await?;
    elastickv::enable_encryption(&cluster).await?;
    let first_job = rewrite(node, "clear").await?;
    client.rotate(DekPurpose::Storage).await?;
    let jobs = [first_job, rewrite(node, "encrypted").await?];
    Ok((cluster, jobs))
}

/// Write and sync a file. Returns MiB per second.
fn sequential_write_speed(medium: Medium, size: u64) -> Result<f64> {
    let mut block = vec![0; 1 << 20];
    StdRng::seed_from_u64(1).fill_bytes(&mut block);
    let mut file = tempfile::NamedTempFile::new_in(medium.dir()?)?;
    let begun = Instant::now();
    (0..size).try_for_each(|_| file.write_all(&block))?;
    file.as_file().sync_data()?;
    Ok(size as f64 / seconds(begun.elapsed()))
}

/// Counters at the beginning of a phase.
struct PhaseCounters {
    at: Instant,
    cpu: f64,
    bytes: u64,
    disk: u64,
}

async fn rewrite(node: &Node, rows_were: &'static str) -> Result<RewriteSpeed> {
    let server = [node.process.id().context("the server is not running")?];
    let job = RewriteJobClient::of(&node.client());
    let mut phases: BTreeMap<RewritePhase, PhaseCounters> = BTreeMap::new();
    let (mut peak, mut disk) = (0, 0);
    // Compactions of earlier writes must not count as CPU time of the rewrite.
    probe::wait_for_idle(IDLE_TIMEOUT).await?;
    job.start(0).await?;
    job.follow(|phase, part| {
        disk = disk_usage(&node.data_dir);
        peak = peak.max(disk);
        if phases.last_key_value().is_none_or(|(last, _)| *last < phase) {
            let cpu = cpu_seconds(&server)?;
            phases.insert(phase, PhaseCounters { at: Instant::now(), cpu, bytes: part.bytes, disk });
        }
        Ok(())
    })
    .await?;
    // If a phase began and ended between two polls, use the counters from the beginning of the next phase.
    let start_of =
        |phase| phases.range(phase..).next().map(|(_, reading)| reading).context("a phase did not end");
    let (rows, erasing, done) =
        (start_of(RewritePhase::Rows)?, start_of(RewritePhase::Erasing)?, start_of(RewritePhase::Done)?);
    let (encrypted, took) = (mib(erasing.bytes - rows.bytes), erasing.at.duration_since(rows.at));
    let measured = RewriteSpeed {
        rows_were,
        mib_per_second: encrypted / seconds(took),
        mib_per_core_second: encrypted / (erasing.cpu - rows.cpu).max(0.01),
        total_seconds: seconds(done.at.duration_since(rows.at)),
        peak_extra_mib: mib(peak.saturating_sub(rows.disk)),
        after_mib: mib(disk),
    };
    eprintln!("{measured:?}");
    Ok(measured)
}

fn seconds(took: Duration) -> f64 {
    took.as_secs_f64().max(0.001)
}

/// Both speeds are in MiB per second.
async fn backup_and_restore_speed(medium: Medium, cluster: &Cluster, node: &Node) -> Result<(f64, f64)> {
    let time = |line: String| {
        let mut command = Command::new(workspace::admin()?);
        command.env_remove("ELASTICKV_ENDPOINT").current_dir(cluster.scratch()).args(line.split(' '));
        let begun = Instant::now();
        let output = command.args(["-o", "json"]).output()?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stdout));
        anyhow::Ok(seconds(begun.elapsed()))
    };
    let created = time(format!("backup create backup --expect-cluster test --endpoint {}", node.address))?;
    let size = mib(disk_usage(&cluster.scratch().join("backup")));
    let empty = elastickv::cluster_config(medium)?.nodes(1).with_kek_of(cluster).start().await?;
    let endpoint = elastickv::leader(&empty).await?.address;
    let restored = time(format!("backup restore backup --yes --expect-cluster test --endpoint {endpoint}"))?;
    empty.finish().await?;
    Ok((size / created, size / restored))
}

impl SingleNodeRewrite {
    pub fn rows(&self) -> [report::Row; 2] {
        self.jobs.map(|job| {
            vec![
                ("DATA", format!("{:?}, {} MiB, {}", self.medium, self.mib, job.rows_were)),
                ("MIB/S", format!("{:.0}", job.mib_per_second)),
                ("/CORE", format!("{:.0}", job.mib_per_core_second)),
                ("WRITE", format!("{:.0}", self.sequential_mib_per_second)),
                ("RATIO", format!("{:.2}", job.mib_per_second / self.sequential_mib_per_second)),
                ("TOTAL S", format!("{:.1}", job.total_seconds)),
                ("EXTRA MIB", format!("{:.0}", job.peak_extra_mib)),
                ("LEFT", format!("{:.0}", job.after_mib)),
                ("COUNTED/S", format!("{:.0}", self.counted_per_second)),
                ("BACKUP MIB/S", format!("{:.0}", self.backup_mib_per_second)),
                ("RESTORE MIB/S", format!("{:.0}", self.restore_mib_per_second)),
            ]
        })
    }
}
