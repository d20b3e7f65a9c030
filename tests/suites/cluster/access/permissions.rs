//! Calls every RPC with each role. The results must match the table in docs/security.md. The table must list every RPC,
//! and every row of the table must name an existing RPC.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use elastickv_proto::v1;
use elastickv_tests::certificates::CertificateSpec;
use elastickv_tests::client::{CallError, NodeClient};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workspace;
use prost::Message;
use tonic::client::Grpc;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::unauthenticated;
use crate::cluster::common::tls_client;

const ROLES: [&str; 4] = ["read", "write", "operate", "admin"];
/// The node closes an unauthenticated connection that makes more than 32 calls in quick succession.
const CALLS_PER_CONNECTION: usize = 30;
/// It also closes such a connection after ten seconds.
const TIME_PER_CONNECTION: Duration = Duration::from_secs(3);
const SNAPSHOT: &str = "/elastickv.v1.Cluster/Snapshot";
const INVITE: &str = "/elastickv.v1.Peer/Invite";

/// Returns what each RPC requires according to the table: a role, or one of the words `nothing`, `known` and `node`.
pub fn documented_requirements() -> Result<BTreeMap<String, String>> {
    let page = std::fs::read_to_string(workspace::root().join("docs/security.md"))?;
    let (_, table) = page.split_once("| call | needs |").context("the table is missing")?;
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    rows.map(|row| {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let [_, call, requirement, _, _] = cells[..] else { bail!("invalid row {row:?}") };
        Ok((call.trim_matches('`').to_owned(), requirement.to_owned()))
    })
    .collect()
}

pub fn all_rpcs() -> Result<Vec<String>> {
    let files = prost_types::FileDescriptorSet::decode(elastickv_proto::DESCRIPTORS)?;
    let mut calls = Vec::new();
    for file in &files.file {
        let package = file.package();
        let prefix = if package.is_empty() { String::new() } else { format!("{package}.") };
        for service in &file.service {
            calls.extend(
                service.method.iter().map(|method| format!("/{prefix}{}/{}", service.name(), method.name())),
            );
        }
    }
    Ok(calls)
}

#[derive(PartialEq, Eq, Debug)]
enum AccessResult {
    /// The call reached its handler. The handler may still reject it, because the request is empty.
    Allowed,
    Rejected(Code, String),
    /// There was no response, or the server does not know the RPC.
    Failed(String),
}

impl AccessResult {
    fn of(response: Result<(), Status>) -> Self {
        let Err(status) = response else { return Self::Allowed };
        let (code, text) = (status.code(), status.to_string());
        // Access control adds a request id only to calls that it has accepted.
        let has_id = status.metadata().contains_key("x-request-id");
        match CallError::from(status) {
            error if matches!(code, Code::Unauthenticated | Code::PermissionDenied) => {
                Self::Rejected(code, error.reason)
            }
            _ if has_id && code != Code::Unimplemented => Self::Allowed,
            _ => Self::Failed(text),
        }
    }
}

/// A caller, and the requirements in the table that this caller meets.
struct TestCaller {
    description: &'static str,
    grants: Vec<&'static str>,
    /// If the caller is a node, this is the name in its certificate.
    node: Option<&'static str>,
    client: NodeClient,
}

impl TestCaller {
    fn expected_result(&self, call: &str, requirement: &str) -> AccessResult {
        match requirement {
            "nothing" => AccessResult::Allowed,
            _ if self.grants.is_empty() => {
                AccessResult::Rejected(Code::Unauthenticated, "Unauthenticated".into())
            }
            "known" => AccessResult::Allowed,
            _ if self.grants.contains(&requirement) || self.grants.contains(&call) => AccessResult::Allowed,
            _ => AccessResult::Rejected(Code::PermissionDenied, "NotPermitted".into()),
        }
    }

    /// Send an empty request. Streaming RPCs need no special handling, because the first response shows the result.
    async fn try_call(&self, call: &str) -> Result<AccessResult> {
        let mut grpc = Grpc::new(self.client.channel());
        grpc.ready().await?;
        // The server rejects an invitation if `from_node` is not the caller's name.
        let from_node = self.node.filter(|_| call == INVITE).unwrap_or_default().to_owned();
        let request = Request::new(v1::InviteRequest { from_node, ..Default::default() });
        let codec = ProstCodec::<v1::InviteRequest, ()>::default();
        let path = call.parse()?;
        let pending =
            async { grpc.server_streaming(request, path, codec).await?.into_inner().message().await };
        let response = tokio::time::timeout(TIMEOUT, pending).await;
        let response =
            response.with_context(|| format!("no response to {call}, called by {}", self.description))?;
        Ok(AccessResult::of(response.map(drop)))
    }
}

