//! After the cutovers and a rewrite, no file contains a bucket's name, a setting, metadata or the bytes of an object.

use anyhow::{Result, ensure};
use elastickv_tests::canaries::{self, Canary, CanarySearch};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::s3::CHUNK_BYTES;
use elastickv_tests::test_slots;
use elastickv_tests::wait::TIMEOUT;

use super::{ENABLE_VERSIONING, config, divide_buckets, random_bytes, upload_parts};
use crate::dynamodb::leaks::stop_all;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn nothing_stays_readable_after_encryption_is_enabled() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("s3-leaks").encrypted().start().await?;
    let (mut canaries, objects) = write(&cluster).await?;
    stop_all(&cluster).await?;
    let found = CanarySearch::of(&canaries)?.below(cluster.scratch())?.canaries.len();
    ensure!(found == canaries.len(), "the search must find all plaintext, but has found {found} canaries");

    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    divide_buckets(&cluster).await?;
    cluster.encrypt().await?;
    admin_on_cluster(&cluster, "encryption rewrite").await?.expect_status(0)?;
    admin_on_cluster(&cluster, "encryption replace-deks --yes --expect-cluster test")
        .await?
        .expect_status(0)?;
    for (path, body) in objects {
        ensure!(
            cluster.nodes()[0].s3().run(&format!("GET {path}"), "").await?.body == body,
            "the old DEK is needed"
        );
    }
    // The rewrite would also erase plaintext that newer writes have leaked, so these come after it.
    canaries.extend(write(&cluster).await?.0);
    let backup = format!("backup create {}", cluster.scratch().join("backup").display());
    admin_on_cluster(&cluster, &backup).await?.expect_status(0)?;
    stop_all(&cluster).await?;
    // This directory also contains the logs.
    let found = CanarySearch::of(&canaries)?.below(cluster.scratch())?.canaries.clone();
    println!("{} of {} canaries are in a file", found.len(), canaries.len());
    ensure!(found.is_empty(), "the files contain the canaries {found:?}");
    cluster.finish().await
}

/// Each node gets requests, so some responses are stored too. Also returns the paths and the bytes of the objects.
async fn write(cluster: &Cluster) -> Result<(Vec<Canary>, Vec<(String, Vec<u8>)>)> {
    let (mut all, mut objects) = (Vec::new(), Vec::new());
    let mut text = || {
        let canary = [(); canaries::BYTES].map(|()| rand::random_range(b'a'..=b'z'));
        all.push(canary);
        String::from_utf8_lossy(&canary).into_owned()
    };
    let (bucket, mut client) = (text(), cluster.nodes()[0].s3());
    client.run(&format!("PUT /{bucket}"), "").await?;
    client.run(&format!("PUT /{bucket}?versioning"), ENABLE_VERSIONING).await?;
    let tag = format!("<Tag><Key>{}</Key><Value>{}</Value></Tag>", text(), text());
    client
        .run(&format!("PUT /{bucket}?tagging"), format!("<Tagging><TagSet>{tag}</TagSet></Tagging>"))
        .await?;
    for (node, size) in cluster.nodes().iter().zip([0, CHUNK_BYTES / 4, CHUNK_BYTES]) {
        let (mut client, path) = (node.s3(), format!("/{bucket}/{}", node.name));
        let mut body = || [text().into_bytes(), random_bytes(size), text().into_bytes()].concat();
        let [replaced, part, current] = [body(), body(), body()];
        client.run(&format!("PUT {path}"), replaced).await?;
        upload_parts(&mut client, &path, &[&part]).await?;
        let [name, value, kind, tag] =
            [format!("x-amz-meta-{}", text()), text(), text(), format!("{}={}", text(), text())];
        let headers = [(name.as_str(), value.as_str()), ("content-type", &kind), ("x-amz-tagging", &tag)];
        client.call(&format!("PUT {path}"), &headers, &current).await?.success()?;
        // Errors must not bring values into the logs.
        client
            .call(&format!("GET {path}?versionId={value}"), &[], "")
            .await?
            .expect_error("InvalidArgument")?;
        objects.push((path, current));
    }
    Ok((all, objects))
}
