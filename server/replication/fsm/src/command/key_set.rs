//! The keys that a request reads or writes.

use bytes::Bytes;
use elastickv_types::KeySpan;

use super::{Mutations, ReadSet};

#[derive(Clone, Copy, derive_more::Debug)]
pub enum KeySet<'a> {
    Key(#[debug(skip)] &'a [u8]),
    Keys(#[debug(skip)] &'a [Bytes]),
    Span(KeySpan<'a>),
    Reads(&'a ReadSet),
    Writes(&'a Mutations),
}

impl<'a> KeySet<'a> {
    pub const NONE: Self = Self::Keys(&[]);

    /// Whether one of the single keys or one of the spans passes its test.
    pub fn any(
        self,
        mut key: impl FnMut(&'a [u8]) -> bool,
        mut span: impl FnMut(KeySpan<'a>) -> bool,
    ) -> bool {
        match self {
            Self::Key(one) => key(one),
            Self::Keys(keys) => keys.iter().any(|one| key(one)),
            Self::Span(one) => span(one),
            Self::Reads(reads) => reads.keys().any(key) || reads.spans().any(span),
            Self::Writes(mutations) => mutations.iter().any(|mutation| key(mutation.key())),
        }
    }
}
