//! Redis clients that record their history: commands, transactions, scripts and blocking pops.

#![allow(clippy::indexing_slicing, reason = "a panic fails the test")]

mod client;
mod lists;
mod pipelines;
mod queues;
mod registers;

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::task::JoinSet;

use crate::endpoint::Endpoint;
use crate::histories::recorder::Recorder;
use crate::wait::{self, TIMEOUT};
use client::HistoryClient;
pub use lists::Method;
use queues::Handover;

const QUEUES_PER_WAIT: usize = 500;

#[derive(Debug)]
pub struct RedisClients {
    pub recorder: Arc<Recorder<Method>>,
    running: JoinSet<HistoryClient>,
    handing_over: JoinSet<Vec<Handover>>,
    ordering: JoinSet<Option<String>>,
    nodes: Vec<Endpoint>,
}

impl RedisClients {
    /// Starts this many clients for the history, and as many pairs that push and pop.
    pub fn start(nodes: Vec<Endpoint>, clients: u32, seed: u64) -> Self {
        let recorder: Arc<Recorder<_>> = Arc::default();
        let client = |id| HistoryClient::new(id, seed, nodes.clone(), recorder.clone()).run();
        let pair = |id| queues::hand_over(nodes.clone(), StdRng::seed_from_u64(!seed ^ id), recorder.clone());
        let (running, handing_over) =
            ((0..clients).map(client).collect(), (0..clients.into()).map(pair).collect());
        let ordering = JoinSet::from_iter([pipelines::check_order(nodes.clone(), recorder.clone())]);
        Self { recorder, running, handing_over, ordering, nodes }
    }

    /// Stops the clients, reads all lists once more, and checks the history.
    pub async fn finish(self) -> Result<()> {
        self.recorder.progress.stop();
        let reader = self.running.join_all().await.pop().context("there is no client")?;
        let handovers: Vec<_> = self.handing_over.join_all().await.into_iter().flatten().collect();
        let reader = tokio::sync::Mutex::new(reader);
        let mut problems = Vec::new();
        println!("reading {} queues", handovers.len());
        // A longer run has more queues, so the time limit cannot apply to all of them together.
        for batch in handovers.chunks(QUEUES_PER_WAIT) {
            let check = || queues::check_all(self.nodes[0].clone(), batch);
            problems.extend(wait::until("the final reads of Redis queues", TIMEOUT, check).await?);
        }
        let read_lists = || async { reader.lock().await.read_all_lists().await };
        wait::until("the final reads of Redis lists", TIMEOUT, read_lists).await?;
        problems.extend(self.ordering.join_all().await.into_iter().flatten());
        let findings = self.recorder.check();
        problems.extend((!findings.is_clean()).then(|| findings.to_string()));
        ensure!(problems.is_empty(), "Redis: {}", problems.join("\n"));
        Ok(())
    }
}
