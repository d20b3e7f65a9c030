//! The access class of each RPC. An RPC that is not in the table is rejected.

use elastickv_access::Role;
use elastickv_proto::PREVIEW_PREFIX;

/// The cluster id that the caller expects.
pub const CLUSTER_HEADER: &str = "x-elastickv-cluster-id";
/// Identifies a request in the logs of all nodes that handle it.
pub const REQUEST_ID_HEADER: &str = "x-request-id";
/// Marks the scans of an export, so that the journal records it.
pub const EXPORT_HEADER: &str = "x-elastickv-export";
/// This RPC is meant for operators, but members may also call it.
pub const SNAPSHOT_RPC: &str = "/elastickv.v1.Cluster/Snapshot";
/// These RPCs need no privileged role, but are always audited.
pub const DESTRUCTIVE_RPCS: [&str; 4] = [
    "/elastickv.v1.Txn/DeleteRange",
    "/elastickv.v1.Sqs/PurgeQueue",
    "/elastickv.v1.Sqs/StartRedrive",
    "/elastickv.v1.Sqs/CancelRedrive",
];
/// A client calls this RPC many times for one backup or restore, whose start has its own audit line.
pub const FOLLOW_RPC: &str = "/elastickv.v1.Backup/FollowJob";
/// `audit list --follow` repeats this RPC every second.
pub const LIST_JOURNAL_RPC: &str = "/elastickv.v1.Audit/ListJournal";
/// Members call this RPC on behalf of their clients.
pub const CALL_RPC: &str = "/elastickv.v1.Peer/Call";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessClass {
    /// Health checks and reflection. They need no authentication and are always available.
    Open,
    /// RPCs that return the identity of a node. They need authentication and are always available.
    Known,
    /// RPCs that only other nodes may call.
    Peer,
    /// RPCs that return the state of the cluster. Any authenticated caller may call them.
    State,
    Read,
    Write,
    Operate,
    Admin,
}

impl AccessClass {
    /// The role that a client needs for this class.
    pub fn role(self) -> Option<Role> {
        match self {
            AccessClass::Open | AccessClass::Known | AccessClass::Peer | AccessClass::State => None,
            AccessClass::Read => Some(Role::Read),
            AccessClass::Write => Some(Role::Write),
            AccessClass::Operate => Some(Role::Operate),
            AccessClass::Admin => Some(Role::Admin),
        }
    }

    pub fn is_privileged(self) -> bool {
        self.role().is_some_and(Role::is_privileged)
    }
}

