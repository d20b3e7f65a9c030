//! The object store of the backups. Like some real ones, it ignores the condition that an object must not exist.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_repository::{
    BackupStorage, ErrorKind, Repository, Result, StorageReply, StorageRequest, Verb,
};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::process;
use crate::report::Counts;

pub const URL: &str = "gs://backups/simulation";

#[derive(Clone, Debug)]
pub struct Target {
    state: Arc<Mutex<TargetState>>,
    /// The checkers read without faults.
    is_reliable: bool,
}

#[derive(Debug)]
pub struct TargetState {
    objects: BTreeMap<String, Bytes>,
    /// Requests that have failed for their sender, each with the time at which it still takes effect.
    late: Vec<(u64, StorageRequest)>,
    random: StdRng,
    /// The share of the requests that have a fault.
    pub fault_share: f64,
    pub faults: Counts,
    pub read_bytes: u64,
}

impl Target {
    pub fn new(seed: u64) -> Self {
        let state = TargetState {
            objects: BTreeMap::new(),
            late: Vec::new(),
            random: StdRng::seed_from_u64(seed),
            fault_share: 0.0,
            faults: Counts::default(),
            read_bytes: 0,
        };
        Self { state: Arc::new(Mutex::new(state)), is_reliable: false }
    }

    pub fn state(&self) -> MutexGuard<'_, TargetState> {
        self.state.lock()
    }

    pub fn repository(&self) -> Repository {
        Repository::new(Arc::new(self.clone()), URL.to_owned())
    }

    pub fn reliable(&self) -> Self {
        Self { is_reliable: true, ..self.clone() }
    }
}

impl BackupStorage for Target {
    fn execute(&self, request: StorageRequest) -> BoxFuture<'_, Result<StorageReply>> {
        let (delay_ms, reply) = self.state().receive(request, self.is_reliable);
        Box::pin(async move {
            if delay_ms > 0 {
                sleep(Duration::from_millis(delay_ms)).await;
            }
            reply.ok_or_else(|| ErrorKind::TargetUnavailable.with("a simulated fault"))
        })
    }
}

impl TargetState {
    /// Changes all bytes of the objects with rows.
    pub fn damage_rows(&mut self) {
        for (_, object) in self.objects.iter_mut().filter(|(name, _)| name.contains("/data/")) {
            *object = object.iter().map(|byte| byte.wrapping_add(1)).collect();
        }
    }

    /// Returns the reply, and its delay in milliseconds.
    fn receive(&mut self, request: StorageRequest, is_reliable: bool) -> (u64, Option<StorageReply>) {
        for (_, late) in Vec::from_iter(self.late.extract_if(.., |(due_ms, _)| *due_ms <= process::now_ms()))
        {
            self.apply(late);
        }
        if is_reliable || !self.random.random_bool(self.fault_share) {
            return (u64::from(!is_reliable), Some(self.apply(request)));
        }
        let long_ms = self.random.random_range(100..=3000);
        let (fault, result) = match self.random.random_range(0..4) {
            0 => ("slow replies", (long_ms, Some(self.apply(request)))),
            1 => ("failed requests", (1, None)),
            2 => {
                self.apply(request);
                ("lost replies", (1, None))
            }
            _ => {
                self.late.push((process::now_ms() + long_ms, request));
                ("late requests", (1, None))
            }
        };
        self.faults.add(&format!("{fault} of the target"), 1);
        result
    }

    fn apply(&mut self, StorageRequest { verb, name, data }: StorageRequest) -> StorageReply {
        let mut reply = StorageReply::default();
        match verb {
            Verb::Get => reply.data = self.objects.get(&name).cloned(),
            Verb::GetRange { start, end } => {
                reply.data = self.objects.get(&name).map(|object| object.slice(start as usize..end as usize));
            }
            Verb::Create => drop(self.objects.insert(name, data)),
            Verb::List => {
                let prefix = if name.is_empty() { name } else { format!("{name}/") };
                let below = self
                    .objects
                    .range(prefix.clone()..)
                    .map_while(|(name, _)| name.strip_prefix(&prefix)?.split('/').next());
                reply.names = BTreeSet::from_iter(below).into_iter().map(str::to_owned).collect();
            }
            Verb::Delete if name.ends_with('/') => self.objects.retain(|other, _| !other.starts_with(&name)),
            Verb::Delete => drop(self.objects.remove(&name)),
        }
        self.read_bytes += (reply.data.as_ref().map_or(0, Bytes::len) + reply.names.concat().len()) as u64;
        reply
    }
}
