//! The context of an envelope: its additional authenticated data (AAD). The caller supplies the context each time.
//!
//! ```text
//! storage   version u8 ‖ flag u8 ‖ key id u32 ‖ row header (9 bytes, as stored) ‖ row key
//! raft      52 ('R') ‖ version u8 ‖ flag u8 ‖ key id u32 ‖ group id u64
//! ```
//!
//! A storage context begins with the version byte 01, and a Raft context begins with 52. So the two contexts are never
//! equal. Each kind of key accepts only its own context type.

use bytes::BufMut;
use elastickv_types::GroupId;

/// The length of the header before the encrypted body of a row.
pub const ROW_HEADER_BYTES: usize = 9;

/// The first bytes of the envelope: version, flag and key id.
pub(crate) const PREFIX_BYTES: usize = 6;

const RAFT_MARK: u8 = b'R';
const GROUP_BYTES: usize = 8;

/// Contexts up to these lengths are assembled on the stack. There are two sizes because a larger buffer takes
/// longer to zero.
const SHORT_BYTES: usize = 128;
const LONG_BYTES: usize = 4 << 10;

#[doc(hidden)]
pub trait Context: Copy {
    fn with<T>(self, prefix: &[u8; PREFIX_BYTES], then: impl FnOnce(&[u8]) -> T) -> T;
}

/// The row that a value belongs to: its stored header and its key.
/// User keys may be confidential, so debug output shows only their length.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("RowContext(key of {} bytes)", row_key.len())]
pub struct RowContext<'a> {
    pub header: &'a [u8; ROW_HEADER_BYTES],
    pub row_key: &'a [u8],
}

impl Context for RowContext<'_> {
    fn with<T>(self, prefix: &[u8; PREFIX_BYTES], then: impl FnOnce(&[u8]) -> T) -> T {
        match PREFIX_BYTES + ROW_HEADER_BYTES + self.row_key.len() {
            len @ ..=SHORT_BYTES => self.on_the_stack::<SHORT_BYTES, T>(len, prefix, then),
            len @ ..=LONG_BYTES => self.on_the_stack::<LONG_BYTES, T>(len, prefix, then),
            len => {
                let mut out = Vec::with_capacity(len);
                self.put(prefix, &mut out);
                then(&out)
            }
        }
    }
}

impl RowContext<'_> {
    fn on_the_stack<const CAPACITY: usize, T>(
        self,
        len: usize,
        prefix: &[u8; PREFIX_BYTES],
        then: impl FnOnce(&[u8]) -> T,
    ) -> T {
        let mut buffer = [0; CAPACITY];
        let (out, _) = buffer.split_at_mut(len);
        let mut rest = &mut *out;
        self.put(prefix, &mut rest);
        then(out)
    }

    fn put(&self, prefix: &[u8; PREFIX_BYTES], out: &mut impl BufMut) {
        out.put_slice(prefix);
        out.put_slice(self.header);
        out.put_slice(self.row_key);
    }
}

/// The group whose log holds the entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryContext {
    pub group: GroupId,
}

impl Context for EntryContext {
    fn with<T>(self, prefix: &[u8; PREFIX_BYTES], then: impl FnOnce(&[u8]) -> T) -> T {
        let mut out = [0; 1 + PREFIX_BYTES + GROUP_BYTES];
        let mut rest = &mut out[..];
        rest.put_u8(RAFT_MARK);
        rest.put_slice(prefix);
        rest.put_u64(self.group.get());
        then(&out)
    }
}
