//! A client that writes all the time and remembers the acknowledged writes.
//!
//! Each key is written only once. So a read must return exactly the written value. Each value contains a canary: a
//! unique marker that the leak scan searches for in the files of the nodes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use elastickv_client::{Client, Config, Error};
use elastickv_sys::random::SystemRandom;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::reports::WritesView;
use super::sandbox::{ensure, stage_error};
use crate::error::CliError;
use crate::output::amounts::Decimal;

pub const PREFIX: &str = "live/";
const WRITERS: usize = 3;
const PAUSE: Duration = Duration::from_millis(4);
const WRITES_PER_READ: u64 = 8;
const CANARIES: usize = 4;
const PROGRESS_TIMEOUT: Duration = Duration::from_mins(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct DemoTraffic {
    canaries: Vec<String>,
    endpoints: RefCell<Vec<SocketAddr>>,
    next: Cell<u64>,
    acknowledged: RefCell<BTreeSet<u64>>,
    read: Cell<u64>,
    refused: Cell<u64>,
    unknown: Cell<u64>,
    last: Cell<Option<Instant>>,
    pub longest_gap: Cell<Duration>,
    /// An acknowledged write that a read did not find.
    missed: Cell<Option<u64>>,
    stopping: Cell<bool>,
    active_writers: Cell<usize>,
}

impl DemoTraffic {
    pub fn new() -> Self {
        let canary = |_| {
            let mut bytes = [0; 20];
            SystemRandom::shared().fill(&mut bytes);
            hex::encode(bytes)
        };
        Self { canaries: (0..CANARIES).map(canary).collect(), ..Self::default() }
    }

    pub fn canary_file(&self) -> String {
        self.canaries.iter().map(|canary| format!("text:{canary}\n")).collect()
    }

    pub fn start_writing(&self, endpoints: Vec<SocketAddr>) {
        *self.endpoints.borrow_mut() = endpoints;
    }

    /// Writes until the future is dropped. Runs concurrently with the stages.
    pub(crate) async fn run(&self) {
        join_all((0..WRITERS).map(|_| self.write_all())).await;
        std::future::pending().await
    }

    async fn write_all(&self) {
        while self.endpoints.borrow().is_empty() {
            tokio::time::sleep(PAUSE).await;
        }
        let endpoints =
            self.endpoints.borrow().iter().filter_map(|one| one.to_string().parse().ok()).collect();
        let client = Client::unconnected(Config { endpoints, timeout: WRITE_TIMEOUT, ..Config::default() });
        self.active_writers.set(self.active_writers.get() + 1);
        while !self.stopping.get() {
            let number = self.next.replace(self.next.get() + 1);
            self.write(&client, number).await;
            if number.is_multiple_of(WRITES_PER_READ) {
                self.read_last_write(&client).await;
            }
            tokio::time::sleep(PAUSE).await;
        }
        self.active_writers.set(self.active_writers.get() - 1);
    }

    async fn write(&self, client: &Client, number: u64) {
        match client.put(key(number), self.value(number)).await {
            Ok(_) => self.acknowledge(number),
            Err(Error::OutcomeUnknown { .. }) => self.unknown.update(|count| count + 1),
            Err(_) => self.refused.update(|count| count + 1),
        }
    }

    fn acknowledge(&self, number: u64) {
        self.acknowledged.borrow_mut().insert(number);
        if let Some(last) = self.last.replace(Some(Instant::now())) {
            self.longest_gap.set(self.longest_gap.get().max(last.elapsed()));
        }
    }

    /// Reads the last acknowledged write, which must be visible.
    async fn read_last_write(&self, client: &Client) {
        let Some(number) = self.acknowledged.borrow().last().copied() else { return };
        // A failed read does not show that the write was lost.
        let Ok(entry) = client.get(key(number)).await else { return };
        self.read.update(|count| count + 1);
        if entry.is_none_or(|entry| entry.value != self.value(number)) {
            self.missed.set(Some(number));
        }
    }

    fn value(&self, number: u64) -> String {
        let index = usize::try_from(number).unwrap_or_default() % CANARIES;
        format!("{number} {}", self.canaries.get(index).map_or("", String::as_str))
    }

    pub(crate) async fn wait_for_writes(&self, writes: usize) -> Result<(), CliError> {
        let (started, expected) = (Instant::now(), self.acknowledged.borrow().len() + writes);
        while self.acknowledged.borrow().len() < expected {
            ensure(started.elapsed() < PROGRESS_TIMEOUT, || "no write was acknowledged".to_owned())?;
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Stops writing, and waits for the writes in flight.
    pub(crate) async fn stop(&self) {
        self.stopping.set(true);
        while self.active_writers.get() > 0 {
            tokio::time::sleep(PAUSE).await;
        }
    }

    pub fn acknowledged(&self) -> BTreeSet<u64> {
        self.acknowledged.borrow().clone()
    }

    pub fn check_reads(&self) -> Result<(), CliError> {
        let Some(number) = self.missed.get() else { return Ok(()) };
        Err(stage_error(format!("{} was acknowledged, but cannot be read", key(number))))
    }

    /// Checks that `pairs` contains every expected write with the correct value.
    pub fn check_all_present(
        &self,
        expected: &BTreeSet<u64>,
        pairs: &BTreeMap<String, String>,
    ) -> Result<(), CliError> {
        let lost = expected.iter().find(|number| pairs.get(&key(**number)) != Some(&self.value(**number)));
        lost.map_or(Ok(()), |lost| Err(stage_error(format!("{} was acknowledged, but is lost", key(*lost)))))
    }

    pub fn view(&self) -> WritesView {
        WritesView {
            acknowledged: Decimal(self.acknowledged.borrow().len() as u64),
            read: Decimal(self.read.get()),
            refused: Decimal(self.refused.get()),
            unknown: Decimal(self.unknown.get()),
            longest_gap_ms: self.longest_gap.get().into(),
        }
    }
}

fn key(number: u64) -> String {
    format!("{PREFIX}{number:06}")
}
