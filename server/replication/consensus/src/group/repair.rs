//! Gets the values that this replica has lost from the other replicas (ADR 93).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use elastickv_engine::LOST_VALUE;
use elastickv_fsm::AppliedState;
use elastickv_mvcc::{ReadPins, RowError, RowKey, newer_version};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::worker::WorkerError;
use elastickv_sys::{periodic, task};
use elastickv_types::{LogIndex, NodeName};
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use tokio::sync::mpsc;

use super::GroupHandle;
use super::copy::{CopyRequest, CopyResponse};
use crate::member::Member;
use crate::replica::{CopiedRow, LostRows, Replica};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a round that has left rows unrepaired.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const KEYS_PER_SEARCH: usize = 10_000;
const KEYS_PER_CALL: usize = 200;
const MAX_WAITING_READS: usize = 256;

/// The file that has lost a value may be readable again. Returns the keys that are still lost.
fn repair_from_old_files(
    replica: &Replica,
    mut keys: Vec<Bytes>,
    pins: &ReadPins,
) -> Result<Vec<Bytes>, RowError> {
    let own = replica.applied();
    // The other members may have copies while these files are unreadable.
    let found =
        replica.engine.find_lost_values(&replica.keyspaces.rows(own.generation), &keys).unwrap_or_default();
    let mut repaired = BTreeSet::new();
    for (key, value) in found {
        if replica.repair_row(&key, CopiedRow::Intact(value), &own, pins)? {
            repaired.insert(key);
        }
    }
    if !repaired.is_empty() {
        replica.persist()?;
        tracing::warn!(group = replica.group.get(), rows = repaired.len(), "lost rows are readable again");
    }
    keys.retain(|key| !repaired.contains(key));
    Ok(keys)
}

/// For a replica whose group has not started.
pub(super) fn repair_all_from_old_files(replica: &Replica) -> Result<(), RowError> {
    let applied = replica.applied();
    let (rows, pins) = (replica.keyspaces.rows(applied.generation), ReadPins::new(applied.state.oldest));
    let mut after = Bytes::new();
    loop {
        let keys = replica.engine.lost_values(&rows, &after, KEYS_PER_SEARCH)?;
        let Some(last) = keys.last() else { return Ok(()) };
        after = last.clone();
        repair_from_old_files(replica, keys, &pins)?;
    }
}