/// Each row has a service, an access class, and the names of the RPCs in that class.
const CLASSES: &[(&str, AccessClass, &str)] = &[
    ("RawKV", AccessClass::Read, "RawGet RawLatestCommitTS RawScanAt"),
    ("RawKV", AccessClass::Write, "RawPut RawDelete"),
    ("TransactionalKV", AccessClass::Read, "Get Scan"),
    ("TransactionalKV", AccessClass::Write, "Put Delete PreWrite Commit Rollback"),
    // The handlers of GetRoute, ListRoutes and ListRanges require a role before they return boundaries of ranges.
    ("Distribution", AccessClass::State, "GetRoute ListRoutes GetTimestamp GetCatalogCapabilities"),
    ("Distribution", AccessClass::Read, "WatchCatalog"),
    ("Distribution", AccessClass::Operate, "SplitRange"),
    ("elastickv.v1.Ranges", AccessClass::State, "ListRanges GetPlacement"),
    (
        "elastickv.v1.Ranges",
        AccessClass::Operate,
        "ConfigurePlacement SplitRanges MergeRanges MoveRange DrainReplicas",
    ),
    ("elastickv.v1.Monitoring", AccessClass::State, "GetActivity"),
    ("elastickv.v1.Data", AccessClass::Read, "ListEntries GetEntry GetHotKeys"),
    ("elastickv.v1.Dynamodb", AccessClass::Read, "ListTables"),
    ("elastickv.v1.S3", AccessClass::Read, "ListBuckets"),
    ("elastickv.v1.Sqs", AccessClass::Read, "ListQueues PeekMessages ListRedrives"),
    ("elastickv.v1.Sqs", AccessClass::Write, "PurgeQueue StartRedrive CancelRedrive"),
    ("elastickv.v1.Txn", AccessClass::Read, "Begin Read Scan History Watch"),
    ("elastickv.v1.Txn", AccessClass::Write, "Commit DeleteRange"),
    ("RaftAdmin", AccessClass::State, "Status Configuration"),
    ("RaftAdmin", AccessClass::Operate, "TransferLeadership"),
    ("RaftAdmin", AccessClass::Admin, "AddVoter AddLearner PromoteLearner RemoveServer"),
    ("Admin", AccessClass::State, "GetClusterOverview GetRaftGroups"),
    ("elastickv.v1.Cluster", AccessClass::Known, "Describe"),
    ("elastickv.v1.Cluster", AccessClass::Read, "Digest"),
    ("elastickv.v1.Cluster", AccessClass::Operate, "Snapshot Drain Undrain SetLogLevel Inspect"),
    ("elastickv.v1.Cluster", AccessClass::Admin, "RaiseVersion AcceptClocks DeleteLostRows"),
    ("elastickv.v1.Certificates", AccessClass::Admin, "GetCertificate InstallCertificate"),
    (
        "elastickv.v1.Peer",
        AccessClass::Peer,
        "Identify Invite CheckInvitation Append Vote PreVote TakeLeadership OfferSnapshot SendSnapshot \
         InstallSnapshot Capability KeyWraps RegisterWriters CopyEntries Call",
    ),
    ("EncryptionAdmin", AccessClass::State, "GetCapability"),
    // Some of these RPCs return wrapped keys.
    (
        "EncryptionAdmin",
        AccessClass::Admin,
        "GetSidecarState ResyncSidecar BootstrapEncryption RotateDEK RegisterEncryptionWriter \
         EnableStorageEnvelope EnableRaftEnvelope",
    ),
    ("elastickv.v1.Encryption", AccessClass::Admin, "SidecarState Rewrap Retire"),
    (
        "elastickv.v1.Encryption",
        AccessClass::State,
        "Status Check ListKeys History GetOperation WatchOperation",
    ),
    ("elastickv.v1.KeyUpkeep", AccessClass::State, "Report GetGoal"),
    ("elastickv.v1.KeyUpkeep", AccessClass::Admin, "SetPolicy InspectKek SetGoal ChangeGoal GetErasure"),
    ("elastickv.v1.Jobs", AccessClass::State, "Get Watch"),
    ("elastickv.v1.Jobs", AccessClass::Operate, "StartRewrite Change Verify"),
    ("elastickv.v1.Backup", AccessClass::State, "ListBackups"),
    // The handlers require the role `admin` before the nodes use their own credentials or their own files.
    ("elastickv.v1.Backup", AccessClass::Operate, "CreateBackup FollowJob"),
    // The difference of two digests lets the caller test guesses of a value.
    ("elastickv.v1.Backup", AccessClass::Read, "DigestValues"),
    ("elastickv.v1.Backup", AccessClass::Admin, "ScheduleBackups DeleteBackup Restore CancelRestore"),
    ("elastickv.v1.Recovery", AccessClass::Admin, "Recover"),
    ("elastickv.v1.Users", AccessClass::Admin, "ListUsers ChangeUser CheckAccess ListIssuers ChangeIssuer"),
    // The handler requires the role `admin` before it names other callers.
    ("elastickv.v1.Users", AccessClass::State, "ListExpiries"),
    ("elastickv.v1.Sharing", AccessClass::State, "ListQuotas"),
    ("elastickv.v1.Sharing", AccessClass::Admin, "ChangeSharing ResolveResource"),
    ("elastickv.v1.Audit", AccessClass::Admin, "ListJournal VerifyJournal GetJournalStatus ConfigureJournal"),
    ("elastickv.v1.Settings", AccessClass::Admin, "GetSettings GetBackupSettings PreviewChanges"),
    ("grpc.health.v1.Health", AccessClass::Open, "Check Watch List"),
    ("grpc.reflection.v1.ServerReflection", AccessClass::Open, "ServerReflectionInfo"),
    ("grpc.reflection.v1alpha.ServerReflection", AccessClass::Open, "ServerReflectionInfo"),
];

/// These RPCs destroy data, or change access, keys or settings. Their handlers must call `Caller::announce`.
const JOURNALED: &[(&str, &str)] = &[
    ("elastickv.v1.Txn", "DeleteRange"),
    ("elastickv.v1.Sqs", "PurgeQueue StartRedrive CancelRedrive"),
    ("elastickv.v1.Ranges", "ConfigurePlacement"),
    ("RaftAdmin", "AddVoter AddLearner PromoteLearner RemoveServer"),
    ("elastickv.v1.Cluster", "SetLogLevel RaiseVersion AcceptClocks DeleteLostRows"),
    (
        "EncryptionAdmin",
        "BootstrapEncryption RotateDEK RegisterEncryptionWriter EnableStorageEnvelope EnableRaftEnvelope",
    ),
    ("elastickv.v1.Encryption", "Rewrap Retire"),
    ("elastickv.v1.KeyUpkeep", "SetPolicy SetGoal ChangeGoal"),
    ("elastickv.v1.Jobs", "StartRewrite Change"),
    ("elastickv.v1.Backup", "CreateBackup ScheduleBackups DeleteBackup Restore CancelRestore"),
    ("elastickv.v1.Recovery", "Recover"),
    ("elastickv.v1.Users", "ChangeUser ChangeIssuer"),
    ("elastickv.v1.Sharing", "ChangeSharing"),
    ("elastickv.v1.Audit", "ConfigureJournal"),
    ("elastickv.v1.Certificates", "InstallCertificate"),
];

