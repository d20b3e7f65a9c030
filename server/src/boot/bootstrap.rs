//! Creates a cluster, or joins one.
//!
//! If several nodes create a cluster together, the node whose name sorts first is the coordinator. The coordinator
//! waits until all other nodes have answered. It generates and stores the cluster id, and invites the other nodes. Then
//! it creates the Raft group with all nodes as members. The other nodes accept the first invitation from a node in
//! `--bootstrap-members`. After a crash, the node continues the bootstrap when it restarts.
//!
//! The first entry of the group names the newest cluster version that all founders support. A cluster therefore never
//! exists without its version.
//!
//! Operators often leave the bootstrap flags in a systemd unit file. If a member then loses its disk, it restarts with
//! these flags and an empty directory. This node must not create a second cluster. So it refuses to bootstrap if a
//! listed node already belongs to a cluster. It also refuses if a member of its former cluster calls it. With
//! `--bootstrap` there is no list of nodes, so the node first waits a short time for such calls.

use std::time::Duration;

use elastickv_consensus::Member;
use elastickv_fsm::SupportedVersions;
use elastickv_sys::failpoint;
use elastickv_types::{ClusterId, NodeName, PeerAddress, StoreId};
use futures_util::future::join_all;

use crate::config::ClusterSetup;
use crate::exit::StopReason;
use crate::identity::{ClusterIdentity, IDENTITY_DAMAGED, RequiredSnapshots};
use crate::node::Node;
use crate::refusal;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LOG_EVERY_N_ATTEMPTS: u32 = 50;

/// Returns when the node belongs to a cluster. Depending on its settings, the node creates the cluster or waits.
pub(crate) async fn create_or_join_cluster(node: &Node) -> Result<(), StopReason> {
    let initialized = node.control_group().is_initialized().await;
    let has_cluster = node.identity.cluster().is_some();
    match &node.config.cluster_setup {
        _ if has_cluster && initialized => Ok(()),
        // The cluster id is always stored before the group is created.
        _ if initialized => {
            let path = node.identity.path();
            let what = format!("{} contains no cluster, but the Raft group belongs to one", path.display());
            Err(StopReason::refused("IdentityDamaged", what, IDENTITY_DAMAGED))
        }
        ClusterSetup::Bootstrap => {
            wait_for_former_cluster(node).await?;
            get_or_create_cluster(node)?;
            initialize(node, founders(vec![own_member(node)])?).await
        }
        ClusterSetup::BootstrapMembers(members)
            if members.iter().map(|(name, _)| name).min() == Some(&node.config.node_name) =>
        {
            if !has_cluster && members.len() == 1 {
                wait_for_former_cluster(node).await?;
            }
            let members = invite_members(node, members).await?;
            initialize(node, members).await
        }
        ClusterSetup::BootstrapMembers(_) | ClusterSetup::Join => wait_for_invitation(node).await,
        // The node accepted an invitation before it restarted. The leader will send the data of the group.
        ClusterSetup::None if has_cluster => Ok(()),
        ClusterSetup::None => Err(StopReason::refused(
            "NoCluster",
            "this node does not belong to a cluster, and no setting tells it to create or join one",
            "start it with --bootstrap, --bootstrap-members or --join",
        )),
    }
}

fn own_member(node: &Node) -> (Member, SupportedVersions) {
    let config = &node.config;
    let member = Member::new(config.node_name.clone(), config.advertise.clone(), node.identity.store_id());
    (member, SupportedVersions::of_this_build())
}

/// Gives the members the newest cluster version that all of them support.
fn founders(candidates: Vec<(Member, SupportedVersions)>) -> Result<Vec<Member>, StopReason> {
    let builds = Vec::from_iter(candidates.iter().map(|(_, versions)| *versions));
    let Some(version) = SupportedVersions::newest_common(&builds) else {
        let each = candidates.iter().map(|(member, versions)| format!("{} supports {versions}", member.name));
        let what =
            format!("the founders have no common cluster version: {}", Vec::from_iter(each).join(", "));
        let remedy = "install the same build on all of them, then start again";
        return Err(StopReason::refused("ClusterVersionUnsupported", what, remedy));
    };
    let founder = |(member, _)| Member { founding_version: Some(version), ..member };
    Ok(candidates.into_iter().map(founder).collect())
}

/// Returns the cluster of this node. If the node has no cluster, this function generates a cluster id and stores it
/// before other nodes learn the id.
fn get_or_create_cluster(node: &Node) -> Result<ClusterIdentity, StopReason> {
    if let Some(cluster) = node.identity.cluster() {
        return Ok(cluster);
    }
    let name = node.config.cluster_name.clone();
    let name = name.ok_or_else(|| StopReason::usage("creating a cluster requires --cluster-name"))?;
    let cluster = ClusterIdentity { id: ClusterId::from_random(node.random.bytes16()), name };
    node.identity.join(&cluster, None, &RequiredSnapshots::new()).map_err(|error| {
        StopReason::fault("IdentityUnreadable", error, "check the data directory, then start again")
    })?;
    Ok(cluster)
}

