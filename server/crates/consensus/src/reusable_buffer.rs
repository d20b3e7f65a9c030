//! A reusable buffer for decrypted log entries.
//!
//! Entries can be large and are short-lived. With one allocation per entry, the allocator would return the memory to
//! the operating system every time. Getting new pages would then take longer than the decryption itself.

use bytes::{Bytes, BytesMut};

/// Larger entries get their own allocation, so that no large buffer is kept.
const MAX_REUSED_BYTES: usize = 1 << 20;

/// Reuses its memory once all references to the previous content are dropped.
#[derive(Clone, Default, derive_more::Debug)]
// The content may be user data, so it is not printed.
#[debug("ReusableBuffer({} bytes)", _0.capacity())]
pub struct ReusableBuffer(BytesMut);

impl ReusableBuffer {
    pub fn fill<E>(
        &mut self,
        len: usize,
        write: impl FnOnce(&mut BytesMut) -> Result<(), E>,
    ) -> Result<Bytes, E> {
        if len > MAX_REUSED_BYTES {
            let mut out = BytesMut::with_capacity(len);
            write(&mut out)?;
            return Ok(out.freeze());
        }
        self.0.clear();
        if !self.0.try_reclaim(len) {
            self.0 = BytesMut::with_capacity(MAX_REUSED_BYTES.min(len.next_power_of_two()));
        }
        write(&mut self.0)?;
        Ok(self.0.split().freeze())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    fn filled(buffer: &mut ReusableBuffer, content: &[u8]) -> Bytes {
        let write = |out: &mut BytesMut| {
            out.extend_from_slice(content);
            Ok::<_, Infallible>(())
        };
        buffer.fill(content.len(), write).unwrap()
    }

    #[test]
    fn memory_is_reused_only_after_its_content_is_dropped() {
        let mut buffer = ReusableBuffer::default();
        let first = filled(&mut buffer, &[1; 4000]);
        let address = first.as_ptr();
        drop(first);
        let held = filled(&mut buffer, &[2; 3000]);
        assert_eq!(held.as_ptr(), address, "the first content was dropped");
        let other = filled(&mut buffer, &[3; 4000]);
        assert_ne!(other.as_ptr(), address);
        assert_eq!((&held[..], &other[..]), (&[2; 3000][..], &[3; 4000][..]));
    }

    #[test]
    fn a_failed_write_leaves_nothing_in_the_buffer() {
        let mut buffer = ReusableBuffer::default();
        let failing = |out: &mut BytesMut| {
            out.extend_from_slice(b"half");
            Err("refused")
        };
        assert_eq!(buffer.fill(8, failing), Err("refused"));
        assert_eq!(filled(&mut buffer, b"whole"), b"whole"[..]);
    }

    #[test]
    fn large_buffers_are_not_kept() {
        let mut buffer = ReusableBuffer::default();
        drop(filled(&mut buffer, &vec![7; MAX_REUSED_BYTES + 1]));
        assert_eq!(buffer.0.capacity(), 0);
    }
}
