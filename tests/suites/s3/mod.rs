//! The S3 protocol.

mod behavior;
mod chunks;
mod clients;
mod conformance;
mod events;
mod histories;
mod leaks;
mod locks;
mod operations;
mod signatures;

use anyhow::{Context, Result};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::dynamodb::Credentials;
use elastickv_tests::partitions;
use elastickv_tests::s3::S3Client;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::TIMEOUT;
use rand::Rng;

/// Requests wait for a slow election instead of failing.
fn config(label: &str) -> ClusterConfig {
    ClusterConfig::on_tmpfs(label).with_s3().setting("request-timeout", "30s")
}

/// Moves half of the chunks, and half of the shards of each existing bucket, to a data group on all nodes.
async fn divide_buckets(cluster: &Cluster) -> Result<()> {
    let buckets = partitions::buckets(&cluster.node(cluster.leader(TIMEOUT).await?).client()).await?;
    cluster.divide_at(&partitions::bucket_parts(&buckets, 2)).await
}

fn random_bytes(count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    rand::rng().fill_bytes(&mut bytes);
    bytes
}

fn add_user(operator: &Operator, name: &str, grants: &str) -> Result<Credentials> {
    let added = operator.run_json(&format!("user add {name} {grants} --access-key"))?;
    let text = |path| added.pointer(path).and_then(|it| it.as_str()).with_context(|| added.to_string());
    Ok(Credentials::new(text("/data/user/access_key_id")?, text("/data/secret_access_key")?))
}

/// Returns the id of the upload, and the document that completes it.
async fn upload_parts(client: &mut S3Client, path: &str, parts: &[&[u8]]) -> Result<(String, String)> {
    let id = client.run(&format!("POST {path}?uploads"), "").await?.first("UploadId")?;
    let mut list = String::new();
    for (part, number) in parts.iter().zip(1..) {
        let stored = client.run(&format!("PUT {path}?uploadId={id}&partNumber={number}"), part).await?;
        list +=
            &format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", stored.header("etag"));
    }
    Ok((id, format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>")))
}

pub const WITH_LOCK: (&str, &str) = ("x-amz-bucket-object-lock-enabled", "true");
pub const LOCK_FOR_A_DAY: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
    <DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
const ENABLE_VERSIONING: &str = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
