//! Helpers that several tests use.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::RawPutResponse;
use elastickv_tests::certificates::CertificateFiles;
use elastickv_tests::client::{CallError, CallResult, Consistency, NodeClient};
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::process::Process;
use elastickv_tests::wait::{self, TIMEOUT};
use rustix::process::Pid;
use tonic::Code;

pub async fn follower(cluster: &Cluster) -> Result<&Node> {
    let leader = cluster.leader(TIMEOUT).await?;
    Ok(cluster.node(cluster.others(leader)[0]))
}

/// A client with a new connection, which uses the current content of the certificate files.
pub fn tls_client(
    cluster: &Cluster,
    node: &Node,
    certificate: Option<&CertificateFiles>,
) -> Result<NodeClient> {
    NodeClient::with_tls(&node.address.to_string(), &cluster.authority()?.dialer(certificate)?)
}

pub async fn put(client: &NodeClient, key: &str, value: &str) -> CallResult<RawPutResponse> {
    client.put(key.to_owned().into(), value.to_owned().into(), Bytes::new()).await
}

pub async fn get(client: &NodeClient, key: &str) -> CallResult<Option<Bytes>> {
    client.get(key.to_owned().into(), Consistency::Linearizable).await
}

/// Checks that a request was rejected for this reason.
pub fn rejected<T>(result: Result<T, impl Into<CallError>>, reason: &str) -> Result<CallError> {
    let error = result.err().with_context(|| format!("expected {reason}, but the request succeeded"))?.into();
    ensure!(error.is(reason), "expected {reason}, but got {error}");
    Ok(error)
}

/// Like [`rejected`], and also checks the status code.
pub fn rejected_as<T>(
    result: Result<T, impl Into<CallError>>,
    code: Code,
    reason: &str,
) -> Result<CallError> {
    let error = rejected(result, reason)?;
    ensure!(error.code == code, "{error} has the code {:?}, expected {code:?}", error.code);
    Ok(error)
}

pub async fn wait_for_log(process: &Process, message: &str) -> Result<()> {
    wait::until_true(&format!("{message:?} in the log"), TIMEOUT, async || process.log().contains(message))
        .await
}

pub fn pid(id: Option<u32>) -> Result<Pid> {
    id.and_then(|id| Pid::from_raw(id.try_into().ok()?)).context("the process is not running")
}

/// Make a shell run `command` before each future start of the server. The shell then executes the server.
pub fn run_before_server(process: &Process, command: &str) {
    process.change(|config| {
        let script = format!(r#"{command}; exec "$0" "$@""#);
        let server = std::mem::replace(&mut config.binary, "sh".into());
        config.arguments.splice(0..0, ["-c".into(), script.into(), server.into()]);
    });
}
