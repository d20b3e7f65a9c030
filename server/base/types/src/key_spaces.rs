//! The key spaces of the client protocols (ADR 78). All keys below [`RESERVED_PREFIX`] belong to gRPC clients.
//!
//! The rows of the other protocols form *partitions*: rows that most requests use together, and that have a common
//! prefix. The balancer never splits a partition, so one group can execute such a request alone.

pub const RESERVED_PREFIX: &[u8] = b"\xff\xff";

/// One partition with the definitions of S3 buckets.
pub const S3_DIRECTORY: &[u8] = b"\xff\xffb";
/// The bytes of large S3 objects. Each row is independent of all others.
pub const S3_CHUNKS: &[u8] = b"\xff\xffc";
/// One partition with the tables, streams and backups of DynamoDB.
pub const DYNAMODB_DEFINITIONS: &[u8] = b"\xff\xffd";
/// A partition is named by a dataset of 8 bytes and a bucket of 1 byte.
pub const DYNAMODB_DATASETS: &[u8] = b"\xff\xffi";
/// The row with the secret for the hashes of names.
pub const NAME_SECRET: &[u8] = b"\xff\xffn";
/// A partition is named by an S3 bucket of 8 bytes and a shard of 1 byte.
pub const S3_SHARDS: &[u8] = b"\xff\xffo";
/// One partition with the definitions of SQS queues.
pub const SQS_DIRECTORY: &[u8] = b"\xff\xffp";
/// A partition is named by a queue of 8 bytes and a shard of 1 byte.
pub const SQS_SHARDS: &[u8] = b"\xff\xffq";
/// A partition is named by a database of 1 byte and a slot of 2 bytes.
pub const REDIS_KEYS: &[u8] = b"\xff\xffr";
/// One partition with the scripts and functions of Redis.
pub const REDIS_CODE: &[u8] = b"\xff\xffs";
/// The tokens of DynamoDB transactions. Each row is independent of all others.
pub const DYNAMODB_TOKENS: &[u8] = b"\xff\xfft";
/// One partition with the users of the cluster.
pub const USERS: &[u8] = b"\xff\xffu";
/// The row with the quotas and the switch for public data. It is in the partition of the users.
pub const SHARING_RULES: &[u8] = b"\xff\xffus";
/// The journals of this cluster and of its predecessors. They are the last rows in the partition of the users.
pub const JOURNALS: &[u8] = b"\xff\xffuz";

/// In any partition, this byte after the prefix marks the stored response to a request.
pub const RESPONSE_TAG: u8 = b'r';

/// The length of a partition's name in each key space that has partitions.
const PARTITIONED: [(&[u8], usize); 9] = [
    (S3_DIRECTORY, 0),
    (S3_SHARDS, 9),
    (DYNAMODB_DEFINITIONS, 0),
    (DYNAMODB_DATASETS, 9),
    (SQS_DIRECTORY, 0),
    (SQS_SHARDS, 9),
    (REDIS_KEYS, 3),
    (REDIS_CODE, 0),
    (USERS, 0),
];

/// The first possible key of the partition that contains a key. Outside of partitions, this is the key itself.
pub fn partition_of(key: &[u8]) -> &[u8] {
    let space = PARTITIONED.iter().find(|(prefix, _)| key.starts_with(prefix));
    space.and_then(|(prefix, name_bytes)| key.get(..prefix.len() + name_bytes)).unwrap_or(key)
}

/// The common prefix of the rows that a restore selects together: a dataset, a queue, a bucket, a Redis database, or
/// one kind of definitions. `None` for the keys of gRPC clients.
pub fn container_of(key: &[u8]) -> Option<&[u8]> {
    let space = key.get(..=RESERVED_PREFIX.len()).filter(|space| space.starts_with(RESERVED_PREFIX))?;
    let name_bytes = match space {
        S3_CHUNKS => 9,
        DYNAMODB_DATASETS | S3_SHARDS | SQS_SHARDS => 8,
        DYNAMODB_DEFINITIONS | S3_DIRECTORY | SQS_DIRECTORY | REDIS_KEYS => 1,
        _ => 0,
    };
    Some(key.get(..space.len() + name_bytes).unwrap_or(key))
}

/// The partition with the definitions of tables, queues or buckets, if it contains the key.
pub fn directory_of(key: &[u8]) -> Option<&'static [u8]> {
    [DYNAMODB_DEFINITIONS, S3_DIRECTORY, SQS_DIRECTORY].into_iter().find(|prefix| key.starts_with(prefix))
}

/// The byte after the prefix of the partition. It tells the kind of the row.
pub fn tag_of(key: &[u8]) -> Option<u8> {
    key.get(partition_of(key).len()).copied()
}

/// Whether the store itself may have to write this row for a request that only reads or deletes. An operator must be
/// able to revoke a grant even if the disk is nearly full.
pub fn is_bookkeeping(key: &[u8]) -> bool {
    key == NAME_SECRET || key.starts_with(USERS) || tag_of(key) == Some(RESPONSE_TAG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_keys_of_adapters_are_rounded_to_partitions() {
        assert_eq!(partition_of(b"\xff\xffr\x00\x12\x34kHASH"), b"\xff\xffr\x00\x12\x34");
        assert_eq!(partition_of(b"\xff\xffiDATASET8\x3fiHASH"), b"\xff\xffiDATASET8\x3f");
        assert_eq!(partition_of(b"\xff\xffdtHASH"), DYNAMODB_DEFINITIONS);
        for key in [&b"user"[..], b"\xff\xffr\x00", b"\xff\xfftHASH"] {
            assert_eq!((partition_of(key), tag_of(key)), (key, None));
        }
    }
}
