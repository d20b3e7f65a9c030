//! Gets the rows of a replica from another member, if its store is lost or damaged (ADR 81).

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use elastickv_consensus::{LostStore, Member, SnapshotId};
use elastickv_engine::SharedEngine;
use elastickv_log::Log;
use elastickv_store::{Call, Procedure, Store, StoreError, Transport};
use elastickv_sys::task::{self, in_place};
use elastickv_types::{GroupId, LogIndex};
use serde::{Deserialize, Serialize};

use super::GroupOpener;

/// The pause after all members have failed. Each attempt makes a member verify its snapshot.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Finds or takes a snapshot with rows that contains an entry.
struct PrepareCopy;

/// Returns a chunk of that snapshot, or `None` if a newer snapshot has replaced it.
struct ReadCopy;

#[derive(Serialize, Deserialize)]
struct PreparedCopy {
    id: [u8; 16],
    bytes: u64,
    crc32c: u32,
}

pub(super) fn register(store: &Store) {
    store.register(Arc::new(PrepareCopy));
    store.register(Arc::new(ReadCopy));
}

impl Procedure for PrepareCopy {
    const NAME: &'static str = "repair.prepare";
    type Request = (GroupId, LogIndex);
    type Response = Result<PreparedCopy, String>;

    async fn execute(
        &self,
        Call { router, .. }: Call<'_>,
        (group, needed): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        let Some(replica) =
            router.groups().by_id(*group).filter(|replica| replica.handle().applied_end() > *needed)
        else {
            return Ok(Err(format!("it has no replica that has applied index {needed}")));
        };
        let snapshot = replica.handle().prepare_copy(*needed).await.map_err(|error| error.to_string());
        Ok(snapshot.map(|copy| PreparedCopy {
            id: *copy.id.as_bytes(),
            bytes: copy.bytes,
            crc32c: copy.crc32c,
        }))
    }
}

impl Procedure for ReadCopy {
    const NAME: &'static str = "repair.read";
    type Request = (GroupId, [u8; 16], u64);
    type Response = Option<Bytes>;

    async fn execute(
        &self,
        Call { router, .. }: Call<'_>,
        &(group, id, offset): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        let replica = router.groups().by_id(group);
        let read = move || {
            replica?.handle().snapshot_bytes(SnapshotId::from_slice(&id)?).ok()??.read_chunk(offset).ok()
        };
        Ok(task::blocking(read).await.ok().flatten())
    }
}

impl GroupOpener {
    pub fn find_lost_store(&self, group: GroupId, engine: &SharedEngine, log: &Log) -> Option<LostStore> {
        let (environment, reserve) = (&self.environment, self.config.storage_reserve);
        let find = || {
            LostStore::find(
                (group, &self.dir(group)),
                (engine, log),
                &environment.files,
                &environment.random,
                reserve,
            )
        };
        in_place(find).filter(|lost| lost.members.len() > 1)
    }

    /// Returns when one of the members has sent its rows. `node_of` finds the node of a member.
    pub(crate) async fn repair(
        &self,
        group: GroupId,
        lost: LostStore,
        node_of: impl Fn(&Member) -> Option<Member>,
    ) {
        let mut delay = FIRST_RETRY_DELAY;
        loop {
            let others = lost.members.iter().filter(|member| member.name != self.config.node_name);
            for source in Vec::from_iter(others.filter_map(&node_of)) {
                match self.copy_from(group, &lost, &source).await {
                    Ok(()) => {
                        return tracing::warn!(%group, from = %source.name, "received the rows of a lost store");
                    }
                    Err(error) => {
                        tracing::warn!(%group, from = %source.name, %error, "cannot get the rows of a lost store yet")
                    }
                }
            }
            tokio::time::sleep(delay).await;
            delay = MAX_RETRY_DELAY.min(delay * 2);
        }
    }

    async fn copy_from(&self, group: GroupId, lost: &LostStore, source: &Member) -> anyhow::Result<()> {
        let transport: &(dyn Transport + 'static) = &*self.peers;
        let prepared = transport.call::<PrepareCopy>(source, &(group, lost.needed)).await?;
        let PreparedCopy { id: raw_id, bytes, crc32c } = prepared.map_err(|reason| anyhow!(reason))?;
        let id = SnapshotId::from_slice(&raw_id).context("the id of the snapshot is invalid")?;
        let mut offset = in_place(|| lost.begin(id, bytes))?;
        while offset < bytes {
            let chunk =
                transport.call::<ReadCopy>(source, &(group, raw_id, offset)).await?.unwrap_or_default();
            ensure!(!chunk.is_empty(), "its snapshot was replaced, or cannot be read");
            offset = in_place(|| lost.write(id, offset, &chunk))?;
        }
        Ok(in_place(|| lost.finish(id, bytes, crc32c))?)
    }
}
