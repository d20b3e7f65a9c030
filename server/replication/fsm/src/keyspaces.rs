//! Names of a group's keyspaces.
//!
//! Each group has one keyspace for its rows and one for its locks. Both names contain a number, the
//! *generation*. Installing a snapshot fills the keyspaces of a new generation and then switches to them
//! atomically. So a crash before the switch leaves the old keyspaces intact. Internal records are in a
//! separate keyspace, where they cannot collide with user keys.

use elastickv_engine::KeyspaceName;
use elastickv_types::GroupId;
use serde::{Deserialize, Serialize};

/// The number in the names of the row and lock keyspaces. Installing a snapshot increments it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Generation(u64);

impl Generation {
    pub const FIRST: Generation = Generation(0);

    pub fn from_u64(raw: u64) -> Self {
        Self(raw)
    }

    pub fn get(self) -> u64 {
        self.0
    }

    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

#[derive(Clone, Debug)]
pub struct GroupKeyspaces {
    group: GroupId,
    meta: KeyspaceName,
}

impl GroupKeyspaces {
    pub fn new(group: GroupId) -> Self {
        Self { group, meta: name(&format!("g{group}.meta")) }
    }

    pub fn group(&self) -> GroupId {
        self.group
    }

    pub fn meta(&self) -> &KeyspaceName {
        &self.meta
    }

    pub fn rows(&self, generation: Generation) -> KeyspaceName {
        name(&format!("g{}.rows.{}", self.group, generation.get()))
    }

    pub fn holds_rows(keyspace: &KeyspaceName) -> bool {
        keyspace.as_str().contains(".rows.")
    }

    pub fn locks(&self, generation: Generation) -> KeyspaceName {
        name(&format!("g{}.locks.{}", self.group, generation.get()))
    }

    /// The generation in the name of a row or lock keyspace of this group. Returns `None` for other keyspaces.
    pub fn generation_of(&self, keyspace: &KeyspaceName) -> Option<Generation> {
        let rest = keyspace.as_str().strip_prefix(&format!("g{}.", self.group))?;
        let number = rest.strip_prefix("rows.").or_else(|| rest.strip_prefix("locks."))?;
        number.parse().ok().map(Generation)
    }
}

fn name(text: &str) -> KeyspaceName {
    KeyspaceName::new(text).expect("the name has only letters, digits and dots")
}