impl GroupHandle {
    /// Starts the repairs, and lets reads use the copies of other replicas.
    pub fn start_repairs(&self, pins: ReadPins) {
        // A read blocks its thread, so another thread must get the copy.
        if task::has_threads() {
            self.supervisor().start("copies for reads", self.clone().get_copies_for_reads());
        }
        let group = self.clone();
        self.supervisor().start("repair", async move {
            let worker = group.worker("repair");
            loop {
                let is_intact =
                    worker.record_round(group.repair_rows(&pins).await.map_err(WorkerError::permanent));
                periodic::sleep(if is_intact == Some(true) { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
            }
        });
    }

    fn other_members(&self) -> Vec<Member> {
        self.status().membership.members.into_values().filter(|member| member.id() != self.me()).collect()
    }

    /// The answers for the first keys. Empty if the member does not answer.
    async fn ask_for_rows(&self, member: &Member, keys: &[Bytes], own: &AppliedState) -> Vec<CopiedRow> {
        let keys = keys.iter().take(KEYS_PER_CALL).cloned().collect();
        let request =
            CopyRequest::Rows { keys, applied: LogIndex::of(own.last), changed: own.state.ownership.changed };
        match self.inner.transport.copy(self.id(), member, request, CALL_TIMEOUT).await {
            Ok(CopyResponse::Rows(rows)) if !SafetyRule::RowRepair.is_disabled() => rows,
            _ => Vec::new(),
        }
    }

    async fn get_copies_for_reads(self) {
        let (sender, mut requests) = mpsc::channel(MAX_WAITING_READS);
        self.replica().copy_requests.get_or_init(|| sender);
        let group = &self;
        let requests = stream::poll_fn(|context| requests.poll_recv(context));
        let served = requests.for_each_concurrent(MAX_WAITING_READS, |(key, reader)| async move {
            if let Some(value) = group.first_intact_copy(key).await {
                drop(reader.send(value));
            }
        });
        served.await;
    }

    async fn first_intact_copy(&self, key: Bytes) -> Option<Bytes> {
        let members = self.other_members();
        let own = self.applied();
        let mut answers = FuturesUnordered::new();
        for member in &members {
            answers.push(self.ask_for_rows(member, std::slice::from_ref(&key), &own));
        }
        while let Some(mut rows) = answers.next().await {
            if let Some(CopiedRow::Intact(value)) = rows.pop()
                && value != LOST_VALUE
                && self.replica().cipher.decrypt(&key, value.clone()).is_ok()
            {
                return Some(value);
            }
        }
        None
    }

    /// Tries to repair each lost row once. Returns whether none is left.
    async fn repair_rows(&self, pins: &ReadPins) -> Result<bool, RowError> {
        let replica = self.replica();
        let mut left = LostRows::default();
        let mut is_intact = true;
        let mut after = Bytes::new();
        task::in_place(|| replica.engine.review_damage())?;
        while !replica.lacks_rows() {
            let rows = replica.keyspaces.rows(self.applied().generation);
            let mut keys = task::in_place(|| replica.engine.lost_values(&rows, &after, KEYS_PER_SEARCH))?;
            let Some(last) = keys.last() else { break };
            after = last.clone();
            keys = task::in_place(|| repair_from_old_files(replica, keys, pins))?;
            for member in self.other_members() {
                keys = self.repair_from(&member, &keys, pins).await?;
            }
            is_intact &= keys.is_empty();
            task::in_place(|| self.count_current_versions(&keys, &mut left))?;
        }
        let mut known = replica.lost_rows.lock();
        if left.unrepaired > known.unrepaired {
            tracing::error!(
                group = self.id().get(),
                rows = left.unrepaired,
                "no other replica has sent a copy of damaged rows; run `elastickv-admin doctor`"
            );
        }
        *known = LostRows {
            repaired: known.repaired,
            has_only_old_versions: !is_intact && left.unrepaired == 0,
            ..left
        };
        Ok(is_intact)
    }

    /// Returns the keys that are still lost.
    async fn repair_from(
        &self,
        member: &Member,
        keys: &[Bytes],
        pins: &ReadPins,
    ) -> Result<Vec<Bytes>, RowError> {
        let own = self.applied();
        let mut left = Vec::new();
        let mut unasked = keys.iter();
        while unasked.len() > 0 {
            let copies = self.ask_for_rows(member, unasked.as_slice(), &own).await;
            if copies.is_empty() {
                break;
            }
            for (copy, key) in copies.into_iter().zip(&mut unasked) {
                if !task::in_place(|| self.replica().repair_row(key, copy, &own, pins))? {
                    left.push(key.clone());
                }
            }
        }
        left.extend(unasked.cloned());
        if left.len() < keys.len() {
            // The log cannot repeat a repair after a crash.
            task::in_place(|| self.replica().persist())?;
            tracing::warn!(group = self.id().get(), rows = keys.len() - left.len(), from = %member.name, "repaired damaged rows");
        }
        Ok(left)
    }

    /// Garbage collection removes the other lost rows by itself.
    fn count_current_versions(&self, row_keys: &[Bytes], lost: &mut LostRows) -> Result<(), RowError> {
        let current = self.current_user_keys(row_keys)?;
        lost.unrepaired += current.len() as u64;
        current.into_iter().for_each(|key| lost.add_sample(key));
        Ok(())
    }

    fn current_user_keys(&self, row_keys: &[Bytes]) -> Result<Vec<Bytes>, RowError> {
        let read = self.replica().read_view()?;
        let mut current = Vec::new();
        for RowKey { user_key, commit_ts } in row_keys.iter().flat_map(|key| RowKey::decode(key)) {
            if read.applied.state.ownership.owned.contains(&user_key)
                && newer_version(&*read.view, &read.rows, &user_key, commit_ts)?.is_none()
            {
                current.push(user_key);
            }
        }
        Ok(current)
    }

    /// The first user keys whose current version is lost here. Names a member instead if it does not answer.
    pub async fn keys_without_copy(&self) -> Result<Result<Vec<Bytes>, NodeName>, RowError> {
        let replica = self.replica();
        let own = self.applied();
        let rows = replica.keyspaces.rows(own.generation);
        let mut after = Bytes::new();
        loop {
            let row_keys = task::in_place(|| replica.engine.lost_values(&rows, &after, KEYS_PER_CALL))?;
            let Some(last) = row_keys.last() else { return Ok(Ok(Vec::new())) };
            after = last.clone();
            let keys = task::in_place(|| self.current_user_keys(&row_keys))?;
            if keys.is_empty() {
                continue;
            }
            for member in self.other_members() {
                if self.ask_for_rows(&member, &row_keys, &own).await.is_empty() {
                    return Ok(Err(member.name));
                }
            }
            return Ok(Ok(keys));
        }
    }
}
