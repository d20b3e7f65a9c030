//! The faults of the soak. n1 is never restarted, because a restart would hide a leak.

use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_tests::wait;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use super::measurements::files_below;
use crate::artifacts::setup::{Account, Trial, YES};

const DOWNTIME: Duration = Duration::from_secs(10);
const HEALING_TIMEOUT: Duration = Duration::from_mins(3);

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Kill,
    Slow,
    Damage,
    Replace,
}

impl Fault {
    pub const ALL: [Self; 4] = [Self::Kill, Self::Slow, Self::Damage, Self::Replace];
}

pub struct Faults<'a> {
    trial: &'a mut Trial,
    account: &'a Account,
    /// The positions of the members in `trial.nodes`.
    members: Vec<usize>,
    nodes_of_load: Arc<AtomicUsize>,
    /// Counts the files. A compaction can also delete a damaged file before anything reads it.
    pub reported_damage: i64,
}

impl<'a> Faults<'a> {
    pub fn new(trial: &'a mut Trial, account: &'a Account, nodes_of_load: Arc<AtomicUsize>) -> Self {
        Self { members: (0..trial.nodes.len()).collect(), trial, account, nodes_of_load, reported_damage: 0 }
    }

    pub async fn cause_and_await_healing(&mut self, fault: Fault) -> Result<()> {
        let first = usize::from(matches!(fault, Fault::Kill | Fault::Replace));
        let node = *self.members[first..].choose(&mut rand::rng()).context("no member")?;
        let began = Instant::now();
        println!("{:.0} {fault:?} n{}", jiff::Timestamp::now(), node + 1);
        match fault {
            Fault::Kill => self.kill(node).await?,
            Fault::Slow => self.slow(node).await?,
            Fault::Damage => self.damage(node).await?,
            Fault::Replace => self.replace(node)?,
        }
        self.trial.run(&format!("cluster wait --for healthy --deadline {}s", HEALING_TIMEOUT.as_secs()))?;
        println!("  healthy after {:.0?}", began.elapsed());
        Ok(())
    }

    async fn kill(&self, node: usize) -> Result<()> {
        let process = &self.trial.nodes[node];
        ensure!(process.kill()?, "the node had ended by itself: {}", process.log_tail());
        sleep(DOWNTIME).await;
        process.start()
    }

    /// The node runs a tenth of the time. Its pauses grow beyond the election timeout.
    async fn slow(&self, node: usize) -> Result<()> {
        let process = &self.trial.nodes[node];
        for pause in (1..=10).map(|step| Duration::from_millis(300) * step) {
            process.suspend()?;
            sleep(pause).await;
            process.resume()?;
            sleep(pause / 9).await;
        }
        Ok(())
    }

    /// Inverts a byte in the three largest files of the stores. The node must replace them.
    async fn damage(&mut self, node: usize) -> Result<()> {
        let found_before = self.damaged_files(node).await?;
        let mut files = files_below(&self.trial.node_dir(node + 1));
        files.retain(|(path, _)| {
            path.parent().is_some_and(|dir| dir.ends_with("tables") || dir.ends_with("large"))
        });
        files.sort_by_key(|(_, metadata)| metadata.len());
        let mut damaged = Vec::new();
        for (path, metadata) in files.into_iter().rev().take(3) {
            // A compaction may have deleted the file.
            let Ok(file) = fs::File::options().read(true).write(true).open(&path) else { continue };
            let offset = rand::random_range(0..metadata.len());
            let mut byte = [0];
            file.read_exact_at(&mut byte, offset)?;
            file.write_all_at(&[!byte[0]], offset)?;
            println!("  byte {offset} of {} in {}", metadata.len(), path.display());
            damaged.push(path);
        }
        ensure!(!damaged.is_empty(), "the node has no file to damage");
        wait::until_true("the repair", HEALING_TIMEOUT, async || damaged.iter().all(|path| !path.exists()))
            .await?;
        let reported = self.damaged_files(node).await? - found_before;
        println!("  the node has reported {reported} damaged files");
        self.reported_damage += reported;
        Ok(())
    }

    async fn damaged_files(&self, node: usize) -> Result<i64> {
        let metrics = self.account.http(node, "/metrics").await?.body;
        let lines = metrics.lines().filter(|line| line.starts_with("elastickv_damaged_files"));
        Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<i64>().ok()).sum())
    }

    /// A machine is lost with its disk. These commands supply another one.
    fn replace(&mut self, node: usize) -> Result<()> {
        self.trial.nodes[node].kill()?;
        fs::remove_dir_all(self.trial.node_dir(node + 1).join("data"))?;
        self.members.retain(|member| *member != node);
        self.trial.run(&format!("cluster remove n{} {YES}", node + 1))?;

        self.members.push(self.trial.nodes.len());
        let add = format!("cluster add {} --dir trial", self.trial.node(self.trial.nodes.len() + 1));
        self.trial.run(&format!("{add} --no-wait"))?;
        self.trial.start_node()?;
        self.trial.run(&add)?;
        self.nodes_of_load.store(self.trial.nodes.len(), Ordering::Relaxed);
        Ok(())
    }
}
