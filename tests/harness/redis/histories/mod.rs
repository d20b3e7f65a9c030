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

use super::Connection;
use crate::endpoint::Endpoint;
use crate::histories::recorder::Recorder;
use crate::wait::{self, TIMEOUT};
use client::HistoryClient;
pub use lists::Method;
use queues::Handover;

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
        let mut problems = wait::until("the final Redis reads", TIMEOUT, || async {
            let (mut connection, mut problems) = (Connection::open(self.nodes[0].clone()).await?, Vec::new());
            for handover in &handovers {
                problems.extend(handover.check(&mut connection).await?);
            }
            reader.lock().await.read_all_lists().await.map(|()| problems)
        })
        .await?;
        problems.extend(self.ordering.join_all().await.into_iter().flatten());
        let findings = self.recorder.check();
        problems.extend((!findings.is_clean()).then(|| findings.to_string()));
        ensure!(problems.is_empty(), "Redis: {}", problems.join("\n"));
        Ok(())
    }
}
