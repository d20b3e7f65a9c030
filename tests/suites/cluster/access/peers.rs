//! Calls every `Peer` RPC as a member and as nodes that are not members. The results must match the table in
//! docs/security.md.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use elastickv_fsm::serialized;
use elastickv_proto::v1;
use elastickv_proto::v1::peer_client::PeerClient;
use elastickv_store::{Consistency, ReadAt};
use elastickv_sys::files::SystemFiles;
use elastickv_tests::certificates::CertificateSpec;
use elastickv_tests::client::Channel;
use elastickv_tests::client::{CONTROL_GROUP, CallError};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, control_group};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workspace;
use elastickv_types::FullNodeId;
use futures_util::stream;
use prost::Message;
use serde::Serialize;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::permissions::all_rpcs;
use crate::cluster::common::{get, put, rejected, tls_client};

const FIRST: NodeIndex = NodeIndex(0);
const SECOND: NodeIndex = NodeIndex(1);
const SERVED: &str = "served";
const SNAPSHOT_ID: Bytes = Bytes::from_static(&[7; 16]);

/// A node certificate, and everything that its holder puts into requests for one replica.
struct Sender {
    channel: Channel,
    envelope: v1::Envelope,
}

impl Sender {
    /// The sender knows all ids, because every node certificate can read them.
    async fn new(cluster: &Cluster, spec: CertificateSpec, to: &Node, group_id: u64) -> Result<Self> {
        let target = to.client().describe().await?;
        let group = target.groups.iter().find(|group| group.group_id == group_id).context("no replica")?;
        let store_of = |name: &str| {
            let member = group.members.iter().find(|member| member.name == name);
            member.map_or(Bytes::from_static(&[1; 16]), |member| member.store_id.clone())
        };
        let envelope = v1::Envelope {
            cluster_id: target.cluster_id.clone(),
            from_node: spec.name.clone(),
            from_store: store_of(&spec.name),
            to_node: to.name.clone(),
            to_store: store_of(&to.name),
            group_id,
            ..v1::Envelope::default()
        };
        let certificate = cluster.authority()?.issue("sender", &spec)?;
        Ok(Self { channel: tls_client(cluster, to, Some(&certificate))?.channel(), envelope })
    }

    /// A present or former member. It has the cluster secret from its data directory.
    async fn of(cluster: &Cluster, from: NodeIndex, to: &Node, group_id: u64) -> Result<Self> {
        let from = cluster.node(from);
        Self::new(cluster, CertificateSpec::node(&from.name), to, group_id).await?.with_secret_of(from)
    }

    fn with_secret_of(mut self, node: &Node) -> Result<Self> {
        let identity = elastickv_datadir::read_identity(&SystemFiles, &node.data_dir)?;
        self.envelope.cluster_secret = identity.and_then(|it| it.cluster_secret).context("no secret")?.0;
        Ok(self)
    }

    fn peer(&self) -> PeerClient<Channel> {
        PeerClient::new(self.channel.clone())
    }

    fn vote(&self, term: u64) -> Option<v1::LeaderVote> {
        let node_id = FullNodeId::of_name(&self.envelope.from_node).get();
        Some(v1::LeaderVote { term, node_id, committed: true })
    }

    fn heartbeat(&self, term: u64) -> v1::AppendRequest {
        v1::AppendRequest {
            envelope: Some(self.envelope.clone()),
            vote: self.vote(term),
            ..Default::default()
        }
    }

    fn offer(&self, term: u64) -> v1::OfferSnapshotRequest {
        let meta = v1::SnapshotMeta { snapshot_id: SNAPSHOT_ID, bytes: 100, ..Default::default() };
        v1::OfferSnapshotRequest {
            envelope: Some(self.envelope.clone()),
            vote: self.vote(term),
            meta: Some(meta),
        }
    }

    fn chunk(&self) -> v1::SnapshotChunk {
        v1::SnapshotChunk {
            envelope: Some(self.envelope.clone()),
            snapshot_id: SNAPSHOT_ID,
            ..Default::default()
        }
    }

