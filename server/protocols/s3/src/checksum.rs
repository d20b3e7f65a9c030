//! The checksums of bodies and of multipart objects.
//!
//! Each object has two checksums: the ETag, which uses MD5, and one whose algorithm the client chooses. No node sees
//! all bytes of a multipart object, so its checksum is derived from those of its parts, in one of two ways:
//!
//! - A *composite* checksum is the checksum of the checksums. Its text ends with the number of parts.
//! - A *full object* checksum equals the checksum of all bytes. Only CRCs can be combined like this.

use std::fmt;

use aws_lc_rs::digest;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use crc_fast::CrcAlgorithm;
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;
use xxhash_rust::xxh64::Xxh64;

use crate::error::{Code, Result};

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize)]
#[display(rename_all = "UPPERCASE")]
pub enum Algorithm {
    Crc32,
    Crc32c,
    Crc64nvme,
    Sha1,
    Sha256,
    Sha512,
    Md5,
    Xxhash64,
    Xxhash3,
    Xxhash128,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Checksum({algorithm})")]
pub struct Checksum {
    pub algorithm: Algorithm,
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
    /// If not zero, this is a checksum of so many checksums.
    pub parts: u16,
}

/// Computes several checksums of one body.
#[derive(derive_more::Debug)]
#[debug("Hashers")]
pub struct Hashers(Vec<(Algorithm, Hasher)>);

enum Hasher {
    Crc(Box<crc_fast::Digest>),
    Sha(Box<digest::Context>),
    Md5(Md5),
    Xxh64(Xxh64),
    Xxh3(Box<Xxh3>),
}

impl Algorithm {
    /// Each with the length of its checksums.
    const ALL: [(Self, usize); 10] = [
        (Self::Crc32, 4),
        (Self::Crc32c, 4),
        (Self::Crc64nvme, 8),
        (Self::Sha1, 20),
        (Self::Sha256, 32),
        (Self::Sha512, 64),
        (Self::Md5, 16),
        (Self::Xxhash64, 8),
        (Self::Xxhash3, 8),
        (Self::Xxhash128, 16),
    ];
    /// The checksum of an object whose client has chosen none.
    pub const DEFAULT: Self = Self::Crc64nvme;

    pub fn parse(name: &str) -> Result<Self> {
        let mut all = Self::ALL.into_iter().map(|(algorithm, _)| algorithm);
        let unknown =
            || Code::InvalidRequest.with(format!("Checksum algorithm provided is unsupported: {name}"));
        all.find(|algorithm| algorithm.to_string().eq_ignore_ascii_case(name)).ok_or_else(unknown)
    }

    pub fn header(self) -> String {
        format!("x-amz-checksum-{self}").to_ascii_lowercase()
    }

    pub fn element(self) -> String {
        format!("Checksum{self}")
    }

    fn length(self) -> usize {
        let known = Self::ALL.into_iter().find(|(algorithm, _)| *algorithm == self);
        let (_, length) = known.expect("the table has every algorithm");
        length
    }

    /// Only a CRC of a whole object can be computed from the checksums of its parts.
    pub fn crc(self) -> Option<CrcAlgorithm> {
        match self {
            Self::Crc32 => Some(CrcAlgorithm::Crc32IsoHdlc),
            Self::Crc32c => Some(CrcAlgorithm::Crc32Iscsi),
            Self::Crc64nvme => Some(CrcAlgorithm::Crc64Nvme),
            _ => None,
        }
    }

    fn hasher(self) -> Hasher {
        let sha = |algorithm| Hasher::Sha(Box::new(digest::Context::new(algorithm)));
        match (self, self.crc()) {
            (_, Some(crc)) => Hasher::Crc(Box::new(crc_fast::Digest::new(crc))),
            (Self::Sha1, _) => sha(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            (Self::Sha256, _) => sha(&digest::SHA256),
            (Self::Sha512, _) => sha(&digest::SHA512),
            (Self::Md5, _) => Hasher::Md5(Md5::new()),
            (Self::Xxhash64, _) => Hasher::Xxh64(Xxh64::new(0)),
            _ => Hasher::Xxh3(Box::default()),
        }
    }

    fn of_number(self, number: u128) -> Checksum {
        let bytes = number.to_be_bytes().into_iter().skip(size_of::<u128>() - self.length()).collect();
        Checksum { algorithm: self, bytes, parts: 0 }
    }

    /// Returns `None` if the text is not a checksum of this algorithm in Base64.
    pub fn decode(self, text: &str) -> Option<Checksum> {
        let bytes = BASE64_STANDARD.decode(text).ok().filter(|bytes| bytes.len() == self.length())?;
        Some(Checksum { algorithm: self, bytes, parts: 0 })
    }

    /// The checksum of the checksums of some parts.
    pub fn compose<'a>(self, parts: impl ExactSizeIterator<Item = &'a Checksum>) -> Checksum {
        let count = parts.len().try_into().unwrap_or(u16::MAX);
        let mut hasher = self.hasher();
        for part in parts {
            hasher.update(&part.bytes);
        }
        Checksum { parts: count, ..hasher.finish(self) }
    }

