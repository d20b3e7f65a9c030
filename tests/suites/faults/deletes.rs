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
    LargeData::of_mib(CONTENT_MIB).write(node).await?;
    // Take the snapshot now, because there is no space for it later.
    client.snapshot(false).await?;
    let start_ts = client.timestamps(1).await?.0;
    let locked = Kv { key: "locked".into(), value: "value".into(), ..Kv::default() };
    ensure!(client.lock(start_ts, 0, vec![locked]).await?.is_empty());
    fill_until_full(node, disk).await?;
    expect_storage_full(client.put("more".into(), "value".into(), Bytes::new()).await)?;
    // A commit needs space, because it writes the locked values again. A rollback only removes these values.
    expect_storage_full(client.commit_locked(start_ts, vec!["locked".into()]).await)?;
    ensure!(until_admitted("a rollback", || client.roll_back(start_ts)).await?);
    let delete = || client.delete("bulk/".into(), Bytes::new());
    until_admitted("a delete", delete).await?;

    // The last part of the reserve is available only to the store itself.
    wait::until("deletes to be rejected", TIMEOUT, || async {
        disk.fill_except(BELOW_FLOOR)?;
        expect_storage_full(delete().await)
    })
    .await?;
    disk.fill_except(WITHIN_RESERVE)?;
    wait::until("deletes to be accepted again", TIMEOUT, async || Ok(delete().await?)).await?;

    let purged = client.snapshot(true).await?;
    ensure!(purged.first_log_index > purged.index, "the log begins at {}", purged.first_log_index);
    wait_for_free_space(node).await?;

    // Fill the disk again. Now the only way to free space is to delete data from the store.
    fill_until_full(node, disk).await?;
    let mut start = Some(Bytes::new());
    while let Some(from) = start {
        let range = Some(v1::KeyRange { start: from, end: Bytes::new() });
        let request = v1::DeleteRangeRequest { range, request_id: Bytes::new() };
        let page = until_admitted("a range delete", || client.delete_range(request.clone())).await?;
        start = (!page.next_start.is_empty()).then_some(page.next_start);
    }
    wait_for_free_space(node).await?;
    until_admitted("a put", || client.put("colour".into(), "blue".into(), Bytes::new())).await?;
    disk.remove_filler()
}

pub fn expect_storage_full<T>(result: CallResult<T>) -> Result<()> {
    match result.map(drop) {
        Err(error) if error.is("StorageFull") => Ok(()),
        other => bail!("expected StorageFull: {other:?}"),
    }
}

/// Wait until the node has space for a request. On a full disk, the node starts a compaction, which temporarily uses
/// the space for deletes too. Any error other than `StorageFull` ends the wait.
async fn until_admitted<T, Fut>(what: &str, call: impl Fn() -> Fut) -> Result<T>
where
    Fut: Future<Output = CallResult<T>>,
{
    let probe = || async {
        match call().await {
            Err(error) if error.is("StorageFull") => Err(anyhow::Error::from(error)),
            answer => Ok(answer),
        }
    };
    Ok(wait::until(&format!("space for {what}"), TIMEOUT, probe).await??)
}

/// Fill the disk until the node reports it as full. A log purge or a compaction may free space in the meantime.
pub async fn fill_until_full(node: &Node, disk: &Tmpfs) -> Result<()> {
    wait::until("the node to report a full disk", TIMEOUT, || async {
        disk.fill_except(WITHIN_RESERVE)?;
        check_full(node, true).await
    })
    .await
}

async fn wait_for_free_space(node: &Node) -> Result<()> {
    wait::until("the node to report free space", TIMEOUT, || check_full(node, false)).await
}

async fn check_full(node: &Node, is_full: bool) -> Result<()> {
    let disk = node.client().describe().await?.disk.unwrap_or_default();
    ensure!(disk.full == is_full, "{} bytes are free", disk.free_bytes);
    Ok(())
}
