//! Compare the number of disk syncs that each store reports with the number that strace counts.
//!
//! strace traces only sync calls, but it still slows down a store that syncs often. So this check is separate from the
//! benchmarks.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use elastickv_tests::debian;
use elastickv_tests::process::ProcessConfig;
use elastickv_tests::scratch::Scratch;
use elastickv_tests::wait::{self, TIMEOUT};

use crate::load::{LoadGenerator, LoadShape};
use crate::medium::Medium;
use crate::store::{StoreCluster, StoreKind};

pub async fn run() -> Result<()> {
    debian::ensure("strace", "strace")?;
    for kind in [StoreKind::Elastickv, StoreKind::Etcd] {
        let traces = Scratch::new("strace")?;
        let store = StoreCluster::start(kind, Medium::Disk, |config| trace(config, traces.path())).await?;
        let load = LoadGenerator::connect(kind, &store.leader().await?, LoadShape::default()).await?;
        let (outcome, (), ()) = load.run(Duration::ZERO, Duration::from_secs(5), async || Ok(())).await?;
        let reported = store.syncs().await?;
        store.end().await?;
        let traced = wait::until("strace to end", TIMEOUT, || async { count_syncs(traces.path()) }).await?;
        ensure!(traced > 0, "strace recorded no syncs");
        println!(
            "{kind:?}, {} puts on three nodes: {reported} syncs according to its metrics, \
             {traced} according to strace ({:+.1} %)",
            outcome.operations,
            100.0 * (reported as f64 - traced as f64) / traced as f64,
        );
    }
    Ok(())
}

/// Run a server under strace, and write the trace to `dir`. The flag `-D` keeps the server as our direct child process.
fn trace(config: &mut ProcessConfig, dir: &Path) {
    let output = dir.join(format!("{}.strace", config.name));
    let options = "-D -f --seccomp-bpf -q -e trace=fsync,fdatasync -e signal=none -o";
    let mut arguments: Vec<_> = options.split(' ').map(Into::into).collect();
    arguments.extend([output.into(), "--".into(), config.binary.clone().into_os_string()]);
    arguments.append(&mut config.arguments);
    config.binary = "strace".into();
    config.arguments = arguments;
}

fn count_syncs(dir: &Path) -> Result<usize> {
    let mut syncs = 0;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "strace") {
            ensure!(!is_being_written(&path), "{} is still written to", path.display());
            syncs += fs::read_to_string(&path)?.lines().filter(|line| line.contains("sync(")).count();
        }
    }
    Ok(syncs)
}

/// Whether a running strace process writes to this file.
fn is_being_written(output: &Path) -> bool {
    let Ok(processes) = fs::read_dir("/proc") else { return false };
    let path_bytes = output.as_os_str().as_encoded_bytes();
    processes.flatten().any(|process| {
        let line = fs::read(process.path().join("cmdline")).unwrap_or_default();
        line.starts_with(b"strace") && line.windows(path_bytes.len()).any(|window| window == path_bytes)
    })
}
