//! Chunks are deleted when no object, upload or download needs them, and never before.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1::{KeyRange, ScanRequest};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::data_files::{FileKind, node_files};
use elastickv_tests::s3::histories::check_chunks;
use elastickv_tests::s3::{CHUNK_BYTES, Response, rows, sha256};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::key_spaces::{S3_CHUNKS, S3_DIRECTORY};
use elastickv_types::{Span, Timestamp, millis};

use super::{config, divide_buckets, random_bytes, upload_parts};

/// More than the buffers of two sockets hold.
const LARGE_BYTES: usize = 24 << 20;

/// Unused chunks are kept for two seconds.
async fn start(label: &str, without: &str) -> Result<Cluster> {
    let config = config(label).nodes(1).setting("gc-retention", "2s").setting("request-timeout", "5s");
    let config = if without.is_empty() { config } else { config.setting("testing-without", without) };
    let cluster = config.encrypted().start().await?;
    cluster.encrypt().await?;
    cluster.nodes()[0].s3().run("PUT /files", "").await?;
    divide_buckets(&cluster).await?;
    Ok(cluster)
}

async fn wait_for_chunks(cluster: &Cluster, count: usize) -> Result<()> {
    wait::until("the deletion of chunks", TIMEOUT, || async {
        let found = rows(&cluster.nodes()[0].client(), S3_CHUNKS).await?.len();
        ensure!(found == count, "there are {found} chunks, not {count}");
        Ok(())
    })
    .await
}

/// Waits until a lease that begins now has ended, and the sweep has deleted its chunk.
async fn outlast_a_lease(cluster: &Cluster) -> Result<()> {
    let node = &cluster.nodes()[0];
    let before = rows(&node.client(), S3_CHUNKS).await?;
    node.s3().run("PUT /files/probe", vec![0; CHUNK_BYTES]).await?;
    let probe = Vec::from_iter(
        rows(&node.client(), S3_CHUNKS).await?.into_iter().filter(|row| !before.contains(row)),
    );
    node.s3().run("DELETE /files/probe", "").await?;
    wait::until("the deletion of a chunk", TIMEOUT, || async {
        ensure!(rows(&node.client(), S3_CHUNKS).await?.iter().all(|row| !probe.contains(row)));
        Ok(())
    })
    .await
}

/// Returns whether a stalled download gets all old bytes, although its object is overwritten.
async fn download_during_an_overwrite(cluster: &Cluster) -> Result<bool> {
    let (mut client, old) = (cluster.nodes()[0].s3(), random_bytes(LARGE_BYTES));
    client.run("PUT /files/large", &old).await?;
    let mut download = client.begin("GET /files/large", &[], 0).await?;
    let mut response = download.read_head().await?;
    client.run("PUT /files/large", "new").await?;
    outlast_a_lease(cluster).await?;
    ensure!(client.run("GET /files/large", "").await?.body == b"new");
    let is_complete = download.read_body(&mut response).await.is_ok();
    ensure!(!is_complete || response.body == old, "the download has wrong bytes");
    Ok(is_complete)
}

