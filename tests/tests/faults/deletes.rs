//! Tests deletes and log purges on an almost full disk. They may use the reserved disk space, and they must free space
//! without a restart.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use elastickv_proto::{Kv, v1};
use elastickv_tests::client::CallResult;
use elastickv_tests::cluster::Node;
use elastickv_tests::large_data::LargeData;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::wait::{self, TIMEOUT};

const MIB: u64 = 1 << 20;
/// With more data, a compaction could start and change the free space during the test.
const CONTENT_MIB: u64 = 40;
/// Amounts of free space, with a reserve of 64 MiB. With `WITHIN_RESERVE`, puts are rejected. With `BELOW_FLOOR`,
/// deletes are rejected too.
const WITHIN_RESERVE: u64 = 54 * MIB;
const BELOW_FLOOR: u64 = 36 * MIB;

pub async fn free_a_full_disk(node: &Node, disk: &Tmpfs) -> Result<()> {
    let client = node.client();
    LargeData::of_mib(CONTENT_MIB).write(&client).await?;
    // Take the snapshot now, because there is no space for it later.
    client.snapshot(false).await?;
    let start_ts = client.timestamps(1).await?.0;
    let locked = Kv { key: "locked".into(), value: "value".into(), ..Kv::default() };
    ensure!(client.lock(start_ts, 0, vec![locked]).await?.is_empty());
    disk.fill_except(WITHIN_RESERVE)?;
    wait_until_full(node, true).await?;
    expect_storage_full(client.put("more".into(), "value".into(), Bytes::new()).await)?;
    // A commit needs space, because it writes the locked values again. A rollback only removes these values.
    expect_storage_full(client.commit_locked(start_ts, vec!["locked".into()]).await)?;
    ensure!(client.roll_back(start_ts).await?);
    let delete = || client.delete("bulk/".into(), Bytes::new());
    delete().await?;

    // The last part of the reserve is available only to the store itself.
    disk.fill_except(BELOW_FLOOR)?;
    wait::until("deletes to be rejected", TIMEOUT, async || expect_storage_full(delete().await)).await?;
    disk.fill_except(WITHIN_RESERVE)?;
    wait::until("deletes to be accepted again", TIMEOUT, async || Ok(delete().await?)).await?;

    let purged = client.snapshot(true).await?;
    ensure!(purged.first_log_index > purged.index, "the log begins at {}", purged.first_log_index);
    wait_until_full(node, false).await?;

    // Fill the disk again. Now the only way to free space is to delete data from the store.
    disk.fill_except(WITHIN_RESERVE)?;
    wait_until_full(node, true).await?;
    let mut start = Some(Bytes::new());
    while let Some(from) = start {
        let range = Some(v1::KeyRange { start: from, end: Bytes::new() });
        let page = client.delete_range(v1::DeleteRangeRequest { range, request_id: Bytes::new() }).await?;
        start = (!page.next_start.is_empty()).then_some(page.next_start);
    }
    wait_until_full(node, false).await?;
    client.put("colour".into(), "blue".into(), Bytes::new()).await?;
    disk.remove_filler()
}

fn expect_storage_full<T>(result: CallResult<T>) -> Result<()> {
    match result.map(drop) {
        Err(error) if error.is("StorageFull") => Ok(()),
        other => bail!("expected StorageFull: {other:?}"),
    }
}

async fn wait_until_full(node: &Node, is_full: bool) -> Result<()> {
    wait::until(&format!("the node to report a full disk: {is_full}"), TIMEOUT, || async {
        let disk = node.client().describe().await?.disk.unwrap_or_default();
        ensure!(disk.full == is_full, "{} bytes are free", disk.free_bytes);
        Ok(())
    })
    .await
}
