//! Compresses values before they are encrypted.
//!
//! A compressed value is a Snappy block, which begins with the uncompressed length. Compression is used if it saves at
//! least an eighth of the value. Values below 64 bytes are not compressed. Values that look random are not compressed
//! either, because the attempt would be slow and save nothing. docs/internals/adr/0010-compression.md has measurements.

use std::cell::RefCell;

use bytes::{BufMut, BytesMut};
use snap::raw::{Decoder, Encoder, decompress_len, max_compress_len};

const MIN_BYTES: usize = 64;

/// The maximum factor by which a Snappy block expands: three compressed bytes produce at most 64 bytes.
const MAX_EXPANSION: usize = 22;

/// The largest buffer that a thread keeps for its next value.
const MAX_SCRATCH_BYTES: usize = 256 << 10;

/// The data is not a valid compressed value.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidCompressedValue;

thread_local! {
    static ENCODER: RefCell<Encoder> = RefCell::new(Encoder::new());
    static COMPRESSED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Calls `work` with this thread's scratch buffer. The buffer still has its previous content.
fn with_scratch_buffer<T>(work: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    COMPRESSED.with_borrow_mut(|buffer| {
        let result = work(buffer);
        if buffer.capacity() > MAX_SCRATCH_BYTES {
            *buffer = Vec::new();
        }
        result
    })
}

/// Appends the compressed value. If compression saves too little, this function appends nothing and returns `false`.
pub(crate) fn append_compressed(value: &[u8], out: &mut BytesMut) -> bool {
    if value.len() < MIN_BYTES || is_probably_random(value) {
        return false;
    }
    with_scratch_buffer(|buffer| {
        let max_len = max_compress_len(value.len());
        if buffer.len() < max_len {
            buffer.resize(max_len, 0);
        }
        let used = ENCODER.with_borrow_mut(|encoder| encoder.compress(value, buffer));
        let compressed = used.ok().and_then(|used| buffer.get(..used)).unwrap_or(value);
        if compressed.len() > value.len() - value.len().div_ceil(8) {
            return false;
        }
        out.put_slice(compressed);
        true
    })
}

/// Counts the distinct bytes in a sample of 32 bytes, taken from four places. Random data has 30 distinct bytes on
/// average, and at least 27 in 98% of all samples. Base64 has about 25 distinct bytes. JSON and prose have 13 to 20.
fn is_probably_random(value: &[u8]) -> bool {
    const SAMPLES: usize = 4;
    const BYTES: usize = 8;
    const MIN_DISTINCT: u32 = 27;
    let step = value.len().saturating_sub(BYTES) / (SAMPLES - 1);
    let mut seen = [0_u64; 4];
    for offset in (0..SAMPLES).map(|offset| offset * step) {
        let Some(bytes) = value.get(offset..).and_then(|rest| rest.first_chunk::<BYTES>()) else {
            return false;
        };
        for byte in bytes {
            if let Some(word) = seen.get_mut(usize::from(byte >> 6)) {
                *word |= 1 << (byte & 63);
            }
        }
    }
    seen.into_iter().map(u64::count_ones).sum::<u32>() >= MIN_DISTINCT
}

/// Replaces the bytes of a buffer from `start` on by their uncompressed form.
pub(crate) fn decompress_from(
    start: usize,
    out: &mut BytesMut,
    limit: usize,
) -> Result<(), InvalidCompressedValue> {
    with_scratch_buffer(|buffer| {
        buffer.clear();
        buffer.extend_from_slice(out.get(start..).unwrap_or_default());
        out.truncate(start);
        decompress(buffer, out, limit)
    })
}

fn decompress(compressed: &[u8], out: &mut BytesMut, limit: usize) -> Result<(), InvalidCompressedValue> {
    let len = decompress_len(compressed).map_err(|_| InvalidCompressedValue)?;
    if len > limit || len > compressed.len().saturating_mul(MAX_EXPANSION) {
        return Err(InvalidCompressedValue);
    }
    let start = out.len();
    if start == 0 && out.capacity() < len {
        // Allocate the exact size. Growing the old buffer could allocate twice as much, and copy its old bytes.
        *out = BytesMut::with_capacity(len);
    }
    out.put_bytes(0, len);
    let buffer = out.get_mut(start..).unwrap_or_default();
    match Decoder::new().decompress(compressed, buffer) {
        Ok(written) if written == len => Ok(()),
        _ => Err(InvalidCompressedValue),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::random;

    fn compressed(value: &[u8]) -> Option<BytesMut> {
        let mut out = BytesMut::from(&b"before"[..]);
        match append_compressed(value, &mut out) {
            true => Some(out.split_off(6)),
            false => {
                assert_eq!(out, &b"before"[..]);
                None
            }
        }
    }

    #[test]
    fn compression_is_used_only_if_it_saves_an_eighth() {
        for len in 64..3000 {
            let mut value = vec![b'a'; len];
            value.iter_mut().step_by(3).zip(random(len)).for_each(|(byte, random)| *byte = random);
            for value in [value, vec![b'a'; len], random(len)] {
                let Some(compressed) = compressed(&value) else { continue };
                assert!(compressed.len() <= len - len.div_ceil(8), "{} of {len}", compressed.len());
                let mut decompressed = BytesMut::new();
                decompress(&compressed, &mut decompressed, len).unwrap();
                assert!(decompressed == value);
            }
        }
    }

    #[test]
    fn values_below_the_minimum_size_are_not_compressed() {
        assert_eq!(compressed(&[b'a'; 63]), None);
        assert!(compressed(&[b'a'; 64]).is_some());
        assert!(compressed(&[b'a'; 1 << 20]).is_some());
        assert!(COMPRESSED.with_borrow(Vec::capacity) <= MAX_SCRATCH_BYTES);
    }

    #[test]
    fn the_most_compressible_values_can_be_decompressed() {
        for len in (64..100_000).step_by(977).chain([1 << 20]) {
            let value = vec![b'a'; len];
            let mut decompressed = BytesMut::new();
            decompress(&compressed(&value).unwrap(), &mut decompressed, len).unwrap();
            assert!(decompressed == value);
        }
    }

    #[test]
    fn random_values_are_recognized() {
        let random = random(1 << 20);
        let recognized = random.chunks(256).filter(|value| is_probably_random(value)).count();
        assert!(recognized * 100 > 95 * (random.len() / 256), "{recognized}");
        let prose = b"It was the best of times, it was the worst of times, it was the age of wisdom, it was";
        let digits: Vec<u8> = hex::encode(&random[..512]).into_bytes();
        assert!(!is_probably_random(prose) && !is_probably_random(&digits));
    }

    #[test]
    fn an_impossible_length_is_refused_before_allocating() {
        let mut out = BytesMut::new();
        let claims =
            [(&[0xff, 0xff, 0xff, 0xff, 0x0f, 0][..], usize::MAX), (&[45, 0], usize::MAX), (&[16, 0], 15)];
        for (claim, limit) in claims {
            assert_eq!(decompress(claim, &mut out, limit), Err(InvalidCompressedValue));
        }
        assert_eq!(decompress(&[], &mut out, 100), Err(InvalidCompressedValue));
        assert_eq!(out.capacity(), 0);
    }
}
