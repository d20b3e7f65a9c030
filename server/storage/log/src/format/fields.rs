//! Reads fixed-width fields from the front of a byte string.

use elastickv_types::{LogId, LogIndex, Term};

/// The bytes that have not been read yet. Reading past the end returns `None`.
pub(crate) struct FixedFieldReader<'a>(&'a [u8]);

impl<'a> FixedFieldReader<'a> {
    pub(crate) fn of(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(crate) fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.bytes::<1>().map(|[byte]| byte)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.bytes().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.bytes().map(u64::from_be_bytes)
    }

    pub(crate) fn log_id(&mut self) -> Option<LogId> {
        let (term, index) = (self.u64()?, self.u64()?);
        // The highest index is invalid because no entry could follow it.
        (index < u64::MAX).then(|| LogId::new(Term::new(term), LogIndex::new(index)))
    }

    /// Skips `N` bytes, which must be zero.
    pub(crate) fn zeroes<const N: usize>(&mut self) -> Option<()> {
        (self.bytes::<N>()? == [0; N]).then_some(())
    }

    pub(crate) fn end(self) -> Option<()> {
        self.0.is_empty().then_some(())
    }
}
