//! Many callers without credentials, and a client whose certificate expires.

use anyhow::{Context, Result, ensure};
use elastickv_tests::certificates::CertificateSpec;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::wait::{self, TIMEOUT};

use crate::cluster::common::{rejected, tls_client};

/// The connection limit of the server.
pub const MAX_CONNECTIONS: usize = 40;
/// Validity of a certificate that expires during the test.
const VALIDITY_SECONDS: i64 = 4;

/// Check that callers without credentials get at most half of the connections. If these callers send nothing, the
/// server must close their connections. A client with a certificate must always be able to connect.
pub async fn unauthenticated_callers_do_not_block_others(cluster: &Cluster) -> Result<()> {
    let (authority, node) = (cluster.authority()?, &cluster.nodes()[0]);
    let short_lived =
        authority.issue("short", &CertificateSpec::client("owner").valid(-3600..VALIDITY_SECONDS))?;
    let expiring = tls_client(cluster, node, Some(&short_lived))?;
    expiring.describe().await?;

    let (mut anonymous_clients, mut served) = (Vec::new(), 0);
    for _ in 0..2 * MAX_CONNECTIONS {
        let client = tls_client(cluster, node, None)?;
        served += usize::from(rejected(client.describe().await, "Unauthenticated").is_ok());
        anonymous_clients.push(client);
    }
    ensure!((1..=MAX_CONNECTIONS / 2).contains(&served), "{served} unauthenticated callers got a connection");
    let owner = tls_client(cluster, node, Some(authority.owner()))?;
    owner.describe().await?;

    wait::until("the certificate of an open connection to expire", TIMEOUT, || async {
        let error = expiring.describe().await.err().context("the call was accepted")?;
        ensure!(error.message.contains("certificate of this connection has expired"), "{error}");
        Ok(())
    })
    .await?;
    // The callers never close their connections. So a new call succeeds only if the server has closed the connections.
    let is_served = async || rejected(tls_client(cluster, node, None)?.describe().await, "Unauthenticated");
    wait::until("connections of unauthenticated callers to be closed", TIMEOUT, is_served).await?;
    drop(anonymous_clients);
    owner.describe().await?;
    Ok(())
}
