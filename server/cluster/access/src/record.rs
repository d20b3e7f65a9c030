//! What the journal says about a call (ADR 121). The debug output omits all names.

use std::net::SocketAddr;

use elastickv_types::Timestamp;
use serde::{Deserialize, Serialize};

use crate::identity::Identity;

/// This is enough for a user with the highest number of grants.
const MAX_SUBJECT_BYTES: usize = 48 << 10;
/// This is enough for a bucket with the longest key of an object.
const MAX_RESOURCE_BYTES: usize = 1100;

/// Decides how a call depends on its entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallEffect {
    /// The call is refused without its entry.
    Changes,
    /// Like `Changes`, and the entry has a restore point.
    DestroysData,
    /// An operator may need the call to make the journal available again. In that case, it is recorded afterwards. For a
    /// [`CallerRank::User`], this is the same as `Changes`.
    Repairs,
}

/// Decides when the journal may refuse a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallerRank {
    User,
    /// Its repairs need no available journal.
    Operator,
    /// It is not even refused for lack of room. The cluster itself has this rank too.
    Administrator,
}

/// What a call is about. The journal has the real names, and the log has ids in their place.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Subject({logged})")]
pub struct Subject {
    text: String,
    logged: String,
    resources: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("CallRecord({call})")]
pub struct CallRecord {
    pub actor: String,
    /// The name of the actor. Empty for the cluster and for strangers.
    pub user: String,
    pub address: String,
    pub call: String,
    pub subject: String,
    /// The resources in the subject, such as `table:orders`.
    pub resources: Vec<String>,
    pub request_id: String,
    pub reason: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RecordKind {
    /// The call is about to take effect. If it destroys data, the data still exists at the restore point.
    Intent { restore_point: Option<Timestamp> },
    /// `intent` is the number of the earlier entry. It is `None` for an event that is recorded only afterwards.
    Outcome { intent: Option<u64>, result: String },
    /// Equal calls within one minute.
    Summary { result: String, count: u64 },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// When it happened, in the time of the cluster.
    pub time_ms: u64,
    /// The node that got the call.
    pub node: String,
    pub call: CallRecord,
    pub kind: RecordKind,
}

pub(crate) fn shortened(text: &str, limit: usize) -> String {
    match text.split_at(text.floor_char_boundary(limit)) {
        (all, "") => all.to_owned(),
        (start, _) => format!("{start}…"),
    }
}

fn joined(first: String, second: &str) -> String {
    let space = if first.is_empty() || second.is_empty() { "" } else { " " };
    shortened(&(first + space + second), MAX_SUBJECT_BYTES)
}

impl Subject {
    /// A resource whose name is secret, with the id that the log has instead.
    pub fn concealed(name: &str, id: String) -> Self {
        let text = shortened(name, MAX_RESOURCE_BYTES);
        Self { resources: vec![text.clone()], text, logged: id }
    }

    /// A resource whose name may appear in the log.
    pub fn resource(name: &str) -> Self {
        Self::concealed(name, shortened(name, MAX_RESOURCE_BYTES))
    }

    /// A user or a member. Its kind is only in the name of the resource, such as `user:shop`.
    pub fn named(kind: &str, name: &str) -> Self {
        Self { resources: vec![shortened(&format!("{kind}:{name}"), MAX_RESOURCE_BYTES)], ..name.into() }
    }

    /// Appends a word or a resource.
    pub fn and(mut self, more: impl Into<Self>) -> Self {
        let more = more.into();
        self.resources.extend(more.resources);
        Self { text: joined(self.text, &more.text), logged: joined(self.logged, &more.logged), ..self }
    }

    pub fn with_prefix(self, prefix: &str) -> Self {
        Self { text: format!("{prefix}{}", self.text), logged: format!("{prefix}{}", self.logged), ..self }
    }

    pub fn logged(&self) -> &str {
        &self.logged
    }
}

/// The text must contain no secret name.
impl<T: AsRef<str>> From<T> for Subject {
    fn from(text: T) -> Self {
        let text = shortened(text.as_ref(), MAX_SUBJECT_BYTES);
        Self { logged: text.clone(), text, resources: Vec::new() }
    }
}

impl CallRecord {
    pub fn new(identity: &Identity, address: Option<SocketAddr>, call: &str) -> Self {
        Self {
            user: identity.name().unwrap_or_default().to_owned(),
            ..Self::of_stranger(&identity.to_string(), address, call)
        }
    }

    /// An action that no client has asked for.
    pub fn of_cluster(action: &str, subject: impl Into<Subject>) -> Self {
        Self::of_stranger("cluster", None, action).about(&subject.into())
    }

    pub(crate) fn of_stranger(actor: &str, address: Option<SocketAddr>, call: &str) -> Self {
        // The path of an RPC loses its package.
        let call = call.trim_start_matches('/').trim_start_matches("elastickv.v1.");
        Self {
            actor: actor.to_owned(),
            address: address.map_or_default(|address| address.to_string()),
            call: call.to_owned(),
            ..Self::default()
        }
    }

    pub fn about(self, subject: &Subject) -> Self {
        Self { subject: subject.text.clone(), resources: subject.resources.clone(), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_journal_gets_the_names() {
        let table = Subject::concealed("table:orders", "table:5f0c".into());
        let subject =
            Subject::from("grant").and(Subject::named("user", "shop")).and(table.with_prefix("all="));
        assert_eq!(subject.logged(), "grant shop all=table:5f0c");
        let record = CallRecord::default().about(&subject);
        assert_eq!(record.subject, "grant shop all=table:orders");
        assert_eq!(record.resources, ["user:shop", "table:orders"]);
    }
}
