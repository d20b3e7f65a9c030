//! Finds the connections of all nodes, for `CLIENT` (ADR 112). A node that does not answer has no connections.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_store::{Call, Procedure, Store, StoreError};
use elastickv_sys::task;
use serde::{Deserialize, Serialize};

use super::clients::{Client, ClientActivity, ClientLabels, Clients};
use crate::executor::{RunRequest, Unblock};
use crate::pubsub::Scope;

#[derive(Serialize, Deserialize, Debug)]
pub enum ClientFilter {
    Ids(BTreeSet<u64>),
    OtherThan(u64),
    IsSubscriber(bool),
    /// The types of connections between Redis servers.
    Nothing,
    Address(Bytes),
    LocalAddress(Bytes),
    User(Bytes),
    MinAge {
        seconds: u64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ClientAction {
    Describe,
    Kill,
}

/// Selects the clients that match all filters.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClientQuery {
    pub filters: Vec<ClientFilter>,
    pub action: ClientAction,
}

#[derive(Serialize, Deserialize, derive_more::Debug)]
#[debug("FoundClient")]
pub struct FoundClient {
    pub age_ms: u64,
    /// Only for [`ClientAction::Describe`].
    pub description: String,
}

impl ClientFilter {
    fn matches(&self, client: &Client) -> bool {
        match self {
            Self::Ids(ids) => ids.contains(&client.id),
            Self::OtherThan(id) => client.id != *id,
            Self::IsSubscriber(wanted) => client.activity.lock().is_subscriber() == *wanted,
            Self::Nothing => false,
            Self::Address(address) => *address == client.origin.address.to_string(),
            Self::LocalAddress(address) => *address == client.origin.local_address.to_string(),
            Self::User(user) => *user == client.labels.lock().user,
            Self::MinAge { seconds } => client.connected_at.elapsed().as_secs() >= *seconds,
        }
    }
}

impl Clients {
    /// Returns the oldest clients first.
    pub async fn query(&self, store: &Store, scope: Scope, query: &ClientQuery) -> Vec<FoundClient> {
        let mut found = self.query_here(query);
        if scope == Scope::AllNodes {
            found.extend(store.call_members::<Self>(query).await.into_iter().flat_map(|(_, found)| found));
            found.sort_by_key(|client| std::cmp::Reverse(client.age_ms));
        }
        found
    }

    fn query_here(&self, query: &ClientQuery) -> Vec<FoundClient> {
        let mut clients = self.list();
        let act = |client: &Client| {
            if query.action == ClientAction::Kill {
                client.kill();
            }
            FoundClient {
                age_ms: elastickv_types::millis(client.connected_at.elapsed()),
                description: if query.action == ClientAction::Describe {
                    describe(client)
                } else {
                    String::new()
                },
            }
        };
        task::in_place_if_many(clients.len() * query.filters.len().max(1), || {
            clients.retain(|client| query.filters.iter().all(|filter| filter.matches(client)));
            clients.iter().map(|client| act(client)).collect()
        })
    }
}

impl Procedure for Clients {
    const NAME: &'static str = "redis.clients";
    type Request = ClientQuery;
    type Response = Vec<FoundClient>;

    async fn execute(&self, _: Call<'_>, query: &ClientQuery) -> Result<Self::Response, StoreError> {
        Ok(self.query_here(query))
    }
}

/// Ends the wait of a client. Only its own node knows what it waits for.
#[derive(Debug)]
pub struct UnblockClient {
    pub clients: Arc<Clients>,
    pub executor: Arc<RunRequest>,
}

impl UnblockClient {
    /// Returns whether the client was blocked.
    pub async fn call(&self, store: &Store, scope: Scope, id: u64, how: Unblock) -> Result<bool, StoreError> {
        let mut members =
            store.members().into_iter().filter(|member| member.is_me || scope == Scope::AllNodes);
        match members.find(|member| Client::is_on(id, member.name.full_id().short())) {
            Some(member) => {
                store.call_member(self, member.name.full_id(), &(id, how), store.request_timeout()).await
            }
            None => Ok(false),
        }
    }
}

impl Procedure for UnblockClient {
    const NAME: &'static str = "redis.unblock";
    type Request = (u64, Unblock);
    type Response = bool;

    async fn execute(&self, _: Call<'_>, &(id, how): &Self::Request) -> Result<bool, StoreError> {
        let Some(client) = self.clients.get(id) else { return Ok(false) };
        self.executor.waits.unblock(&self.executor.shared, client.session_id, how).await
    }
}

pub fn describe(client: &Client) -> String {
    let activity = *client.activity.lock();
    let ClientLabels { name, user, library_name, library_version } = client.labels.lock().clone();
    let ClientActivity { database, subscriptions: [sub, psub, ssub], input_bytes, output_bytes, .. } =
        activity;
    let states = [
        (activity.is_subscriber(), 'P'),
        (activity.queued_commands.is_some(), 'x'),
        (activity.is_blocked, 'b'),
    ];
    let flags: String = states.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
    format!(
        "id={id} addr={address} laddr={local_address} name={name} age={age} idle={idle} flags={flags} db={database} \
         sub={sub} psub={psub} ssub={ssub} multi={multi} qbuf={input_bytes} omem={output_bytes} cmd={command} \
         user={user} resp={resp} lib-name={library_name} lib-ver={library_version}\n",
        id = client.id,
        address = client.origin.address,
        local_address = client.origin.local_address,
        age = client.connected_at.elapsed().as_secs(),
        idle = activity.last_activity.unwrap_or(client.connected_at).elapsed().as_secs(),
        flags = if flags.is_empty() { "N" } else { &flags },
        multi = activity.queued_commands.map_or(-1, |count| count as i64),
        command = activity.last_command.unwrap_or("NULL"),
        resp = activity.protocol.version(),
    )
}
