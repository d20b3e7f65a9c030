//! The gRPC services and their shared helpers. Each service has its own file.

mod admin;
mod audit;
mod backup;
mod certificates;
mod changes;
mod cluster;
pub mod data;
mod distribution;
mod dynamodb;
mod encryption;
mod encryption_admin;
mod health;
mod issuers;
mod jobs;
mod key_upkeep;
mod middleware;
mod monitoring;
mod operations;
mod peer;
mod raft_admin;
mod range_names;
mod ranges;
mod raw_kv;
mod recovery;
mod registration;
mod removal;
mod revalidate;
mod router;
mod s3;
mod settings;
mod sharing;
mod single_write;
mod slow_requests;
mod sqs;
mod startup;
mod transactional_kv;
mod txn;
mod upkeep;
mod users;
mod wire;

use std::sync::Arc;

use elastickv_lifecycle::KeyDriver;
use elastickv_proto::admin_server::AdminServer;
use elastickv_proto::distribution_server::DistributionServer;
use elastickv_proto::encryption_admin_server::EncryptionAdminServer;
use elastickv_proto::raft_admin_server::RaftAdminServer;
use elastickv_proto::raw_kv_server::RawKvServer;
use elastickv_proto::transactional_kv_server::TransactionalKvServer;
use elastickv_proto::v1::audit_server::AuditServer;
use elastickv_proto::v1::backup_server::BackupServer;
use elastickv_proto::v1::certificates_server::CertificatesServer;
use elastickv_proto::v1::cluster_server::ClusterServer;
use elastickv_proto::v1::encryption_server::EncryptionServer;
use elastickv_proto::v1::jobs_server::JobsServer;
use elastickv_proto::v1::key_upkeep_server::KeyUpkeepServer;
use elastickv_proto::v1::monitoring_server::MonitoringServer;
use elastickv_proto::v1::peer_server::PeerServer;
use elastickv_proto::v1::ranges_server::RangesServer;
use elastickv_proto::v1::recovery_server::RecoveryServer;
use elastickv_proto::v1::settings_server::SettingsServer;
use elastickv_proto::v1::txn_server::TxnServer;
use elastickv_proto::v1::users_server::UsersServer;
use tokio::sync::watch;

use crate::logging::Logs;
use crate::node::Node;
use crate::protocols::DataService;
use crate::{lifecycle, net};
pub use middleware::Gateway;
use operations::OperationRunner;
use router::Router;

type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;

/// `started_ms` is the start time of the process in Unix milliseconds. `stopped` ends the streams of other members.
/// Without `protocols`, the node cannot lead an erasure.
pub fn start_services(
    node: &Arc<Node>,
    protocols: Option<DataService>,
    logs: Arc<Logs>,
    started_ms: u64,
    stopped: watch::Receiver<bool>,
) -> anyhow::Result<Router> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(elastickv_proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let (v1, v1alpha) = (reflection().build_v1()?, reflection().build_v1alpha()?);
    macro_rules! large {
        ($service:expr) => {
            $service
                .max_decoding_message_size(net::LARGEST_MESSAGE)
                .max_encoding_message_size(net::LARGEST_MESSAGE)
        };
    }
    let operations = lifecycle::start(node, started_ms);
    let runner = OperationRunner { node: node.clone(), operations: operations.clone() };
    let backups = backup::start(node);
    upkeep::start(node, &operations);
    crate::issuer_keys::start(&node.store);
    let protocols = protocols.map(|protocols| Box::new(protocols) as _);
    let driver = KeyDriver::start(
        &node.store,
        node.clone(),
        &operations,
        &backups,
        protocols,
        node.config.gc_retention,
    );
    let router = Router::default()
        .with(large!(RawKvServer::from_arc(node.clone())))
        .with(large!(TransactionalKvServer::from_arc(node.clone())))
        .with(large!(PeerServer::new(peer::PeerService {
            node: node.clone(),
            operations: operations.clone(),
            stopped,
        })))
        .with(RaftAdminServer::new(raft_admin::RaftAdminService {
            node: node.clone(),
            operations: operations.clone(),
        }))
        .with(large!(UsersServer::from_arc(node.clone())))
        .with(large!(AuditServer::new(audit::AuditService::start(node))))
        .with(AdminServer::from_arc(node.clone()))
        .with(CertificatesServer::from_arc(node.clone()))
        .with(MonitoringServer::from_arc(node.clone()))
        .with(DistributionServer::from_arc(node.clone()))
        .with(large!(RangesServer::from_arc(node.clone())))
        .with(large!(TxnServer::new(txn::TxnService { node: node.clone() })))
        .with(ClusterServer::new(cluster::ClusterService {
            lost_rows: crate::lost_rows::LostRowDeletion::start(&node.store),
            node: node.clone(),
            logs,
            operations,
            backups: backups.clone(),
        }))
        .with(JobsServer::new(runner.clone()))
        .with(KeyUpkeepServer::new(key_upkeep::KeyUpkeepService { runner: runner.clone(), driver }))
        .with(large!(BackupServer::new(backup::BackupService {
            node: node.clone(),
            backups: backups.clone()
        })))
        .with(large!(SettingsServer::new(settings::SettingsService {
            node: node.clone(),
            backups: backups.clone()
        })))
        .with(large!(RecoveryServer::new(recovery::RecoveryService { node: node.clone(), backups })))
        .with(EncryptionServer::new(runner.clone()))
        .with(EncryptionAdminServer::new(runner))
        .with(health::service(node.clone()))
        .with(v1)
        .with(v1alpha);
    Ok(router)
}