    /// The CRC of a whole object, from the CRC and the size of each part.
    pub fn combine<'a>(self, parts: impl Iterator<Item = (&'a Checksum, u64)>) -> Option<Checksum> {
        let crc = self.crc()?;
        let number = |part: &Checksum| part.bytes.iter().fold(0, |high, byte| high << 8 | u64::from(*byte));
        let total =
            parts.fold(0, |total, (part, size)| crc_fast::checksum_combine(crc, total, number(part), size));
        Some(self.of_number(total.into()))
    }
}

impl Checksum {
    pub fn kind(&self) -> &'static str {
        kind_name(self.parts > 0)
    }

    /// An ETag is an MD5 checksum. This text has no quotes.
    pub fn to_etag(&self) -> String {
        hex::encode(&self.bytes) + &self.suffix()
    }

    pub fn to_base64(&self) -> String {
        BASE64_STANDARD.encode(&self.bytes)
    }

    fn suffix(&self) -> String {
        if self.parts > 0 { format!("-{}", self.parts) } else { String::new() }
    }
}

pub fn kind_name(is_composite: bool) -> &'static str {
    if is_composite { "COMPOSITE" } else { "FULL_OBJECT" }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.to_base64(), self.suffix())
    }
}

impl Hasher {
    fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Crc(hasher) => elastickv_crc::update_crc(hasher, bytes),
            Self::Sha(hasher) => digest::Context::update(hasher, bytes),
            Self::Md5(hasher) => elastickv_crc::update_md5(hasher, bytes),
            Self::Xxh64(hasher) => hasher.update(bytes),
            Self::Xxh3(hasher) => hasher.update(bytes),
        }
    }

    fn finish(self, algorithm: Algorithm) -> Checksum {
        let of_bytes = |bytes: &[u8]| Checksum { algorithm, bytes: bytes.to_vec(), parts: 0 };
        match self {
            Self::Crc(hasher) => algorithm.of_number(crc_fast::Digest::finalize(&hasher).into()),
            Self::Sha(hasher) => of_bytes(hasher.finish().as_ref()),
            Self::Md5(hasher) => of_bytes(&hasher.finalize()),
            Self::Xxh64(hasher) => algorithm.of_number(hasher.digest().into()),
            Self::Xxh3(hasher) if algorithm == Algorithm::Xxhash3 => {
                algorithm.of_number(hasher.digest().into())
            }
            Self::Xxh3(hasher) => algorithm.of_number(hasher.digest128()),
        }
    }
}

impl Hashers {
    pub fn new(algorithms: impl IntoIterator<Item = Algorithm>) -> Self {
        let mut hashers = Vec::<(Algorithm, Hasher)>::new();
        for algorithm in algorithms {
            if hashers.iter().all(|(other, _)| *other != algorithm) {
                hashers.push((algorithm, algorithm.hasher()));
            }
        }
        Self(hashers)
    }

    pub fn update(&mut self, bytes: &[u8]) {
        for (_, hasher) in &mut self.0 {
            hasher.update(bytes);
        }
    }

    pub fn finish(self) -> Checksums {
        Checksums(self.0.into_iter().map(|(algorithm, hasher)| hasher.finish(algorithm)).collect())
    }
}

/// The checksums of one body.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Checksums(Vec<Checksum>);

impl Checksums {
    pub fn find(&self, algorithm: Algorithm) -> Option<&Checksum> {
        self.0.iter().find(|checksum| checksum.algorithm == algorithm)
    }

    /// For an algorithm that must have been computed.
    pub fn get(&self, algorithm: Algorithm) -> Result<&Checksum> {
        self.find(algorithm).ok_or_else(|| Code::InternalError.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checksum(algorithm: Algorithm, bytes: &[u8]) -> Checksum {
        let mut hasher = algorithm.hasher();
        hasher.update(bytes);
        hasher.finish(algorithm)
    }

    #[test]
    fn each_algorithm_gives_its_published_value() {
        for (name, input, beginning) in [
            ("CRC32", "123456789", "cbf43926"),
            ("crc32c", "123456789", "e3069283"),
            ("CRC64NVME", "123456789", "ae8b14860a799888"),
            ("SHA1", "", "da39a3ee"),
            ("SHA256", "", "e3b0c442"),
            ("SHA512", "", "cf83e135"),
            ("MD5", "", "d41d8cd9"),
            ("XXHASH64", "", "ef46db3751d8e999"),
            ("XXHASH3", "", "2d06800538d394c2"),
            ("XXHASH128", "", "99aa06d3014798d86001c324468d497f"),
        ] {
            let algorithm = Algorithm::parse(name).unwrap();
            let found = checksum(algorithm, input.as_bytes());
            assert!(found.to_etag().starts_with(beginning), "{name}");
            assert_eq!(algorithm.decode(&found.to_string()), Some(found));
        }
    }

    #[test]
    fn the_crcs_of_parts_give_the_crc_of_the_whole() {
        for algorithm in [Algorithm::Crc32, Algorithm::Crc32c, Algorithm::Crc64nvme] {
            let parts =
                ["1234", "56789", ""].map(|part| (checksum(algorithm, part.as_bytes()), part.len() as u64));
            let combined = algorithm.combine(parts.iter().map(|(checksum, size)| (checksum, *size)));
            assert_eq!(combined, Some(checksum(algorithm, b"123456789")));
        }
    }
}
