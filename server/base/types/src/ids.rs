//! Random ids (cluster, store, request, operation) and derived ids (node, group).

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display)]
        #[derive(Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(uuid::Uuid);

        impl $name {
            /// Creates an id from sixteen random bytes.
            pub fn from_random(bytes: [u8; 16]) -> Self {
                Self(uuid::Builder::from_random_bytes(bytes).into_uuid())
            }

            pub fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(uuid::Uuid::from_bytes(bytes))
            }

            /// Decodes an id. Returns `None` unless the input has sixteen bytes.
            pub fn from_slice(bytes: &[u8]) -> Option<Self> {
                <[u8; 16]>::try_from(bytes).ok().map(Self::from_bytes)
            }

            pub fn as_bytes(&self) -> &[u8; 16] {
                self.0.as_bytes()
            }
        }

        impl std::str::FromStr for $name {
            type Err = uuid::Error;

            fn from_str(text: &str) -> Result<Self, uuid::Error> {
                text.parse().map(Self)
            }
        }
    };
}

uuid_id!(
    /// The id of a cluster. It is generated when the cluster is created, and it never changes.
    ClusterId
);
uuid_id!(
    /// The id of a data directory. It distinguishes a node from a later node with the same name.
    StoreId
);
uuid_id!(
    /// An id that makes a write idempotent: writes with the same id take effect once. If the client does not
    /// choose an id, an id is generated.
    RequestId
);
uuid_id!(
    /// An id that makes a key operation idempotent: requests with the same id take effect once. If the client
    /// does not choose an id, an id is generated.
    OperationId
);

impl RequestId {
    /// Creates a UUIDv7. Only the results of such requests are stored.
    pub fn created_at(unix_ms: u64, random: [u8; 10]) -> Self {
        Self(uuid::Builder::from_unix_timestamp_millis(unix_ms, &random).into_uuid())
    }
}

/// The FNV-1a-64 hash of the node's name. A hash of 0 is replaced by 1.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    derive_more::Display,
    derive_more::Debug,
    Serialize,
    Deserialize,
)]
#[display("{_0:#018x}")]
#[debug("FullNodeId({self})")]
pub struct FullNodeId(NonZeroU64);

impl FullNodeId {
    pub fn of_name(name: &str) -> Self {
        let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        Self(NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN))
    }

    /// Decodes an id from the wire or the disk. Zero is invalid.
    pub fn from_u64(raw: u64) -> Option<Self> {
        NonZeroU64::new(raw).map(Self)
    }

    pub fn get(self) -> u64 {
        self.0.get()
    }

    pub fn short(self) -> ShortNodeId {
        ShortNodeId((self.get() & 0xffff) as u16)
    }
}

/// The low 16 bits of the full node id.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display, Serialize, Deserialize,
)]
#[display("{_0:#06x}")]
pub struct ShortNodeId(u16);

impl ShortNodeId {
    pub const fn new(raw: u16) -> Self {
        Self(raw)
    }

    pub fn get(self) -> u16 {
        self.0
    }
}

/// A Raft group. Group 1 is the control group; every node is a member of it.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display, Serialize, Deserialize,
)]
pub struct GroupId(NonZeroU64);

impl GroupId {
    pub const CONTROL: GroupId = GroupId(NonZeroU64::MIN);

    pub fn from_u64(raw: u64) -> Option<Self> {
        NonZeroU64::new(raw).map(Self)
    }

    pub fn get(self) -> u64 {
        self.0.get()
    }

    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display)]
        #[derive(serde::Serialize, serde::Deserialize)]
        pub struct $name(u64);

        impl $name {
            pub const fn new(raw: u64) -> Self {
                Self(raw)
            }

            pub const fn get(self) -> u64 {
                self.0
            }
        }
    };
}
pub(crate) use number_id;

number_id!(
    /// The id of a range in the catalog. It is never used again.
    RangeId
);
number_id!(
    /// The id of a move of ranges: the index of the entry in the control group that began the move.
    MoveId
);
number_id!(
    /// The id of a replica of a data group: the index of the entry in the control group that added the replica. If a
    /// node leaves a group and joins it again, its new replica has a higher id.
    ReplicaId
);
number_id!(
    /// The random id of one attempt to commit a transaction in several groups.
    TransactionId
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ids_match_the_documented_values() {
        let ids = ["n1", "n2", "n3"].map(FullNodeId::of_name);
        assert_eq!(ids[0].get(), 0x08b3_7b07_b558_d4c0);
        assert_eq!(ids.map(|id| id.short().get()), [0xd4c0, 0xd9d9, 0xd826]);
    }

    #[test]
    fn zero_is_not_a_valid_id() {
        assert_eq!(FullNodeId::from_u64(0), None);
        assert_eq!(GroupId::from_u64(0), None);
        assert_eq!(ClusterId::from_slice(&[0; 15]), None);
    }
}
