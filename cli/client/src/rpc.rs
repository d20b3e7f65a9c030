//! One function for each RPC that clients call.

use elastickv_proto::encryption_admin_client::EncryptionAdminClient;
use elastickv_proto::raft_admin_client::RaftAdminClient;
use elastickv_proto::raw_kv_client::RawKvClient;
use elastickv_proto::v1::audit_client::AuditClient;
use elastickv_proto::v1::backup_client::BackupClient;
use elastickv_proto::v1::certificates_client::CertificatesClient;
use elastickv_proto::v1::cluster_client::ClusterClient;
use elastickv_proto::v1::data_client::DataClient;
use elastickv_proto::v1::dynamodb_client::DynamodbClient;
use elastickv_proto::v1::encryption_client::EncryptionClient;
use elastickv_proto::v1::jobs_client::JobsClient;
use elastickv_proto::v1::key_upkeep_client::KeyUpkeepClient;
use elastickv_proto::v1::monitoring_client::MonitoringClient;
use elastickv_proto::v1::ranges_client::RangesClient;
use elastickv_proto::v1::recovery_client::RecoveryClient;
use elastickv_proto::v1::s3_client::S3Client;
use elastickv_proto::v1::settings_client::SettingsClient;
use elastickv_proto::v1::sharing_client::SharingClient;
use elastickv_proto::v1::sqs_client::SqsClient;
use elastickv_proto::v1::txn_client::TxnClient;
use elastickv_proto::v1::users_client::UsersClient;
use elastickv_proto::{self as wire, v1};
use tonic::transport::{Channel, Uri};
use tonic::{Request, Response, Status, Streaming};

/// A page of a scan may be large.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// With this extension, a request is a preview: the server checks it, and changes nothing.
#[derive(Clone, Copy, Debug)]
pub struct Preview;

macro_rules! calls {
    ($($name:ident: $client:ident($request:ty) -> $response:ty;)+) => {
        $(pub async fn $name(channel: Channel, request: Request<$request>) -> Result<Response<$response>, Status> {
            let client = match request.extensions().get::<Preview>() {
                Some(Preview) => $client::with_origin(channel, Uri::from_static(wire::PREVIEW_PREFIX)),
                None => $client::new(channel),
            };
            client.max_decoding_message_size(MAX_RESPONSE_BYTES).$name(request).await
        })+
    };
}