/// The client stalls between its last byte of data and the end of its body.
async fn stalled_upload(cluster: &Cluster) -> Result<Response> {
    let node = &cluster.nodes()[0];
    let data = [format!("{CHUNK_BYTES:x}\r\n").as_bytes(), &[0; CHUNK_BYTES], b"\r\n"].concat();
    let (end, length) = (b"0\r\n\r\n", CHUNK_BYTES.to_string());
    let headers = [
        ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
        ("x-amz-decoded-content-length", &length),
    ];
    wait_for_chunks(cluster, 0).await?;
    let mut upload = node.s3().begin("PUT /files/stalled", &headers, data.len() + end.len()).await?;
    upload.write(&data).await?;
    wait_for_chunks(cluster, 1).await?;
    outlast_a_lease(cluster).await?;
    upload.write(end).await?;
    upload.read_response().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn slow_transfers_keep_their_chunks_and_failed_ones_leave_none() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("s3-chunks", "").await?;
    ensure!(download_during_an_overwrite(&cluster).await?, "the download was cut short");
    stalled_upload(&cluster).await?.success()?;
    let (mut client, data) = (cluster.nodes()[0].s3(), random_bytes(2 * CHUNK_BYTES + 1));
    ensure!(client.run("GET /files/stalled", "").await?.body.len() == CHUNK_BYTES);

    let other_hash = sha256(b"other");
    for (header, code) in [
        (("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg=="), "BadDigest"),
        (("x-amz-checksum-crc32", "AAAAAA=="), "BadDigest"),
        (("x-amz-content-sha256", other_hash.as_str()), "XAmzContentSHA256Mismatch"),
    ] {
        for body in [&data[..], &data[..1]] {
            client.call("PUT /files/failed", &[header], body).await?.expect_error(code)?;
        }
    }
    client.begin("PUT /files/failed", &[], data.len() + 1).await?.write(&data).await?;
    let (aborted, _) = upload_parts(&mut client, "/files/failed", &[&data]).await?;
    client.run(&format!("PUT /files/failed?uploadId={aborted}&partNumber=1"), &data).await?;
    client.run(&format!("DELETE /files/failed?uploadId={aborted}"), "").await?;
    let (completed, list) = upload_parts(&mut client, "/files/parts", &[b"used"]).await?;
    client.run(&format!("PUT /files/parts?uploadId={completed}&partNumber=2"), &data).await?;
    client.run(&format!("POST /files/parts?uploadId={completed}"), list).await?;
    ensure!(client.list("files", "").await? == ["large", "parts", "stalled"]);
    wait_for_chunks(&cluster, 2).await?;

    upload_parts(&mut client, "/files/abandoned", &[&data]).await?;
    for line in ["DELETE /files/large", "DELETE /files/parts", "DELETE /files/stalled", "DELETE /files"] {
        client.run(line, "").await?;
    }
    wait_for_chunks(&cluster, 0).await?;
    let definitions = [S3_DIRECTORY, b"b"].concat();
    wait::until("the end of the bucket", TIMEOUT, || async {
        ensure!(rows(&cluster.nodes()[0].client(), &definitions).await?.is_empty());
        ensure!(count_large_files(&cluster.nodes()[0].data_dir)? == 0, "some chunks are still on the disk");
        Ok(())
    })
    .await?;
    cluster.finish().await
}

/// A stored chunk has a file of its own.
fn count_large_files(dir: &Path) -> Result<usize> {
    Ok(node_files(dir)?.iter().filter(|file| file.kind == FileKind::StoreValue).count())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_leases_slow_transfers_fail_but_publish_nothing() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("s3-no-leases", "chunk-leases").await?;
    ensure!(!download_during_an_overwrite(&cluster).await?, "the test does not notice missing leases");
    stalled_upload(&cluster).await?.expect_error("RequestTimeout")?;
    cluster.nodes()[0].s3().call("GET /files/stalled", &[], "").await?.expect_error("NoSuchKey")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_the_fence_an_object_loses_its_chunks() -> Result<()> {
    let cluster = start("s3-no-fence", "chunk-leases,upload-fence").await?;
    stalled_upload(&cluster).await?.success()?;
    cluster.nodes()[0].s3().call("GET /files/stalled", &[], "").await?.expect_error("InternalError")?;
    cluster.finish().await
}

/// A reader keeps the clock of the chunks' leader ahead, while another node commits the objects.
async fn upload_with_different_clocks(config: ClusterConfig) -> Result<usize> {
    let _slot = test_slots::acquire().await?;
    let cluster = config.encrypted().start().await?;
    cluster.encrypt().await?;
    let Span { start, end } = Span::with_prefix(S3_CHUNKS);
    cluster.divide_at(&[start.clone(), end.clone()]).await?;
    let ahead = cluster.node(cluster.group_leader(cluster.ranges().range_of(&start).await?.group_id).await?);
    let other = cluster.nodes().iter().find(|node| node.index != ahead.index).context("no other node")?;
    cluster.transfer_leadership(other.index, TIMEOUT).await?;
    let mut client = other.s3();
    client.run("PUT /files", "").await?;
    let scan = ScanRequest { range: Some(KeyRange { start, end }), keys_only: true, ..Default::default() };
    for number in 0..20 {
        let soon = SystemTime::now().duration_since(UNIX_EPOCH)? + Duration::from_millis(350);
        let ts = Timestamp::from_unix_ms(millis(soon)).get();
        ahead.client().as_internal().scan(ScanRequest { ts, ..scan.clone() }).await?;
        client.run(&format!("PUT /files/{number}"), vec![0; CHUNK_BYTES]).await?;
    }
    let count = check_chunks(&other.client(), TIMEOUT).await?;
    cluster.finish().await.map(|()| count)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn an_object_is_never_older_than_its_chunks() -> Result<()> {
    ensure!(upload_with_different_clocks(config("s3-order")).await? == 20);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_the_order_a_backup_could_lack_chunks() -> Result<()> {
    let config = config("s3-no-order").setting("testing-without", "chunk-order");
    let result = upload_with_different_clocks(config).await;
    ensure!(result.as_ref().is_err_and(|it| it.to_string().contains("newer than its object")), "{result:?}");
    Ok(())
}
