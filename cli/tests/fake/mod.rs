//! A fake node. It counts the requests, and returns the responses that a test has defined.

use std::collections::HashMap;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use elastickv_proto::encryption_admin_server::{EncryptionAdmin, EncryptionAdminServer};
use elastickv_proto::v1::backup_server::{Backup, BackupServer};
use elastickv_proto::v1::cluster_server::{Cluster, ClusterServer};
use elastickv_proto::v1::encryption_server::{Encryption, EncryptionServer};
use elastickv_proto::v1::{OperationKind as Kind, OperationState as State};
use elastickv_proto::{self as wire, v1};
use futures_util::stream::{self, BoxStream};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Code, Request, Response, Status};
use tonic_types::{ErrorDetails, StatusExt};

pub const CLUSTER_ID: [u8; 16] = [7; 16];

type RpcResult<T> = Result<Response<T>, Status>;

/// How the node responds to requests for an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FakeBehaviour {
    #[default]
    Answers,
    /// The node starts the operation, but the first response is lost.
    LosesFirstResponse,
    /// Streams never end. They repeat the last state with a small change each time.
    StreamsForever,
    /// The node rejects requests with this reason.
    Refuses(&'static str),
    /// The first retirement ends with this reason, and without the results of its preflight checks.
    EndsFirstRetirement(&'static str),
}

/// The responses of the node, and the requests that it has received.
#[derive(Default)]
pub struct FakeState {
    pub behaviour: FakeBehaviour,
    pub judgement: v1::Judgement,
    pub stage: v1::EncryptionStage,
    /// The states that the node reports for the operation, in order. The node repeats the last state.
    pub operation_states: Vec<v1::Operation>,
    pub requests: Vec<(&'static str, Vec<u8>)>,
    pub checks: usize,
    pub watches: usize,
    pub operations: HashMap<Vec<u8>, v1::Operation>,
}

pub fn operation(kind: Kind, state: State, settled: bool) -> v1::Operation {
    let done = v1::Done { changed: true, first_index: 40, key_id: None };
    v1::Operation {
        kind: kind.into(),
        state: state.into(),
        settled,
        done: (state == State::Done).then_some(done),
        ..Default::default()
    }
}

/// A node whose preflight checks pass. Its operation is first running and then done.
pub fn node_state(kind: Kind) -> FakeState {
    let running = operation(kind, State::Running, false);
    let operation_states = vec![running.clone(), running, operation(kind, State::Done, true)];
    let judgement = v1::Judgement { passed: true, ..Default::default() };
    FakeState { judgement, operation_states, ..Default::default() }
}

pub struct FakeNode {
    pub address: String,
    service: FakeService,
    config_home: tempfile::TempDir,
    _runtime: tokio::runtime::Runtime,
}

impl FakeNode {
    pub fn start(state: FakeState) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let state = Arc::new(Mutex::new(state));
        let service = FakeService { address: address.clone(), state, watched: Arc::default() };
        let services = tonic::service::Routes::new(BackupServer::new(service.clone()))
            .add_service(ClusterServer::new(service.clone()))
            .add_service(EncryptionServer::new(service.clone()))
            .add_service(EncryptionAdminServer::new(service.clone()));
        // Each preview passes, with an empty message.
        let passed = async || ([("content-type", "application/grpc"), ("grpc-status", "0")], [0_u8; 5]);
        let previews = format!("{}/{{*rpc}}", elastickv_proto::PREVIEW_PREFIX);
        let services = services.into_axum_router().route(&previews, axum::routing::post(passed));
        let server = tonic::transport::Server::builder()
            .add_routes(services.into())
            .serve_with_incoming(TcpListenerStream::new(listener));
        runtime.spawn(server);
        Self { address, service, config_home: tempfile::tempdir().unwrap(), _runtime: runtime }
    }

    /// Builds an `elastickv-admin` command with this node as its endpoint.
    pub fn admin(&self, line: &str) -> assert_cmd::Command {
        let mut command = crate::program::admin(line);
        command.env("XDG_CONFIG_HOME", self.config_home.path()).args(["--endpoint", &self.address]);
        command
    }

    pub fn inspect<T>(&self, inspect: impl FnOnce(&FakeState) -> T) -> T {
        inspect(&self.service.state.lock().unwrap())
    }

    /// Waits until a client has called `WatchOperation`.
    pub fn wait_for_watch_request(&self) {
        let FakeService { state, watched, .. } = &self.service;
        let limit = Duration::from_secs(30);
        let waited = watched.wait_timeout_while(state.lock().unwrap(), limit, |state| state.watches == 0);
        assert!(!waited.unwrap().1.timed_out(), "no client has called WatchOperation");
    }
}

#[derive(Clone)]
struct FakeService {
    address: String,
    state: Arc<Mutex<FakeState>>,
    watched: Arc<Condvar>,
}

fn error(code: Code, reason: &str) -> Status {
    let details = ErrorDetails::with_error_info(reason, "elastickv", HashMap::<String, String>::new());
    Status::with_error_details(code, "an error of the fake node", details)
}

fn refusal(reason: &str) -> Status {
    error(Code::FailedPrecondition, reason)
}

impl FakeService {
    fn begin(&self, name: &'static str, id: &[u8]) -> Result<Option<v1::Operation>, Status> {
        let mut state = self.state.lock().unwrap();
        state.requests.push((name, id.to_vec()));
        if let FakeBehaviour::Refuses(reason) = state.behaviour {
            return Err(refusal(reason));
        }
        if let FakeBehaviour::EndsFirstRetirement(reason) = state.behaviour
            && state.requests.iter().position(|(name, _)| *name == "retire") == Some(state.requests.len() - 1)
        {
            let refusal = Some(v1::Refusal { reason: reason.to_owned(), ..Default::default() });
            return Ok(Some(v1::Operation { refusal, ..operation(Kind::Retire, State::Refused, true) }));
        }
        let first = state.operation_states.first().cloned().unwrap_or_default();
        let started = v1::Operation { operation_id: id.to_vec().into(), ..first };
        state.operations.insert(id.to_vec(), started.clone());
        if state.behaviour == FakeBehaviour::LosesFirstResponse && state.requests.len() == 1 {
            return Err(error(Code::Aborted, "OutcomeUnknown"));
        }
        Ok(Some(started))
    }
}

fn unused<T>() -> RpcResult<T> {
    Err(Status::unimplemented("no test uses this RPC"))
}

impl Cluster for FakeService {
    async fn describe(&self, _: Request<v1::DescribeRequest>) -> RpcResult<v1::DescribeResponse> {
        let address = self.address.clone();
        let member = v1::Member { name: "n1".into(), address, voter: true, ..Default::default() };
        let group = v1::Group {
            group_id: 1,
            role: v1::Role::Leader.into(),
            leader: "n1".into(),
            has_quorum: true,
            membership_index: 3,
            members: vec![member],
            ..Default::default()
        };
        Ok(Response::new(v1::DescribeResponse {
            node_name: "n1".into(),
            cluster_id: CLUSTER_ID.to_vec().into(),
            cluster_name: "demo".into(),
            address: self.address.clone(),
            ready: true,
            groups: vec![group],
            ..Default::default()
        }))
    }

    async fn digest(&self, _: Request<v1::DigestRequest>) -> RpcResult<v1::DigestResponse> {
        unused()
    }

    async fn snapshot(&self, _: Request<v1::SnapshotRequest>) -> RpcResult<v1::SnapshotResponse> {
        unused()
    }

    async fn drain(&self, _: Request<v1::DrainRequest>) -> RpcResult<v1::DrainResponse> {
        unused()
    }

    async fn undrain(&self, _: Request<v1::UndrainRequest>) -> RpcResult<v1::UndrainResponse> {
        unused()
    }

    async fn delete_lost_rows(
        &self,
        _: Request<v1::DeleteLostRowsRequest>,
    ) -> RpcResult<v1::DeleteLostRowsResponse> {
        unused()
    }

    async fn accept_clocks(
        &self,
        _: Request<v1::AcceptClocksRequest>,
    ) -> RpcResult<v1::AcceptClocksResponse> {
        unused()
    }

    async fn raise_version(
        &self,
        _: Request<v1::RaiseVersionRequest>,
    ) -> RpcResult<v1::RaiseVersionResponse> {
        unused()
    }

    async fn set_log_level(&self, _: Request<v1::SetLogLevelRequest>) -> RpcResult<v1::SetLogLevelResponse> {
        unused()
    }

    async fn inspect(&self, _: Request<v1::InspectRequest>) -> RpcResult<v1::InspectResponse> {
        unused()
    }
}

impl Encryption for FakeService {
    async fn status(
        &self,
        _: Request<v1::EncryptionStatusRequest>,
    ) -> RpcResult<v1::EncryptionStatusResponse> {
        let facts = v1::MemberFacts {
            node_name: "n1".into(),
            encryption_enabled: true,
            stage: Some(self.state.lock().unwrap().stage),
            ..Default::default()
        };
        Ok(Response::new(v1::EncryptionStatusResponse { facts: Some(facts), ..Default::default() }))
    }

    async fn check(&self, _: Request<v1::CheckRequest>) -> RpcResult<v1::CheckResponse> {
        let mut state = self.state.lock().unwrap();
        state.checks += 1;
        Ok(Response::new(v1::CheckResponse { judgement: Some(state.judgement.clone()) }))
    }

    async fn list_keys(&self, _: Request<v1::ListKeysRequest>) -> RpcResult<v1::ListKeysResponse> {
        let state: i32 = v1::KeyState::Retiring.into();
        let key = |key_id| v1::EncryptionKey { key_id, state, ..Default::default() };
        let keys = vec![key(0x1111_1111), key(0x1122_2222)];
        Ok(Response::new(v1::ListKeysResponse { keys, applied_index: 9 }))
    }

    async fn history(
        &self,
        request: Request<v1::EncryptionHistoryRequest>,
    ) -> RpcResult<v1::EncryptionHistoryResponse> {
        // There are fifty operations, and a page contains at most seven.
        let request = request.into_inner();
        let newest = if request.before_index == 0 { 50 } else { request.before_index - 1 };
        let count = u64::from(request.limit).min(7).min(newest);
        let operation = |index: u64| v1::Operation { ended_index: index, ..Default::default() };
        let oldest = newest - count + 1;
        Ok(Response::new(v1::EncryptionHistoryResponse {
            applied_index: 50,
            operations: (oldest..=newest).rev().map(operation).collect(),
            next_before_index: if oldest > 1 { oldest } else { 0 },
        }))
    }

    async fn rewrap(&self, request: Request<v1::RewrapRequest>) -> RpcResult<v1::RewrapResponse> {
        let operation = self.begin("rewrap", &request.into_inner().operation_id)?;
        Ok(Response::new(v1::RewrapResponse { operation }))
    }

    async fn retire(&self, request: Request<v1::RetireRequest>) -> RpcResult<v1::RetireResponse> {
        let operation = self.begin("retire", &request.into_inner().operation_id)?;
        Ok(Response::new(v1::RetireResponse { operation }))
    }

    async fn get_operation(
        &self,
        request: Request<v1::GetOperationRequest>,
    ) -> RpcResult<v1::GetOperationResponse> {
        let known = self.state.lock().unwrap().operations.get(&*request.into_inner().operation_id).cloned();
        let operation = known.ok_or_else(|| refusal("UnknownOperation"))?;
        Ok(Response::new(v1::GetOperationResponse { operation: Some(operation), applied_index: 50 }))
    }

    async fn sidecar_state(
        &self,
        _: Request<v1::SidecarStateRequest>,
    ) -> RpcResult<v1::SidecarStateResponse> {
        unused()
    }

    type WatchOperationStream = BoxStream<'static, Result<v1::WatchOperationResponse, Status>>;

    async fn watch_operation(
        &self,
        request: Request<v1::WatchOperationRequest>,
    ) -> RpcResult<Self::WatchOperationStream> {
        let id = request.into_inner().operation_id;
        let mut state = self.state.lock().unwrap();
        state.watches += 1;
        self.watched.notify_all();
        // Each stream returns only one state. So the client must reconnect, as it does after a leader change.
        let at = state.watches.min(state.operation_states.len().saturating_sub(1));
        let operation_state = state.operation_states.get(at).cloned().unwrap_or_default();
        let operation = Some(v1::Operation { operation_id: id, ..operation_state });
        if state.behaviour == FakeBehaviour::StreamsForever {
            let again = |(count, mut operation): (u64, Option<v1::Operation>)| async move {
                tokio::time::sleep(Duration::from_millis(50)).await;
                operation.iter_mut().flat_map(|it| &mut it.waiting).for_each(|one| one.since_ms += count);
                let response = v1::WatchOperationResponse { operation: operation.clone() };
                Some((Ok(response), (count + 1, operation)))
            };
            return Ok(Response::new(Box::pin(stream::unfold((0, operation), again))));
        }
        let response =
            stream::iter([Ok(v1::WatchOperationResponse { operation }), Err(refusal("NotLeader"))]);
        Ok(Response::new(Box::pin(response)))
    }
}

impl Backup for FakeService {
    async fn list_backups(&self, _: Request<v1::ListBackupsRequest>) -> RpcResult<v1::KnownBackups> {
        Ok(Response::new(v1::KnownBackups::default()))
    }

    async fn delete_backup(
        &self,
        _: Request<v1::DeleteBackupRequest>,
    ) -> RpcResult<v1::DeleteBackupResponse> {
        unused()
    }

    async fn create_backup(&self, _: Request<v1::CreateBackupRequest>) -> RpcResult<v1::StartedJob> {
        unused()
    }

    async fn restore(&self, _: Request<v1::RestoreRequest>) -> RpcResult<v1::StartedJob> {
        unused()
    }

    async fn follow_job(&self, _: Request<v1::FollowJobRequest>) -> RpcResult<v1::FollowJobResponse> {
        unused()
    }

    async fn cancel_restore(
        &self,
        _: Request<v1::CancelRestoreRequest>,
    ) -> RpcResult<v1::CancelRestoreResponse> {
        unused()
    }

    async fn schedule_backups(
        &self,
        _: Request<v1::ScheduleBackupsRequest>,
    ) -> RpcResult<v1::ScheduleBackupsResponse> {
        unused()
    }

    async fn digest_values(
        &self,
        _: Request<v1::DigestValuesRequest>,
    ) -> RpcResult<v1::DigestValuesResponse> {
        unused()
    }
}

impl EncryptionAdmin for FakeService {
    async fn get_capability(&self, _: Request<wire::Empty>) -> RpcResult<wire::CapabilityReport> {
        unused()
    }

    async fn get_sidecar_state(&self, _: Request<wire::Empty>) -> RpcResult<wire::SidecarStateReport> {
        unused()
    }

    async fn bootstrap_encryption(
        &self,
        request: Request<wire::BootstrapEncryptionRequest>,
    ) -> RpcResult<wire::BootstrapEncryptionResponse> {
        let operation = self.begin("bootstrap", &request.into_inner().operation_id)?;
        Ok(Response::new(wire::BootstrapEncryptionResponse { operation, ..Default::default() }))
    }

    async fn rotate_dek(
        &self,
        request: Request<wire::RotateDekRequest>,
    ) -> RpcResult<wire::RotateDekResponse> {
        let request = request.into_inner();
        let name = if request.purpose() == wire::DekPurpose::Raft { "rotate raft" } else { "rotate storage" };
        let operation = self.begin(name, &request.operation_id)?;
        Ok(Response::new(wire::RotateDekResponse { operation, ..Default::default() }))
    }

    async fn register_encryption_writer(
        &self,
        request: Request<wire::RegisterEncryptionWriterRequest>,
    ) -> RpcResult<wire::RegisterEncryptionWriterResponse> {
        let request = request.into_inner();
        let row = |writer: &wire::WriterRegistryEntry| wire::RegisteredWriter {
            dek_id: request.dek_id,
            full_node_id: writer.full_node_id,
            local_epoch: 4,
            changed: true,
        };
        let registered = request.writers.iter().map(row).collect();
        Ok(Response::new(wire::RegisterEncryptionWriterResponse { applied_index: 12, registered }))
    }

    async fn resync_sidecar(
        &self,
        _: Request<wire::ResyncSidecarRequest>,
    ) -> RpcResult<wire::ResyncSidecarResponse> {
        unused()
    }

    async fn enable_storage_envelope(
        &self,
        request: Request<wire::EnableStorageEnvelopeRequest>,
    ) -> RpcResult<wire::EnableStorageEnvelopeResponse> {
        let request = request.into_inner();
        if *request.expected_cluster_id != CLUSTER_ID {
            return Err(refusal("ForeignCluster"));
        }
        let operation = self.begin("enable storage", &request.operation_id)?;
        Ok(Response::new(wire::EnableStorageEnvelopeResponse { operation, ..Default::default() }))
    }

    async fn enable_raft_envelope(
        &self,
        request: Request<wire::EnableRaftEnvelopeRequest>,
    ) -> RpcResult<wire::EnableRaftEnvelopeResponse> {
        let operation = self.begin("enable raft", &request.into_inner().operation_id)?;
        Ok(Response::new(wire::EnableRaftEnvelopeResponse { operation, ..Default::default() }))
    }
}
