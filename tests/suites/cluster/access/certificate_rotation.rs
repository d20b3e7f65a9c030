//! While clients write, the certificates are replaced, and then the CA is replaced. The new CA comes from
//! `elastickv-admin certs`.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::certificates::{CertificateSpec, OWNER, replace_file};
use elastickv_tests::client::NodeClient;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::future::try_join_all;
use tokio_rustls::TlsConnector;

use crate::cluster::admin::succeed;
use crate::cluster::common::{put, tls_client, wait_for_log};

/// The minimum number of writes. It keeps the clients busy during all replacements.
const MIN_WRITES: u64 = 200;
/// Validity of the new certificates in seconds. The original certificates are valid for an hour.
const NEW_VALIDITY_SECONDS: i64 = 7200;

/// This timeout is long enough to avoid elections on a busy machine. An election would make requests fail.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Write through one node until `stop` is set. Some writes use a new connection. Returns the number of writes.
async fn write(cluster: &Cluster, node: &Node, stop: &AtomicBool) -> Result<u64> {
    let authority = cluster.authority()?;
    let (address, dialer) = (node.address.to_string(), authority.dialer(Some(authority.owner()))?);
    let reused = NodeClient::with_tls(&address, &dialer)?;
    let mut written = 0;
    while !stop.load(Ordering::SeqCst) {
        for client in [&NodeClient::with_tls(&address, &dialer)?, &reused, &reused] {
            let key = format!("{}/{written}", node.name);
            put(client, &key, "value").await.with_context(|| format!("the write of {key}"))?;
            written += 1;
        }
    }
    Ok(written)
}

async fn current_certificate(cluster: &Cluster, node: &Node) -> Result<Vec<u8>> {
    let config = cluster.authority()?.http_client_config(None)?;
    let stream = tokio::net::TcpStream::connect(node.http_address).await?;
    let name = rustls::pki_types::ServerName::IpAddress(node.http_address.ip().into());
    let stream = TlsConnector::from(config).connect(name, stream).await?;
    let (_, session) = stream.get_ref();
    Ok(session.peer_certificates().and_then(<[_]>::first).context("the node sent no certificate")?.to_vec())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn certificates_are_replaced_under_load_without_a_failed_request() -> Result<()> {
    let cluster =
        ClusterConfig::new("replaced").with_tls().election_timeout(ELECTION_TIMEOUT).start().await?;
    let stop = AtomicBool::new(false);
    let writing = try_join_all(cluster.nodes().iter().map(|node| write(&cluster, node, &stop)));
    let (written, replaced) = tokio::join!(writing, async {
        let replaced = replace_all(&cluster).await;
        stop.store(true, Ordering::SeqCst);
        replaced
    });
    replaced?;
    let written: u64 = written?.iter().sum();
    ensure!(written >= MIN_WRITES, "only {written} writes");
    cluster.check_digests().await?;
    replace_authority(&cluster).await?;
    cluster.finish().await
}

/// Create a new CA, and new certificates with the same names as the old certificates. Returns their directory.
async fn create_certificates(cluster: &Cluster) -> Result<PathBuf> {
    let dir = cluster.scratch().join("made");
    let certs = async |what: &str| succeed(cluster, &format!("certs {what} --dir {}", dir.display())).await;
    certs("ca").await?;
    for node in cluster.nodes() {
        certs(&format!("node {} --cluster-name test --host 127.0.0.1 --host localhost", node.name)).await?;
    }
    certs(&format!("client {OWNER}")).await?;
    Ok(dir)
}

/// Replace files, and wait until all of `nodes` use the new files.
async fn replace_and_wait(nodes: &[Node], replace: impl FnOnce() -> Result<()>) -> Result<()> {
    let count = |node: &Node| node.process.log().matches("loaded new certificates").count();
    let before: Vec<usize> = nodes.iter().map(count).collect();
    replace()?;
    for (node, before) in nodes.iter().zip(before) {
        wait::until_true("the new files to be in use", TIMEOUT, || async { count(node) > before }).await?;
    }
    Ok(())
}

/// Replace the CA as described in the documentation: trust both CAs, replace the certificates, and remove the old
/// CA. No node is restarted.
async fn replace_authority(cluster: &Cluster) -> Result<()> {
    let (authority, generated) = (cluster.authority()?, create_certificates(cluster).await?);
    let replace_pair = |name: &str| {
        for file in [format!("{name}.key"), format!("{name}.crt")] {
            replace_file(&authority.dir().join(&file), &fs::read(generated.join(&file))?)?;
        }
        anyhow::Ok(())
    };
    let old = tls_client(cluster, &cluster.nodes()[0], Some(authority.owner()))?;
    old.describe().await?;

    let (ca, new) = (authority.certificate(), fs::read(generated.join("ca.crt"))?);
    let both = [fs::read(&ca)?, new.clone()].concat();
    replace_and_wait(cluster.nodes(), || replace_file(&ca, &both)).await?;
    old.describe().await?;
    for node in cluster.nodes() {
        replace_and_wait(std::slice::from_ref(node), || replace_pair(&node.name)).await?;
    }
    replace_pair(OWNER)?;
    replace_and_wait(cluster.nodes(), || replace_file(&ca, &new)).await?;

    let error = old.describe().await.err().context("a connection still works after its CA was removed")?;
    ensure!(error.message.contains("no longer trusted"), "{error}");
    for node in cluster.nodes() {
        let client = tls_client(cluster, node, Some(authority.owner()))?;
        // A write needs a majority, so the members must accept each other's new certificates.
        let write = async || Ok(put(&client, &node.name, "value").await?);
        wait::until("a write with the new CA", TIMEOUT, write).await?;
    }
    Ok(())
}

async fn replace_all(cluster: &Cluster) -> Result<()> {
    let authority = cluster.authority()?;
    for node in cluster.nodes() {
        let before = current_certificate(cluster, node).await?;
        // An invalid file is ignored, and the old certificate stays in use.
        let file = authority.dir().join(format!("{}.crt", node.name));
        replace_file(&file, b"no certificate\n")?;
        wait_for_log(&node.process, "cannot load the new certificates").await?;
        ensure!(current_certificate(cluster, node).await? == before, "{} changed its certificate", node.name);
        authority.issue(&node.name, &CertificateSpec::node(&node.name).valid(-3600..NEW_VALIDITY_SECONDS))?;
        wait::until_true("the new certificate to be used", TIMEOUT, || async {
            current_certificate(cluster, node).await.is_ok_and(|now| now != before)
        })
        .await?;
        // The members use the new certificates for their own connections too.
        tokio::time::timeout(Duration::from_secs(30), cluster.settle(TIMEOUT)).await??;
    }
    Ok(())
}
