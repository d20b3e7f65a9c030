//! The encodings in which a canary may appear in a file.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{}", self.as_str())]
pub enum CanaryEncoding {
    Raw,
    Hex,
    Base64,
}

impl CanaryEncoding {
    pub fn as_str(self) -> &'static str {
        match self {
            CanaryEncoding::Raw => "raw",
            CanaryEncoding::Hex => "hex",
            CanaryEncoding::Base64 => "base64",
        }
    }
}

/// All encodings of some bytes, without duplicates.
pub fn encodings_of(bytes: &[u8]) -> Vec<(Vec<u8>, CanaryEncoding)> {
    let mut encodings = vec![
        (bytes.to_vec(), CanaryEncoding::Raw),
        (hex::encode(bytes).into(), CanaryEncoding::Hex),
        (hex::encode_upper(bytes).into(), CanaryEncoding::Hex),
    ];
    for before in 0..3 {
        let shifted = [&vec![0; before], bytes].concat();
        for alphabet in [STANDARD_NO_PAD, URL_SAFE_NO_PAD] {
            let text = alphabet.encode(&shifted);
            encodings.push((whole_digits(&text, before, shifted.len()).into(), CanaryEncoding::Base64));
        }
    }
    encodings.sort_by(|(one, _), (other, _)| one.cmp(other));
    encodings.dedup_by(|(one, _), (other, _)| one == other);
    encodings
}

/// Returns the Base64 characters that depend only on the searched bytes. The first and the last character can contain
/// bits of neighbouring bytes. In that case, they are dropped.
fn whole_digits(text: &str, before: usize, end: usize) -> &str {
    text.get((before * 8).div_ceil(6)..end * 8 / 6).unwrap_or_default()
}