    /// Returns [`SERVED`] or the reason of the rejection. With term 0, no request has an effect.
    async fn call(&self, rpc: &str, term: u64) -> Result<String> {
        let (mut peer, envelope, vote) = (self.peer(), Some(self.envelope.clone()), self.vote(term));
        let ballot = v1::VoteRequest { envelope: envelope.clone(), vote, ..Default::default() };
        let call = v1::CallRequest { envelope: envelope.clone(), ..Default::default() };
        let result = match rpc {
            "Identify" => peer.identify(v1::IdentifyRequest {}).await.map(drop),
            "Invite" | "CheckInvitation" => {
                let v1::Envelope { cluster_id, from_node, to_node, to_store, cluster_secret, .. } =
                    self.envelope.clone();
                let cluster_name = "test".to_owned();
                let request = v1::InviteRequest {
                    cluster_id,
                    cluster_name,
                    from_node,
                    to_node,
                    to_store,
                    cluster_secret,
                    beginning: Vec::new(),
                    file_key: None,
                };
                if rpc == "Invite" {
                    peer.invite(request).await.map(drop)
                } else {
                    peer.check_invitation(v1::CheckInvitationRequest {
                        invitation: Some(request),
                        probe: None,
                    })
                    .await
                    .map(drop)
                }
            }
            "Append" => peer.append(stream::iter([self.heartbeat(term)])).await.map(drop),
            "Vote" => peer.vote(ballot).await.map(drop),
            "PreVote" => peer.pre_vote(ballot).await.map(drop),
            "TakeLeadership" => {
                let request =
                    v1::TakeLeadershipRequest { envelope, from_leader: vote, to_node_id: 1, last_log: None };
                peer.take_leadership(request).await.map(drop)
            }
            "OfferSnapshot" => peer.offer_snapshot(self.offer(term)).await.map(drop),
            "SendSnapshot" => peer.send_snapshot(stream::iter([self.chunk()])).await.map(drop),
            "InstallSnapshot" => {
                let request = v1::InstallSnapshotRequest { envelope, vote, meta: self.offer(term).meta };
                peer.install_snapshot(request).await.map(drop)
            }
            "Capability" => peer.capability(v1::CapabilityRequest { envelope, probe: None }).await.map(drop),
            "CopyEntries" => {
                peer.copy_entries(v1::CopyEntriesRequest { envelope, ..Default::default() }).await.map(drop)
            }
            "KeyWraps" => {
                peer.key_wraps(v1::KeyWrapsRequest { envelope, key_ids: Vec::new() }).await.map(drop)
            }
            "RegisterWriters" => {
                let request = v1::RegisterWritersRequest { envelope, ask_only: true, ..Default::default() };
                peer.register_writers(request).await.map(drop)
            }
            "Call" => peer.call(stream::iter([call])).await.map(drop),
            _ => bail!("the test has no request for {rpc}"),
        };
        Ok(match result.map_err(CallError::from) {
            // These errors come from a handler, after all checks of the sender.
            Err(error) if error.is("Malformed") && rpc == "CopyEntries" => SERVED.to_owned(),
            Err(error) if !error.is("SnapshotFailed") => error.reason,
            _ => SERVED.to_owned(),
        })
    }
}

async fn control_state(node: &Node) -> Result<v1::Group> {
    control_group(&node.client().describe().await?)
}

/// Compare the answers of the first node's replica of a group with the documented table.
async fn check_table(cluster: &Cluster, member: NodeIndex, removed: NodeIndex, group: u64) -> Result<()> {
    let target = cluster.node(FIRST);
    let foreign =
        CertificateSpec { cluster: Some("other"), ..CertificateSpec::node(&cluster.node(member).name) };
    let senders = [
        Sender::of(cluster, member, target, group).await?,
        Sender::of(cluster, removed, target, group).await?,
        Sender::new(cluster, CertificateSpec::node("stranger"), target, group).await?,
        Sender::new(cluster, foreign, target, group).await?,
    ];
    let page = std::fs::read_to_string(workspace::root().join("docs/security.md"))?;
    for rpc in all_rpcs()?.iter().filter_map(|path| path.strip_prefix("/elastickv.v1.Peer/")) {
        // An invitation names no group.
        if ["Invite", "CheckInvitation"].contains(&rpc) && group != CONTROL_GROUP {
            continue;
        }
        let mut row = format!("| `{rpc}` |");
        for sender in &senders {
            row += &format!(" {} |", sender.call(rpc, 0).await?);
        }
        println!("group {group}: {row}");
        ensure!(page.lines().any(|line| line == row), "docs/security.md does not have the row {row}");
    }
    Ok(())
}

/// The body of a membership entry (docs/internals/formats/log-entry.md).
#[derive(Message)]
#[prost(skip_debug)]
struct Membership {
    #[prost(message, repeated, tag = "1")]
    voters: Vec<VoterSet>,
    #[prost(message, repeated, tag = "2")]
    members: Vec<v1::Member>,
}

