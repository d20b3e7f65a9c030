//! Locks with fencing tokens.

use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_client::{Client, Error, ErrorReason};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use tokio::sync::oneshot;

const LONG_TTL: Duration = Duration::from_secs(300);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_paused_holder_is_fenced() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("client-lock").nodes(1).start().await?;
    let (write, value) = write_after_a_pause(&cluster, Fencing::On).await?;
    ensure!(write.err().and_then(|error| error.reason()) == Some(ErrorReason::ConditionFailed));
    ensure!(value == "new holder");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_the_fence_a_paused_holder_overwrites_its_successor() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("client-lock-control").nodes(1).start().await?;
    let (write, value) = write_after_a_pause(&cluster, Fencing::Off).await?;
    ensure!(write.is_ok() && value == "paused holder");
    cluster.finish().await
}

#[derive(Clone, Copy, PartialEq)]
enum Fencing {
    On,
    Off,
}

/// The first holder has a runtime with one thread. While that thread is blocked, the lease is not renewed.
///
/// Returns the result of the first holder's write, and the final value.
async fn write_after_a_pause(cluster: &Cluster, fencing: Fencing) -> Result<(Result<(), Error>, String)> {
    let paused = cluster.client()?;
    let (acquired, first_token) = oneshot::channel();
    let (resume, resumed) = mpsc::channel();
    let first_holder = async move {
        let lock = paused.lock("lock", Duration::from_secs(2), None).await?;
        acquired.send(lock.token()).ok().context("the test has ended")?;
        resumed.recv()?;
        let write = paused.transaction(async |txn| {
            if fencing == Fencing::On {
                lock.fence(&txn);
            }
            txn.put("key", "paused holder");
            Ok(())
        });
        let write = write.await;
        ensure!(matches!(lock.lost().await, Error::LockLost { .. }));
        ensure!(matches!(lock.release().await, Err(Error::LockLost { .. })));
        Ok(write)
    };
    let first_holder = tokio::task::spawn_blocking(move || {
        std::thread::spawn(|| {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(first_holder)
        })
        .join()
    });

    let first_token = first_token.await?;
    let client = cluster.client()?;
    let lock = client.lock("lock", LONG_TTL, None).await?;
    ensure!(lock.token() > first_token);
    let write = client.transaction(async |txn| {
        lock.fence(&txn);
        txn.put("key", "new holder");
        anyhow::Ok(())
    });
    write.await?;
    resume.send(())?;
    let write = first_holder.await?.ok().context("the first holder has panicked")??;
    ensure!(is_busy(&client).await, "the first holder has released the lock of the second");
    let late = client.within(Duration::from_secs(2)).lock("lock", LONG_TTL, None).await;
    ensure!(matches!(late, Err(Error::LockBusy { .. })), "{late:?}");
    lock.release().await?;
    ensure!(!is_busy(&client).await);
    Ok((write, String::from_utf8(client.get("key").await?.context("no value")?.value.into())?))
}

async fn is_busy(client: &Client) -> bool {
    matches!(client.lock("lock", LONG_TTL, Some(Duration::ZERO)).await, Err(Error::LockBusy { .. }))
}