async fn initialize(node: &Node, members: Vec<Member>) -> Result<(), StopReason> {
    failpoint!(FoundersInvited);
    node.control_group().initialize(members).await.map_err(|error| {
        StopReason::fault("GroupUnusable", format!("cannot create the Raft group: {error}"), "start again")
    })?;
    failpoint!(ClusterCreated);
    Ok(())
}

/// Waits briefly to detect whether this node was a member of a cluster before. If so, the members of that cluster will
/// send heartbeats or vote requests.
async fn wait_for_former_cluster(node: &Node) -> Result<(), StopReason> {
    let timeout = node.control_group().config().longest_election_timeout();
    tracing::info!(?timeout, "waiting for requests from a former cluster before creating a new one");
    let contacted = async {
        while node.peers.predecessor.lock().is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    drop(tokio::time::timeout(timeout, contacted).await);
    check_not_replaced(node)
}

/// Fails if this node has lost its data. Members of its former cluster then call it with the old store id.
fn check_not_replaced(node: &Node) -> Result<(), StopReason> {
    let Some((by, store)) = node.peers.predecessor.lock().clone() else { return Ok(()) };
    let me = &node.config.node_name;
    Err(refusal::rolled_back(format!(
        "{by} knows {me} as a member with store {store}, but this data directory is new"
    )))
}

/// Waits until all listed nodes have answered and accepted the invitation. If a listed node belongs to another cluster,
/// this function fails before a cluster id is generated.
async fn invite_members(node: &Node, listed: &[(NodeName, PeerAddress)]) -> Result<Vec<Member>, StopReason> {
    let mut attempts = 0;
    loop {
        check_not_replaced(node)?;
        let results = join_all(listed.iter().map(|(name, address)| identify(node, name, address))).await;
        // A refusal is final, even if other nodes have not answered yet.
        let responses = results.into_iter().collect::<Result<Vec<_>, StopReason>>()?;
        let result = match responses.into_iter().collect::<Result<Vec<_>, _>>() {
            Ok(candidates) => {
                let members = founders(candidates)?;
                invite(node, &members, &get_or_create_cluster(node)?).await.map(|()| members)
            }
            Err(reason) => Err(reason),
        };
        match result {
            Ok(members) => return Ok(members),
            Err(reason) if attempts % LOG_EVERY_N_ATTEMPTS == 0 => {
                tracing::info!(reason, "waiting for the other nodes to create the cluster")
            }
            Err(_) => {}
        }
        attempts += 1;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Asks a listed node for its identity. If the inner `Result` is an error, the caller retries.
async fn identify(
    node: &Node,
    name: &NodeName,
    address: &PeerAddress,
) -> Result<Result<(Member, SupportedVersions), String>, StopReason> {
    if *name == node.config.node_name {
        return Ok(Ok(own_member(node)));
    }
    let identity = match node.peers.identify(name, address).await {
        Ok(identity) => identity,
        Err(error) => return Ok(Err(format!("{name}: {error}"))),
    };
    if identity.node_name != name.as_str() {
        let what = format!("the node at {address} is {}, not {name}", identity.node_name);
        return Err(StopReason::refused("WrongNode", what, "correct --bootstrap-members"));
    }
    let cluster_id = ClusterId::from_slice(&identity.cluster_id);
    if cluster_id.is_some() && cluster_id != node.identity.cluster_id() {
        let me = &node.config.node_name;
        let what = format!("{name} already belongs to cluster {}, but {me} does not", identity.cluster_name);
        let remedy = format!(
            "if {me} was a member and has lost its disk, run `elastickv-admin cluster remove {me}` and \
             start a node under a new name with --join; otherwise correct --bootstrap-members"
        );
        return Err(StopReason::refused("WrongNode", what, remedy));
    }
    let store_id = StoreId::from_slice(&identity.store_id);
    let versions = crate::build::versions_of(&identity.build.unwrap_or_default());
    let member = |store_id| (Member::new(name.clone(), address.clone(), store_id), versions);
    Ok(store_id.map(member).ok_or_else(|| format!("{name} did not report its store id")))
}

async fn invite(node: &Node, members: &[Member], cluster: &ClusterIdentity) -> Result<(), String> {
    let secret = node.identity.get_or_create_secret(&*node.random).map_err(|error| error.to_string())?;
    for member in members.iter().filter(|member| member.name != node.config.node_name) {
        let invited = node.peers.invite(member, cluster, &secret, &RequiredSnapshots::new(), None).await;
        invited.map_err(|error| error.to_string())?;
    }
    Ok(())
}

async fn wait_for_invitation(node: &Node) -> Result<(), StopReason> {
    let mut attempts = 0;
    while node.identity.cluster().is_none() {
        if attempts % LOG_EVERY_N_ATTEMPTS == 0 {
            tracing::info!(address = %node.config.advertise, "waiting for an invitation to a cluster");
        }
        attempts += 1;
        check_not_replaced(node)?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