fn connect_callers(cluster: &Cluster) -> Result<Vec<TestCaller>> {
    let authority = cluster.authority()?;
    let caller = |description, grants: &[&'static str], spec: Option<CertificateSpec>, node| {
        let certificate = spec.map(|spec| authority.issue(description, &spec)).transpose()?;
        let client = tls_client(cluster, &cluster.nodes()[0], certificate.as_ref())?;
        anyhow::Ok(TestCaller { description, grants: grants.to_vec(), node, client })
    };
    let node = |description, grants, name| {
        caller(description, grants, Some(CertificateSpec::node(name)), Some(name))
    };
    let mut callers = vec![
        caller("no certificate", &[], None, None)?,
        caller("an unlisted client", &[], Some(CertificateSpec::client("stranger")), None)?,
        node("a node outside the cluster", &["node"], "n2")?,
        node("a member", &["node", SNAPSHOT], "n1")?,
    ];
    for role in ROLES {
        callers.push(caller(role, &[role], Some(CertificateSpec::client(role)), None)?);
    }
    Ok(callers)
}

/// Write an access file that gives each client the role that `roles_of` returns.
async fn set_roles(cluster: &Cluster, roles_of: impl Fn(&'static str) -> &'static str) -> Result<()> {
    let authority = cluster.authority()?;
    let entry = |name| format!("  - {{ name: {name}, roles: [{}] }}\n", roles_of(name));
    let log = &cluster.nodes()[0].process;
    let count = || log.log().matches("loaded a new access file").count();
    let before = count();
    authority.allow(&ROLES.map(entry).concat())?;
    wait::until_true("the roles to take effect", TIMEOUT, || async { count() > before }).await
}

/// Let every caller call every RPC. Fails at the first difference from the table.
async fn check_all(cluster: &Cluster) -> Result<()> {
    let (requirements, calls) = (documented_requirements()?, all_rpcs()?);
    if let Some(row) = requirements.keys().find(|row| !calls.contains(row)) {
        bail!("docs/security.md lists {row}, but there is no such RPC");
    }
    let mut callers = Vec::new();
    let (mut allowed, mut rejected) = (0, 0);
    let mut connected = Instant::now();
    for (number, call) in calls.iter().enumerate() {
        if number % CALLS_PER_CONNECTION == 0 || connected.elapsed() > TIME_PER_CONNECTION {
            connected = Instant::now();
            callers = connect_callers(cluster)?;
        }
        let requirement =
            requirements.get(call).with_context(|| format!("docs/security.md does not list {call}"))?;
        for caller in &callers {
            let (found, expected) = (caller.try_call(call).await?, caller.expected_result(call, requirement));
            ensure!(
                found == expected,
                "{} calls {call}, which requires {requirement}: {found:?}, expected {expected:?}",
                caller.description
            );
            match found {
                AccessResult::Allowed => allowed += 1,
                AccessResult::Rejected(..) | AccessResult::Failed(_) => rejected += 1,
            }
        }
    }
    let calls = calls.len();
    ensure!(calls >= 60, "only {calls} RPCs");
    ensure!(allowed >= calls && rejected >= 4 * calls, "{allowed} calls allowed, {rejected} rejected");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn every_rpc_requires_its_documented_role() -> Result<()> {
    let config = ClusterConfig::new("table").nodes(1).with_tls();
    let cluster = config.setting("max-connections", unauthenticated::MAX_CONNECTIONS).start().await?;
    // Control: the caller `operate` gets only the role `read`. The check must detect this.
    set_roles(&cluster, |name| if name == "operate" { "read" } else { name }).await?;
    let found = check_all(&cluster).await.err().context("a missing role was not detected")?;
    ensure!(found.to_string().starts_with("operate calls "), "{found:#}");
    set_roles(&cluster, |name| name).await?;
    check_all(&cluster).await?;
    unauthenticated::unauthenticated_callers_do_not_block_others(&cluster).await?;
    super::secrets::check_no_core_dump(&cluster.nodes()[0]).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_missing_role_checks_are_detected() -> Result<()> {
    let config = ClusterConfig::new("no-roles").nodes(1).with_tls();
    let cluster = config.setting("testing-without", "roles").start().await?;
    set_roles(&cluster, |name| name).await?;
    let error = check_all(&cluster).await.err().context("the missing role checks were not detected")?;
    let expected = r#"Allowed, expected Rejected(PermissionDenied, "NotPermitted")"#;
    ensure!(error.to_string().contains(expected), "{error:#}");
    cluster.abandon();
    Ok(())
}
