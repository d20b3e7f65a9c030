//! What a request can require from its caller: a role, or a grant for an action (ADR 80).

use std::collections::BTreeSet;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// No role includes another role. For example, `admin` can manage keys but cannot read data.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum Role {
    Read,
    Write,
    Operate,
    Admin,
    /// Reads metrics.
    Monitor,
}

pub type Roles = BTreeSet<Role>;

impl Role {
    /// For data, a user has grants instead of roles.
    pub const OF_USERS: [Self; 3] = [Self::Monitor, Self::Operate, Self::Admin];

    /// The role as text for error messages.
    pub fn requirement(self) -> &'static str {
        match self {
            Role::Read => "the role read",
            Role::Write => "the role write",
            Role::Operate => "the role operate",
            Role::Admin => "the role admin",
            Role::Monitor => "the role monitor",
        }
    }

    pub fn is_privileged(self) -> bool {
        matches!(self, Role::Operate | Role::Admin)
    }

    /// Whether an accepted call is logged. An ordinary write is logged only if its caller has given a reason.
    pub fn is_audited(self, reason: &str) -> bool {
        self.is_privileged() || (self == Role::Write && !reason.is_empty())
    }
}

/// Only `Write` includes other actions: `Append`, and also `Read`, because conditions and return values reveal data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize)]
#[display(rename_all = "lowercase")]
pub enum Action {
    Read,
    Write,
    /// Creates and changes tables, queues, buckets, backups and functions.
    Manage,
    /// Deletes a whole table, queue, bucket, backup, database or range of keys, or a version of an object.
    Drop,
    /// Only sends messages to a queue, or uploads new objects to a bucket.
    Append,
    /// Overrides the object lock in governance mode.
    Bypass,
}

impl Action {
    pub(crate) const ALL: [Self; 6] =
        [Self::Read, Self::Write, Self::Manage, Self::Drop, Self::Append, Self::Bypass];
    /// What the word `all` stands for.
    pub(crate) const FULL_ACCESS: [Self; 4] = [Self::Read, Self::Write, Self::Manage, Self::Drop];

    /// The bit of this action in a stored grant.
    pub(crate) fn bit(self) -> u8 {
        1 << self as u8
    }
}

impl FromStr for Action {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|action| action.to_string() == text);
        found.ok_or_else(|| {
            format!("{text:?} is not an action; use read, write, append, manage, drop or bypass")
        })
    }
}
