//! Sends key-related requests to other members. The requests register this node as a writer (a node that may encrypt
//! with a key), and fetch wrapped keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use elastickv_consensus::{GroupHandle, Member, Membership};
use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_kek::KekError;
use elastickv_keyring::{KeyState, Keystore, SidecarKey, WriterRegistration};
use elastickv_lifecycle::{KEK_TIMEOUT, Keks};
use elastickv_proto::v1;
use elastickv_types::{Commitment, FullNodeId, GroupId, KeyId, LogId, Purpose, WrappedKey};
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use crate::convert::{self, encryption};
use crate::peers::{Peers, RegistrationResult};

/// The timeout for a call to one member.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct KeyPeers {
    peers: Arc<Peers>,
    /// The membership in the store, used until the group runs.
    stored: Membership,
    group: OnceLock<GroupHandle>,
    /// `None` until the checks of the start have passed.
    store: Option<Arc<Keystore>>,
}

impl KeyPeers {
    pub fn new(peers: Arc<Peers>, stored: Membership) -> Arc<Self> {
        Arc::new(Self { peers, stored, group: OnceLock::new(), store: None })
    }

    /// The keystore learns from the answers of the members whether the cluster still has plaintext rows.
    pub fn with_keystore(peers: Arc<Peers>, stored: Membership, store: Arc<Keystore>) -> Arc<Self> {
        Arc::new(Self { peers, stored, group: OnceLock::new(), store: Some(store) })
    }

    /// From now on, the members are taken from the running group.
    pub fn set_group(&self, group: GroupHandle) {
        self.group.get_or_init(|| group);
    }

    pub fn other_members(&self) -> Vec<Member> {
        // A group reports no members for a moment after its start.
        let membership = self.group.get().map(|group| group.status().membership);
        let membership = membership.filter(|membership| !membership.members.is_empty());
        let members = membership.as_ref().unwrap_or(&self.stored).members.values();
        members.filter(|member| member.name != self.peers.me).cloned().collect()
    }

    /// Asks the leader to register this running node. The request omits the id of the last log entry, because the log
    /// keeps growing. The leader would see an outdated id, and wrongly conclude that this node has lost entries.
    pub(crate) async fn register(&self, rows: &[WriterRegistration]) -> Option<RegistrationResult> {
        let group = self.group.get()?;
        let leader = group.leader().and_then(|leader| group.member(leader))?;
        self.send_registration(vec![leader], registration(rows), &mut BTreeSet::new()).await
    }

    /// Registers this node before its group runs. All members are asked, because the leader may be unknown.
    /// Members that respond are added to `responders`.
    pub(crate) async fn register_with_all(
        &self,
        rows: &[WriterRegistration],
        last_log: Option<LogId>,
        responders: &mut BTreeSet<FullNodeId>,
    ) -> Option<RegistrationResult> {
        let request = v1::RegisterWritersRequest { logs: control_log(last_log), ..registration(rows) };
        self.send_registration(self.other_members(), request, responders).await
    }

    /// Whether the responders and this node together are a majority of the voters in the stored membership.
    pub fn is_quorum(&self, responders: &BTreeSet<FullNodeId>) -> bool {
        let me = self.peers.me.full_id();
        self.stored.voters.iter().all(|voters| {
            let count = voters.iter().filter(|voter| **voter == me || responders.contains(voter)).count();
            count * 2 > voters.len()
        })
    }

    /// Asks all members whether they object to the start of this node. Nothing is registered.
    pub(crate) async fn find_objection(
        &self,
        rows: &[WriterRegistration],
        last_log: Option<LogId>,
    ) -> Option<RegistrationResult> {
        let logs = control_log(last_log);
        let request = v1::RegisterWritersRequest { logs, ask_only: true, ..registration(rows) };
        self.send_registration(self.other_members(), request, &mut BTreeSet::new()).await
    }

