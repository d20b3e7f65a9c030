//! Requests of Redis clients.

use bytes::Bytes;

use super::{COSTLY_BYTES, target};
use crate::{FuzzTarget, MemoryLimit};

/// The test decodes the input twice at the same time.
const MEMORY: MemoryLimit = MemoryLimit { factor: 112, fixed: 2048 };

pub const REQUESTS: FuzzTarget = FuzzTarget {
    output: argument_list,
    ..target("redis-requests", elastickv_redis::fuzz_requests, requests, costly_requests, MEMORY)
};

/// The list of arguments grows by doubling, because the decoder does not trust the declared count. The shortest
/// argument needs two bytes of input.
fn argument_list(input: &[u8]) -> usize {
    input.len() * size_of::<Bytes>()
}

fn requests() -> Vec<Vec<u8>> {
    let arrays = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$0\r\n\r\n*-1\r\n*2\r\n$3\r\nGET\r\n$10\r\n0123\r\n6789\r\n";
    let inline = b"PING\r\n\r\nset 'it\\'s' \"a\\x00\\n\" plain\n";
    vec![arrays.to_vec(), inline.to_vec()]
}

fn costly_requests() -> Vec<Vec<u8>> {
    let empty_arguments = format!("*1000000\r\n{}", "$0\r\n\r\n".repeat(COSTLY_BYTES / 6));
    let short_words = "a ".repeat((1 << 14) + 1) + "\n";
    [empty_arguments, short_words, "*1\r\n$16777216\r\n".to_owned()].map(String::into_bytes).into()
}
