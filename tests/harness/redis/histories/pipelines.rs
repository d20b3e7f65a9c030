//! Other clients must see the commands of a pipeline in their order.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use super::client::words;
use super::lists::Method;
use crate::endpoint::Endpoint;
use crate::histories::recorder::Recorder;
use crate::redis::{Connection, Reply};

const KEYS: usize = 6;
const READS: usize = 3;
const PAUSE: Duration = Duration::from_millis(50);

/// In each round, one pipeline creates new keys, while others look for them from the last to the first. Returns the
/// first problem.
pub async fn check_order(nodes: Vec<Endpoint>, shared: Arc<Recorder<Method>>) -> Option<String> {
    while !shared.progress.is_stopped() {
        let round = shared.unique_number() as usize;
        let commands = |name| (0..KEYS).map(move |key| words(&format!("{name} ordered:{round}:{key}")));
        let write = run(&nodes[round % nodes.len()], commands("INCR").collect());
        let read = async {
            let mut seen = Vec::new();
            for node in nodes.iter().cycle().skip(round / 2 % nodes.len()).take(READS) {
                seen.extend(run(node, commands("EXISTS").rev().collect()).await);
            }
            seen
        };
        // If a command has failed, a later one may still have run.
        if let (Ok(written), seen) = tokio::join!(write, read) {
            if written != [1; KEYS] {
                return Some(format!("repeated command in a pipeline: {written:?}"));
            }
            if let Some(wrong) = seen.iter().find(|exists| !exists.is_sorted()) {
                return Some(format!("reordered pipeline: from the last key to the first, {wrong:?} exist"));
            }
        }
        sleep(PAUSE).await;
    }
    None
}

async fn run(node: &Endpoint, commands: Vec<Vec<String>>) -> Result<Vec<i64>> {
    Connection::open(node.clone()).await?.pipeline(&commands).await?.iter().map(Reply::integer).collect()
}