calls! {
    raw_get: RawKvClient(wire::RawGetRequest) -> wire::RawGetResponse;
    raw_scan_at: RawKvClient(wire::RawScanAtRequest) -> wire::RawScanAtResponse;
    add_learner: RaftAdminClient(wire::RaftAdminAddLearnerRequest) -> wire::RaftAdminConfigurationChangeResponse;
    promote_learner: RaftAdminClient(wire::RaftAdminPromoteLearnerRequest) -> wire::RaftAdminConfigurationChangeResponse;
    remove_server: RaftAdminClient(wire::RaftAdminRemoveServerRequest) -> wire::RaftAdminConfigurationChangeResponse;
    transfer_leadership: RaftAdminClient(wire::RaftAdminTransferLeadershipRequest) -> wire::RaftAdminTransferLeadershipResponse;
    begin: TxnClient(v1::BeginRequest) -> v1::BeginResponse;
    read: TxnClient(v1::ReadRequest) -> v1::ReadResponse;
    scan: TxnClient(v1::ScanRequest) -> v1::ScanResponse;
    commit: TxnClient(v1::CommitRequest) -> v1::CommitResponse;
    history: TxnClient(v1::HistoryRequest) -> v1::HistoryResponse;
    delete_range: TxnClient(v1::DeleteRangeRequest) -> v1::DeleteRangeResponse;
    watch: TxnClient(v1::WatchRequest) -> Streaming<v1::WatchResponse>;
    describe: ClusterClient(v1::DescribeRequest) -> v1::DescribeResponse;
    digest: ClusterClient(v1::DigestRequest) -> v1::DigestResponse;
    snapshot: ClusterClient(v1::SnapshotRequest) -> v1::SnapshotResponse;
    drain: ClusterClient(v1::DrainRequest) -> v1::DrainResponse;
    undrain: ClusterClient(v1::UndrainRequest) -> v1::UndrainResponse;
    set_log_level: ClusterClient(v1::SetLogLevelRequest) -> v1::SetLogLevelResponse;
    accept_clocks: ClusterClient(v1::AcceptClocksRequest) -> v1::AcceptClocksResponse;
    delete_lost_rows: ClusterClient(v1::DeleteLostRowsRequest) -> v1::DeleteLostRowsResponse;
    raise_version: ClusterClient(v1::RaiseVersionRequest) -> v1::RaiseVersionResponse;
    inspect: ClusterClient(v1::InspectRequest) -> v1::InspectResponse;
    get_certificate: CertificatesClient(v1::GetCertificateRequest) -> v1::GetCertificateResponse;
    install_certificate: CertificatesClient(v1::InstallCertificateRequest) -> v1::InstallCertificateResponse;
    get_activity: MonitoringClient(v1::GetActivityRequest) -> v1::NodeActivity;
    recover: RecoveryClient(v1::RecoverRequest) -> v1::RecoverResponse;
    list_tables: DynamodbClient(v1::ListTablesRequest) -> v1::ListTablesResponse;
    list_buckets: S3Client(v1::ListBucketsRequest) -> v1::ListBucketsResponse;
    list_queues: SqsClient(v1::ListQueuesRequest) -> v1::ListQueuesResponse;
    peek_messages: SqsClient(v1::PeekMessagesRequest) -> v1::PeekMessagesResponse;
    purge_queue: SqsClient(v1::QueueRequest) -> v1::PurgeQueueResponse;
    start_redrive: SqsClient(v1::StartRedriveRequest) -> v1::Redrive;
    list_redrives: SqsClient(v1::QueueRequest) -> v1::Redrives;
    cancel_redrive: SqsClient(v1::CancelRedriveRequest) -> v1::CancelRedriveResponse;
    list_entries: DataClient(v1::ListEntriesRequest) -> v1::ListEntriesResponse;
    get_entry: DataClient(v1::GetEntryRequest) -> v1::GetEntryResponse;
    get_hot_keys: DataClient(v1::GetHotKeysRequest) -> v1::GetHotKeysResponse;
    list_users: UsersClient(v1::ListUsersRequest) -> v1::ListUsersResponse;
    change_user: UsersClient(v1::ChangeUserRequest) -> v1::ChangeUserResponse;
    check_access: UsersClient(v1::CheckAccessRequest) -> v1::CheckAccessResponse;
    list_journal: AuditClient(v1::ListJournalRequest) -> v1::ListJournalResponse;
    verify_journal: AuditClient(v1::VerifyJournalRequest) -> Streaming<v1::JournalVerification>;
    get_journal_status: AuditClient(v1::GetJournalStatusRequest) -> v1::JournalStatus;
    configure_journal: AuditClient(v1::ConfigureJournalRequest) -> v1::ConfigureJournalResponse;
    list_expiries: UsersClient(v1::ListExpiriesRequest) -> v1::ListExpiriesResponse;
    list_issuers: UsersClient(v1::ListIssuersRequest) -> v1::ListIssuersResponse;
    change_issuer: UsersClient(v1::ChangeIssuerRequest) -> v1::ChangeIssuerResponse;
    get_settings: SettingsClient(v1::GetSettingsRequest) -> v1::ClusterSettings;
    get_backup_settings: SettingsClient(v1::GetBackupSettingsRequest) -> v1::ClusterSettings;
    preview_changes: SettingsClient(v1::PreviewChangesRequest) -> v1::PreviewChangesResponse;
    list_quotas: SharingClient(v1::ListQuotasRequest) -> v1::ListQuotasResponse;
    change_sharing: SharingClient(v1::ChangeSharingRequest) -> v1::ChangeSharingResponse;
    resolve_resource: SharingClient(v1::ResolveResourceRequest) -> v1::ResolveResourceResponse;
}

pub mod backup_rpc {
    use super::*;

    calls! {
        create_backup: BackupClient(v1::CreateBackupRequest) -> v1::StartedJob;
        restore: BackupClient(v1::RestoreRequest) -> v1::StartedJob;
        follow_job: BackupClient(v1::FollowJobRequest) -> v1::FollowJobResponse;
        cancel_restore: BackupClient(v1::CancelRestoreRequest) -> v1::CancelRestoreResponse;
        schedule_backups: BackupClient(v1::ScheduleBackupsRequest) -> v1::ScheduleBackupsResponse;
        delete_backup: BackupClient(v1::DeleteBackupRequest) -> v1::DeleteBackupResponse;
        list_backups: BackupClient(v1::ListBackupsRequest) -> v1::KnownBackups;
        digest_values: BackupClient(v1::DigestValuesRequest) -> v1::DigestValuesResponse;
    }
}