#[derive(Message)]
struct VoterSet {
    #[prost(fixed64, repeated, tag = "1")]
    ids: Vec<u64>,
}

/// The sender claims to be the leader, and appends a membership that contains the sender.
async fn forge_membership(sender: &Sender, target: &Node) -> Result<Result<(), Status>> {
    let group = control_state(target).await?;
    let term = group.term;
    let voters = group.members.iter().filter(|member| member.voter);
    let ids = voters.map(|member| FullNodeId::of_name(&member.name).get()).collect();
    let own =
        (sender.envelope.from_node.clone(), "127.0.0.1:1".to_owned(), sender.envelope.from_store.clone());
    let members = group.members.into_iter().map(|member| (member.name, member.address, member.store_id));
    let member = |(name, address, store_id)| v1::Member { name, address, store_id, ..Default::default() };
    let membership =
        Membership { voters: vec![VoterSet { ids }], members: members.chain([own]).map(member).collect() };
    let entry = v1::LogEntry {
        id: Some(v1::LogId { term: term + 1, index: group.last_log_index + 1 }),
        payload: [b"M\x01".to_vec(), membership.encode_to_vec()].concat().into(),
    };
    let previous = Some(v1::LogId { term, index: group.last_log_index });
    let request = v1::AppendRequest { previous, entries: vec![entry], ..sender.heartbeat(term + 1) };
    Ok(sender.peer().append(stream::iter([request])).await.map(drop))
}

/// The first variant of the store's `Addressee`.
#[derive(Serialize)]
enum Addressee {
    Member,
}

/// Returns the encoded result of the read.
async fn read_as_node(sender: &Sender) -> Result<Result<Bytes, Status>> {
    let read = (Bytes::from("key"), ReadAt::Newest, Consistency::Stale);
    let call = v1::CallRequest {
        envelope: Some(sender.envelope.clone()),
        procedure: "kv.get".to_owned(),
        request: serialized::encode(&(Addressee::Member, read)),
        request_id: String::new(),
    };
    Ok(match sender.peer().call(stream::iter([call])).await {
        Ok(responses) => Ok(responses.into_inner().message().await?.context("no response")?.response),
        Err(status) => Err(status),
    })
}

/// Remove a node, and wait until `witness` has applied the removal.
async fn remove(cluster: &Cluster, node: NodeIndex, witness: &Node) -> Result<()> {
    cluster.remove(&cluster.node_indexes(), node).await?;
    cluster.kill(&[node])?;
    cluster.settle(TIMEOUT).await?;
    let members = control_state(witness).await?.members;
    ensure!(
        members.iter().all(|member| member.name != cluster.node(node).name),
        "the node is still a member"
    );
    Ok(())
}

async fn check_that_a_removal_ends_open_streams(cluster: &Cluster, node: NodeIndex) -> Result<()> {
    let target = cluster.node(FIRST);
    let sender = Sender::of(cluster, node, target, CONTROL_GROUP).await?;
    let mut peer = sender.peer();
    peer.offer_snapshot(sender.offer(control_state(target).await?.term)).await?;
    let (chunks, queue) = tokio::sync::mpsc::unbounded_channel();
    chunks.send(sender.chunk())?;
    let removal = async move {
        remove(cluster, node, target).await?;
        anyhow::Ok(chunks.send(v1::SnapshotChunk { envelope: None, ..sender.chunk() })?)
    };
    let (transfer, removal) = tokio::join!(peer.send_snapshot(UnboundedReceiverStream::new(queue)), removal);
    rejected(transfer, "Removed")?;
    removal
}

