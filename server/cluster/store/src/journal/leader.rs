//! Adds and removes entries, on the leader of the journal's group.
//!
//! Each change also replaces the head, under the condition that it is unchanged. So a former leader cannot fork a chain.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{AUDIT_TARGET, JournalSettings, Record};
use elastickv_engine::Direction;
use elastickv_fsm::record;
use elastickv_sys::periodic;
use elastickv_sys::worker::{WorkerError, paced};
use elastickv_txn::{ExpectedKeyState, KeyCondition, ReadAt};
use elastickv_types::key_spaces::JOURNALS;
use elastickv_types::{ClusterId, FullNodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::chain::{BytesByUser, ChainKind, JournalHead, JournalKeys, charged_user};
use super::rows::JournalRows;
use crate::calls::{Call, Procedure};
use crate::error::StoreError;
use crate::groups::Group;
use crate::kv::Requester;
use crate::kv::{AtomicWrite, Expiry, KeyUpdate};
use crate::node::HostNode;
use crate::users::UserRegistry;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
const EXPIRY_PAGE_ROWS: usize = 200;

/// A node sends the same batch again until it gets an answer.
#[derive(Serialize, Deserialize)]
pub(super) struct RecordBatch {
    pub cluster: ClusterId,
    pub node: FullNodeId,
    pub id: u64,
    /// Each record, and whether a lack of room can refuse it.
    pub records: Vec<(Record, bool)>,
}

/// The number of each entry of a batch, or `None` if it was refused.
type EntryNumbers = Vec<Option<u64>>;

#[derive(Debug)]
pub(super) struct JournalLeader {
    rows: JournalRows,
    users: UserRegistry,
    node: Arc<dyn HostNode>,
    /// Concurrent changes would only conflict.
    changing: tokio::sync::Mutex<()>,
}

fn put(key: Bytes, value: Bytes) -> KeyUpdate {
    KeyUpdate::Put { key, value, expiry: Expiry::Never }
}

fn usage_changes(keys: JournalKeys, usage: BytesByUser) -> impl Iterator<Item = KeyUpdate> {
    usage.into_iter().map(move |(user, bytes)| match bytes {
        0 => KeyUpdate::Delete { key: keys.user(&user) },
        _ => put(keys.user(&user), record::encode(&(user, bytes))),
    })
}

impl Procedure for JournalLeader {
    const NAME: &'static str = "journal.append";
    type Request = RecordBatch;
    type Response = EntryNumbers;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        batch: &RecordBatch,
    ) -> Result<EntryNumbers, StoreError> {
        // The clock of a new leader can be wrong until it is ready.
        group.wait_for_leadership().await?;
        let _changing = self.changing.lock().await;
        Box::pin(self.append(batch)).await
    }
}

impl JournalLeader {
    pub fn new(rows: JournalRows, users: UserRegistry, node: Arc<dyn HostNode>) -> Arc<Self> {
        Arc::new(Self { rows, users, node, changing: tokio::sync::Mutex::default() })
    }

    fn now_ms(&self) -> u64 {
        self.rows.0.router().groups().control().clock().wall_time().unix_ms()
    }

    async fn read<T: DeserializeOwned + Serialize>(&self, key: &Bytes) -> Result<Option<T>, StoreError> {
        Ok(self.rows.value(key, ReadAt::Newest).await?.and_then(|(value, _)| record::decode(&value).ok()))
    }

    /// Also returns the condition for its replacement.
    async fn head(&self, keys: JournalKeys) -> Result<(JournalHead, KeyCondition), StoreError> {
        let stored = self.rows.value(&keys.head(), ReadAt::Newest).await?;
        let expected =
            stored.as_ref().map_or(ExpectedKeyState::Absent, |(_, at)| ExpectedKeyState::Version(*at));
        let head = match stored.and_then(|(value, _)| record::decode(&value).ok()) {
            Some(head) => head,
            None => {
                let (last, ..) = self.rows.entries(keys, (0, u64::MAX), Direction::Backward, 1).await?;
                JournalHead::after(last.first().map_or(0, |row| row.number))
            }
        };
        Ok((head, KeyCondition { key: keys.head(), expected }))
    }

    async fn usage(&self, keys: JournalKeys, users: BTreeSet<String>) -> Result<BytesByUser, StoreError> {
        let mut usage = BytesByUser::new();
        for user in users {
            let stored: Option<(String, u64)> = self.read(&keys.user(&user)).await?;
            usage.insert(user, stored.map_or(0, |(_, bytes)| bytes));
        }
        Ok(usage)
    }