    /// Returns `None` if no member answered as the leader.
    async fn send_registration(
        &self,
        members: Vec<Member>,
        request: v1::RegisterWritersRequest,
        responders: &mut BTreeSet<FullNodeId>,
    ) -> Option<RegistrationResult> {
        let calls = members.iter().map(|member| {
            let response = self.peers.register_writers(member, request.clone());
            response.map(|response| (member.id(), response))
        });
        let mut responses: FuturesUnordered<_> = calls.collect();
        while let Some((member, response)) = responses.next().await {
            if let Ok(response) = &response {
                responders.insert(member);
                if let Some(store) = self.store.as_ref().filter(|_| response.is_rewritten) {
                    store.refuse_plaintext();
                }
            }
            match response.map(|response| response.result) {
                // This node may have been removed from the cluster. Other code detects a removal, so only log a
                // warning.
                Ok(Some(Err(rejected))) if rejected.reason == "UnknownMember" => {
                    tracing::warn!(message = rejected.message, "this node is not registered as a writer");
                }
                Ok(Some(result)) => return Some(result),
                Ok(None) => {}
                Err(error) => tracing::debug!(%error, "a member did not answer a registration request"),
            }
        }
        None
    }

    /// Returns the purposes (storage, raft) for which another member has a newer key. "Newer" means that this node has
    /// never activated the key.
    pub(crate) async fn purposes_of_newer_keys(&self, known: &BTreeMap<KeyId, SidecarKey>) -> Vec<Purpose> {
        let members = self.other_members();
        let responses =
            join_all(members.iter().map(|member| self.peers.key_wraps(member, &[], PEER_TIMEOUT))).await;
        let is_in_use = |wrap: &v1::KeyWrap| {
            let entry = KeyId::from_u32(wrap.key_id).and_then(|key| known.get(&key));
            entry.is_some_and(|entry| entry.state != KeyState::Installed)
        };
        let newer = responses.into_iter().flatten().flatten().filter(|wrap| !is_in_use(wrap));
        newer.filter_map(|wrap| encryption::purpose_from_wire(wrap.purpose)).collect()
    }

    /// Unwraps a key. If the KEKs cannot unwrap the local copy, this method fetches the wrapped key from other members.
    ///
    /// The local copy is outdated if a later log entry has wrapped the key with a new KEK. The node cannot simply apply
    /// that entry first, because it may need the key to apply earlier entries.
    pub(crate) async fn unwrap(
        &self,
        keks: &Keks,
        context: WrapContext,
        wrapped: &WrappedKey,
        commitment: Commitment,
    ) -> Result<KeyMaterial, KekError> {
        match keks.unwrap(context, wrapped, commitment, KEK_TIMEOUT).await {
            Ok((material, _)) => Ok(material),
            Err(KekError::Mismatch { .. }) => self.unwrap_current_form(context, commitment, keks).await,
            // The KMS may refuse the previous KEK because it was replaced.
            Err(error) if !error.is_transient() && keks.previous.is_some() => {
                self.unwrap_current_form(context, commitment, keks).await.map_err(|_| error)
            }
            Err(error) => Err(error),
        }
    }

    /// Fetches a wrapped key from another member, and unwraps it. The result must match the commitment (a hash of the
    /// key). So a member cannot supply a wrong key.
    async fn unwrap_current_form(
        &self,
        context: WrapContext,
        commitment: Commitment,
        keks: &Keks,
    ) -> Result<KeyMaterial, KekError> {
        let mut failure = KekError::Mismatch { key: context.key, purpose: context.purpose };
        let (members, keys) = (self.other_members(), [context.key]);
        let calls = members.iter().map(|member| self.peers.key_wraps(member, &keys, PEER_TIMEOUT));
        let mut responses: FuturesUnordered<_> = calls.collect();
        while let Some(response) = responses.next().await {
            let wraps =
                response.unwrap_or_default().into_iter().filter(|wrap| wrap.key_id == context.key.get());
            for wrapped in wraps.filter_map(|wrap| WrappedKey::new(wrap.wrapped)) {
                match keks.unwrap(context, &wrapped, commitment, KEK_TIMEOUT).await {
                    Ok((material, _)) => return Ok(material),
                    Err(KekError::Mismatch { .. }) => {}
                    // The KEK may still be correct. Return this error instead of `Mismatch`, so that the node retries.
                    Err(error) => failure = error,
                }
            }
        }
        Err(failure)
    }
}

fn control_log(last: Option<LogId>) -> Vec<v1::GroupLog> {
    vec![v1::GroupLog { group_id: GroupId::CONTROL.get(), last: last.map(convert::id_to_wire) }]
}

fn registration(rows: &[WriterRegistration]) -> v1::RegisterWritersRequest {
    let row = |row: &WriterRegistration| v1::WriterRow {
        key_id: row.key.get(),
        local_epoch: u32::from(row.epoch.get()),
        load_token: row.token.get(),
    };
    v1::RegisterWritersRequest { rows: rows.iter().map(row).collect(), ..Default::default() }
}