fn config(label: &str) -> ClusterConfig {
    ClusterConfig::on_tmpfs(label).with_tls().encrypted()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn only_members_may_call_peers() -> Result<()> {
    let cluster = config("peers").start_with_learners(4).await?;
    let (target, removed) = (cluster.node(FIRST), NodeIndex(3));
    cluster.encrypt().await?;
    put(&target.client(), "key", "plaintext").await?;
    check_that_a_removal_ends_open_streams(&cluster, removed).await?;
    cluster.ranges().pause().await?;
    let data_group = cluster.ranges().move_key("key", &["n1", "n2", "n3"]).await?;
    for group in [CONTROL_GROUP, data_group] {
        check_table(&cluster, SECOND, removed, group).await?;
        let member = Sender::of(&cluster, SECOND, target, group).await?;
        for rpc in ["Append", "Vote", "PreVote", "TakeLeadership", "OfferSnapshot", "InstallSnapshot"] {
            let result = member.call(rpc, u64::MAX).await?;
            ensure!(result == "TermTooHigh", "{rpc} with the highest term: {result}");
        }
    }
    // A node that has a leader does not accept the secret of a removed node from another sender.
    let stranger = Sender::new(&cluster, CertificateSpec::node("stranger"), target, CONTROL_GROUP).await?;
    let stranger = stranger.with_secret_of(cluster.node(removed))?;
    let removed = Sender::of(&cluster, removed, target, CONTROL_GROUP).await?;
    for (attacker, reason) in [(removed, "Removed"), (stranger, "NotAMember")] {
        rejected(forge_membership(&attacker, target).await?, reason)?;
        rejected(read_as_node(&attacker).await?, reason)?;
        rejected(attacker.peer().append(stream::iter([attacker.heartbeat(u64::MAX)])).await, reason)?;
    }
    ensure!(get(&target.client(), "key").await?.is_some_and(|value| value == "plaintext"));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_checks_other_nodes_join_or_end_the_cluster() -> Result<()> {
    let mut cluster = config("no-peer-checks").nodes(1).start().await?;
    let removed = cluster.join_node(&[]).await?;
    let target = cluster.node(FIRST);
    cluster.encrypt().await?;
    put(&target.client(), "key", "plaintext").await?;
    remove(&cluster, removed, target).await?;
    for (rule, row) in [
        ("cluster-certificates", "| `Identify` | served | served | served | served |"),
        ("sender-membership", "| `Invite` | served | served | served | Unauthenticated |"),
    ] {
        cluster.terminate(FIRST).await?;
        target.process.change(|config| {
            config.arguments.retain(|argument| !argument.to_string_lossy().starts_with("--testing-without"));
            config.arguments.push(format!("--testing-without={rule}").into());
        });
        cluster.start(FIRST)?;
        cluster.settle(TIMEOUT).await?;
        let error =
            check_table(&cluster, FIRST, removed, CONTROL_GROUP).await.err().context("not detected")?;
        ensure!(error.to_string().ends_with(row), "{error:#}");
    }
    // The forged entry must follow the last entry, so wait for the entries that a start causes.
    let is_registered = async || target.process.log().contains("purpose=raft epoch=2");
    wait::until_true("the registration of the second restart", TIMEOUT, is_registered).await?;
    put(&target.client(), "other key", "value").await?;
    let attacker = Sender::of(&cluster, removed, target, CONTROL_GROUP).await?;
    forge_membership(&attacker, target).await??;
    let value =
        wait::until("the removed node to read", TIMEOUT, async || Ok(read_as_node(&attacker).await??))
            .await?;
    ensure!(String::from_utf8_lossy(&value).contains("plaintext"), "{value:?}");
    attacker.peer().append(stream::iter([attacker.heartbeat(u64::MAX)])).await?;
    let has_last_term = async || control_state(target).await.is_ok_and(|group| group.term == u64::MAX);
    wait::until_true("the node to adopt the last term", TIMEOUT, has_last_term).await?;
    cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_lagging_member_follows_a_leader_that_it_does_not_know() -> Result<()> {
    let mut cluster = config("lagging").nodes(1).start().await?;
    let lagging = cluster.join_node(&[]).await?;
    let removed = cluster.join_node(&[]).await?;
    cluster.encrypt().await?;
    remove(&cluster, removed, cluster.node(lagging)).await?;
    cluster.terminate(lagging).await?;
    let successor = cluster.join_node(&[]).await?;
    cluster.promote(&cluster.node_indexes(), successor).await?;
    remove(&cluster, FIRST, cluster.node(successor)).await?;
    put(&cluster.node(successor).client(), "key", "value").await?;

    cluster.terminate(successor).await?;
    cluster.start(lagging)?;
    let target = cluster.node(lagging);
    let is_alone = async || {
        control_state(target).await.is_ok_and(|group| !group.has_quorum && !group.members.is_empty())
    };
    wait::until_true("the lagging member to have no leader", TIMEOUT, is_alone).await?;
    let stranger = Sender::new(&cluster, CertificateSpec::node("stranger"), target, CONTROL_GROUP).await?;
    rejected(forge_membership(&stranger, target).await?, "NotAMember")?;
    let removed = Sender::of(&cluster, removed, target, CONTROL_GROUP).await?;
    rejected(forge_membership(&removed, target).await?, "Removed")?;

    cluster.start(successor)?;
    cluster.check_digests().await?;
    cluster.finish().await
}