pub mod encryption_rpc {
    use super::*;

    calls! {
        bootstrap_encryption: EncryptionAdminClient(wire::BootstrapEncryptionRequest) -> wire::BootstrapEncryptionResponse;
        enable_storage_envelope: EncryptionAdminClient(wire::EnableStorageEnvelopeRequest) -> wire::EnableStorageEnvelopeResponse;
        enable_raft_envelope: EncryptionAdminClient(wire::EnableRaftEnvelopeRequest) -> wire::EnableRaftEnvelopeResponse;
        rotate_dek: EncryptionAdminClient(wire::RotateDekRequest) -> wire::RotateDekResponse;
        register_encryption_writer: EncryptionAdminClient(wire::RegisterEncryptionWriterRequest) -> wire::RegisterEncryptionWriterResponse;
        rewrap: EncryptionClient(v1::RewrapRequest) -> v1::RewrapResponse;
        retire: EncryptionClient(v1::RetireRequest) -> v1::RetireResponse;
        status: EncryptionClient(v1::EncryptionStatusRequest) -> v1::EncryptionStatusResponse;
        check: EncryptionClient(v1::CheckRequest) -> v1::CheckResponse;
        list_keys: EncryptionClient(v1::ListKeysRequest) -> v1::ListKeysResponse;
        history: EncryptionClient(v1::EncryptionHistoryRequest) -> v1::EncryptionHistoryResponse;
        get_operation: EncryptionClient(v1::GetOperationRequest) -> v1::GetOperationResponse;
        sidecar_state: EncryptionClient(v1::SidecarStateRequest) -> v1::SidecarStateResponse;
        report: KeyUpkeepClient(v1::KeyReportRequest) -> v1::KeyReport;
        set_policy: KeyUpkeepClient(v1::SetKeyPolicyRequest) -> v1::KeyPolicyStatus;
        inspect_kek: KeyUpkeepClient(v1::KekChangeRequest) -> v1::KekInspection;
        set_goal: KeyUpkeepClient(v1::SetKeyGoalRequest) -> v1::KeyGoalStatus;
        get_goal: KeyUpkeepClient(v1::GetKeyGoalRequest) -> v1::KeyGoalStatus;
        get_erasure: KeyUpkeepClient(v1::GetErasureRequest) -> v1::ErasureStatus;
        change_goal: KeyUpkeepClient(v1::ChangeKeyGoalRequest) -> v1::KeyGoalStatus;
        watch_operation: EncryptionClient(v1::WatchOperationRequest) -> Streaming<v1::WatchOperationResponse>;
    }
}

pub mod ranges_rpc {
    use super::*;

    calls! {
        list_ranges: RangesClient(v1::ListRangesRequest) -> v1::ListRangesResponse;
        get_placement: RangesClient(v1::GetPlacementRequest) -> v1::PlacementStatus;
        configure_placement: RangesClient(v1::ConfigurePlacementRequest) -> v1::ConfigurePlacementResponse;
        split_ranges: RangesClient(v1::SplitRangesRequest) -> v1::SplitRangesResponse;
        merge_ranges: RangesClient(v1::MergeRangesRequest) -> v1::MergeRangesResponse;
        move_range: RangesClient(v1::MoveRangeRequest) -> v1::MoveRangeResponse;
        drain_replicas: RangesClient(v1::DrainReplicasRequest) -> v1::DrainReplicasResponse;
    }
}

pub mod jobs_rpc {
    use super::*;

    calls! {
        start_rewrite: JobsClient(v1::StartRewriteRequest) -> v1::StartRewriteResponse;
        get: JobsClient(v1::GetJobRequest) -> v1::GetJobResponse;
        watch: JobsClient(v1::WatchJobRequest) -> Streaming<v1::WatchJobResponse>;
        change: JobsClient(v1::ChangeJobRequest) -> v1::ChangeJobResponse;
        verify: JobsClient(v1::VerifyRequest) -> Streaming<v1::VerifyResponse>;
    }
}
