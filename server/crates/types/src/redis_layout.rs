//! How to recognize Redis data among keys and values. `docs/formats/redis.md` describes the complete format.

/// Keys with this prefix belong to the Redis protocol, or to the DynamoDB protocol if the next byte is `d`.
pub const RESERVED_PREFIX: &[u8] = b"\xff\xff";
/// A value that starts with these bytes and the number of a [`KeyType`] was written by a Redis command.
pub const TYPE_MARKER: &[u8] = b"\xffEKV-redis\0\x01";

/// The type of a Redis key. The numbers are stored on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum KeyType {
    String = 0,
    List = 1,
    Set = 2,
    SortedSet = 3,
    Hash = 4,
    Stream = 5,
}

impl KeyType {
    pub const ALL: [Self; 6] =
        [Self::String, Self::List, Self::Set, Self::SortedSet, Self::Hash, Self::Stream];

    /// The type in the marker of a value. Ordinary strings have no marker.
    pub fn of_value(value: &[u8]) -> Option<Self> {
        let number = *value.strip_prefix(TYPE_MARKER)?.first()?;
        Self::ALL.into_iter().find(|key_type| *key_type as u8 == number)
    }

    /// The answer of the Redis command `TYPE`.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
        }
    }
}