/// These RPCs have a preview (ADR 123). Their handlers must stop before the first effect if `Caller::is_preview` is set.
const PREVIEWED: &[(&str, &str)] = &[
    ("elastickv.v1.Txn", "Commit DeleteRange"),
    ("elastickv.v1.Sqs", "PurgeQueue StartRedrive CancelRedrive"),
    ("elastickv.v1.Ranges", "ConfigurePlacement SplitRanges MergeRanges MoveRange"),
    ("RaftAdmin", "AddLearner PromoteLearner RemoveServer TransferLeadership"),
    ("elastickv.v1.Cluster", "Snapshot Drain Undrain SetLogLevel RaiseVersion AcceptClocks DeleteLostRows"),
    (
        "EncryptionAdmin",
        "BootstrapEncryption RotateDEK RegisterEncryptionWriter EnableStorageEnvelope EnableRaftEnvelope",
    ),
    ("elastickv.v1.Encryption", "Rewrap Retire"),
    ("elastickv.v1.KeyUpkeep", "SetPolicy SetGoal ChangeGoal"),
    ("elastickv.v1.Jobs", "StartRewrite Change"),
    ("elastickv.v1.Backup", "CreateBackup ScheduleBackups DeleteBackup CancelRestore"),
    ("elastickv.v1.Users", "ChangeUser ChangeIssuer"),
    ("elastickv.v1.Sharing", "ChangeSharing"),
    ("elastickv.v1.Audit", "ConfigureJournal"),
    ("elastickv.v1.Certificates", "InstallCertificate"),
];

fn lists(table: &[(&str, &str)], path: &str) -> bool {
    let (service, rpc) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    table.iter().any(|(name, rpcs)| *name == service && rpcs.split(' ').any(|name| name == rpc))
}

/// If a path is that of a preview, returns the path of the real call.
pub fn previewed_path(path: &str) -> Option<&str> {
    path.strip_prefix(PREVIEW_PREFIX).filter(|real| real.starts_with('/') && lists(PREVIEWED, real))
}

/// What the journal has of the accepted calls of an RPC. It summarizes the refusals of all RPCs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recording {
    Journaled,
    Summarized,
    Neither,
}

pub fn recording_of(path: &str, class: AccessClass) -> Recording {
    if lists(JOURNALED, path) {
        Recording::Journaled
    } else if class.is_privileged() {
        Recording::Summarized
    } else {
        Recording::Neither
    }
}

pub fn class_of(path: &str) -> Option<AccessClass> {
    let (service, rpc) = path.strip_prefix('/')?.split_once('/')?;
    let has_rpc = |rpcs: &str| rpcs.split(' ').any(|name| name == rpc);
    let (_, class, _) = CLASSES.iter().find(|(name, _, rpcs)| *name == service && has_rpc(rpcs))?;
    Some(*class)
}

#[cfg(test)]
pub mod tests {
    use prost::Message;

    use super::*;

    /// The paths of all RPCs, and whether their responses are streams.
    pub fn all_rpcs() -> Vec<(String, bool)> {
        let files = prost_types::FileDescriptorSet::decode(elastickv_proto::DESCRIPTORS).unwrap();
        let mut rpcs = Vec::new();
        for file in &files.file {
            let package =
                if file.package().is_empty() { String::new() } else { format!("{}.", file.package()) };
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{package}{}/{}", service.name(), method.name());
                    rpcs.push((path, method.server_streaming()));
                }
            }
        }
        rpcs
    }

    #[test]
    fn every_rpc_has_an_access_class() {
        assert!(all_rpcs().len() > 20);
        for (path, _) in all_rpcs() {
            assert!(class_of(&path).is_some(), "{path}");
        }
        assert_eq!(class_of("/RawKV/Other"), None);
    }

    #[test]
    fn only_a_listed_rpc_has_a_preview() {
        assert_eq!(previewed_path("/preview/RaftAdmin/AddLearner"), Some("/RaftAdmin/AddLearner"));
        for path in ["/RaftAdmin/AddLearner", "/preview/RaftAdmin/AddVoter", "/previewRaftAdmin/AddLearner"] {
            assert_eq!(previewed_path(path), None, "{path}");
        }
        assert_eq!(class_of("/preview/RaftAdmin/AddVoter"), None);
        let existing = all_rpcs().into_iter().filter(|(path, _)| lists(PREVIEWED, path));
        assert_eq!(existing.count(), PREVIEWED.iter().flat_map(|(_, rpcs)| rpcs.split(' ')).count());
    }

    #[test]
    fn the_security_page_lists_the_access_class_and_the_recording_of_each_rpc() {
        let page = include_str!("../../../docs/security.md");
        let (_, table) = page.split_once("| call | needs | journal |").unwrap();
        let mut rows = 0;
        for row in table.lines().skip(2).take_while(|line| line.starts_with('|')) {
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            let path = cells[1].trim_matches('`');
            let class = class_of(path).unwrap();
            let documented = match class {
                AccessClass::Open => "nothing",
                AccessClass::Known | AccessClass::State => "known",
                AccessClass::Peer => "node",
                AccessClass::Read => "read",
                AccessClass::Write => "write",
                AccessClass::Operate => "operate",
                AccessClass::Admin => "admin",
            };
            assert_eq!(cells[2], documented, "{row}");
            assert_eq!(cells[3], format!("{:?}", recording_of(path, class)).to_lowercase(), "{row}");
            rows += 1;
        }
        assert_eq!(rows, all_rpcs().len());
    }
}