    async fn commit(
        &self,
        head: &JournalHead,
        unchanged: KeyCondition,
        mut changes: Vec<KeyUpdate>,
    ) -> Result<(), StoreError> {
        changes.push(put(unchanged.key.clone(), record::encode(head)));
        let write = AtomicWrite { conditions: &[unchanged], changes: &changes, ..AtomicWrite::default() };
        self.rows.0.write(Requester::INTERNAL, &write).await.map(drop)
    }

    async fn append(&self, batch: &RecordBatch) -> Result<EntryNumbers, StoreError> {
        let keys = JournalKeys(batch.cluster);
        let (before, unchanged) = self.head(keys).await?;
        let last_batch: Option<(u64, EntryNumbers)> = self.read(&keys.last_batch(batch.node)).await?;
        if let Some((_, numbers)) = last_batch.filter(|(id, _)| *id == batch.id) {
            return Ok(numbers);
        }
        let settings = self.users.rules().journal.clone().unwrap_or_default();
        let users =
            BTreeSet::from_iter(batch.records.iter().filter_map(|(record, _)| charged_user(record)).cloned());
        let mut usage = self.usage(keys, users).await?;
        let mut head = before.clone();
        let mut changes = Vec::new();
        let mut numbers = EntryNumbers::new();
        for (record, is_limited) in &batch.records {
            let is_admitted = !is_limited || head.admits(record, &usage, &settings);
            let row = is_admitted.then(|| head.append(record.clone(), self.now_ms(), &mut usage));
            numbers.push(row.as_ref().map(|row| row.number));
            changes.extend(row.map(|row| put(keys.entry(row.number), row.value)));
        }
        if changes.is_empty() {
            return Ok(numbers);
        }
        changes.extend(usage_changes(keys, usage));
        changes.push(put(keys.last_batch(batch.node), record::encode(&(batch.id, numbers.clone()))));
        self.commit(&head, unchanged, changes).await?;
        // A chain cannot show that its end was cut off. A copy of this line can.
        for kind in ChainKind::ALL.into_iter().filter(|kind| head.chain(*kind) != before.chain(*kind)) {
            tracing::info!(target: AUDIT_TARGET, chain = %kind, entry = %head.chain(kind).newest, "journal");
        }
        Ok(numbers)
    }

    /// Runs on the leader of each group, because the journal can move.
    pub async fn expire_regularly(self: Arc<Self>, group: Arc<Group>) {
        let router = self.rows.0.router().clone();
        let worker = router.supervisor().worker("journal size");
        loop {
            periodic::sleep(EXPIRY_INTERVAL).await;
            if router.groups().catalog().range_of(JOURNALS).group == group.id() {
                worker.record_round(self.expire().await);
            } else {
                worker.end_round();
            }
        }
    }

    /// Fails if too little room remains, so that `doctor` and an alert report it.
    async fn expire(&self) -> Result<(), WorkerError> {
        let settings = self.users.load_rules().await?.journal.clone().unwrap_or_default();
        for (keys, _) in self.rows.heads().await? {
            for kind in ChainKind::ALL {
                while paced(self.expire_page(keys, kind, &settings)).await? {}
            }
        }
        let Some(own) = self.node.cluster_id() else { return Ok(()) };
        let (head, _) = self.head(JournalKeys(own)).await?;
        let advice = |lack| WorkerError::permanent(format!("{lack}; see `audit status`, and raise its size"));
        head.lack_of_room(&settings).map(advice).map_or(Ok(()), Err)
    }

    /// Returns whether further entries may have expired.
    async fn expire_page(
        &self,
        keys: JournalKeys,
        kind: ChainKind,
        settings: &JournalSettings,
    ) -> Result<bool, StoreError> {
        let _changing = self.changing.lock().await;
        let (mut head, unchanged) = self.head(keys).await?;
        let numbers = (head.chain(kind).empty_up_to, u64::MAX);
        let (rows, _, has_more) =
            self.rows.entries(keys, numbers, Direction::Forward, EXPIRY_PAGE_ROWS).await?;
        let (removed, freed) = head.expire(kind, &rows, settings, self.now_ms());
        let goes_on = has_more && rows.last().is_some_and(|last| last.number == head.chain(kind).empty_up_to);
        if removed.is_empty() && !goes_on {
            return Ok(false);
        }
        let mut usage = self.usage(keys, freed.keys().cloned().collect()).await?;
        for (bytes, freed) in usage.values_mut().zip(freed.values()) {
            *bytes = bytes.saturating_sub(*freed);
        }
        let mut changes = Vec::from_iter(usage_changes(keys, usage));
        changes.extend(removed.into_iter().map(|number| KeyUpdate::Delete { key: keys.entry(number) }));
        self.commit(&head, unchanged, changes).await?;
        Ok(goes_on)
    }
}
