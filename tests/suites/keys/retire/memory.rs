//! Searches the memory of a running server for a data key.
//!
//! The cipher stores an unwrapped key as a key schedule: the key itself, followed by the round keys. It also stores the
//! *tag key*, which is used for authentication tags. The tag key is an encrypted block of zeros. The search looks for
//! several pieces: both halves of the key, the next two round keys, and each known form of the tag key. Any leftover
//! copy of the key, on a stack or in freed memory, contains at least one of these pieces.
//!
//! The server is suspended during the search. The search reads only pages that the server has written. Reading all
//! reserved memory would take seconds, and the server would lose its leadership.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use aes_gcm::Aes256Gcm;
use aes_gcm::aead::inout::InOutBuf;
use aes_gcm::aead::{AeadInOut, KeyInit};
use aes_gcm::aes::Aes256;
use aes_gcm::aes::cipher::BlockCipherEncrypt;
use aho_corasick::AhoCorasick;
use anyhow::{Context, Result, ensure};
use elastickv_crypto::WrapContext;
use elastickv_tests::cluster::Node;

use crate::keys::data_directory::{DataDirectory, key};

const KEY_BYTES: usize = 32;
const PIECE_BYTES: usize = 16;
/// The size of one read. Reads overlap, so that a piece at the boundary between two reads is still found.
const READ_BYTES: usize = 1 << 20;

/// The bytes of a data key, unwrapped with the KEK.
pub struct DataKeyBytes([u8; KEY_BYTES]);

/// How many times each piece of a key was found: its halves, the next two round keys, and the tag key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FoundPieces {
    schedule: [usize; 4],
    tags: usize,
}

impl DataKeyBytes {
    /// Unwrap a key from the sidecar of a node, without the cipher code of the server.
    pub fn of(node: &Node, kek: &Path, id: u32) -> Result<Self> {
        let (sidecar, key) = (DataDirectory::of(node).sidecar()?, key(id));
        let entry = sidecar.keys.get(&key).context("the sidecar does not contain the key")?;
        let wrapped = entry.wrapped.as_bytes();
        ensure!(wrapped.len() == 12 + KEY_BYTES + 16, "a wrapped key of {} bytes", wrapped.len());
        let (nonce, ciphertext) = wrapped.split_at(12);
        let (ciphertext, tag) = ciphertext.split_at(KEY_BYTES);
        let mut secret: [u8; KEY_BYTES] = ciphertext.try_into()?;
        let aad = WrapContext { cluster: sidecar.cluster, key, purpose: entry.purpose }.aad();
        let cipher =
            Aes256Gcm::new_from_slice(&fs::read(kek)?).map_err(|_| anyhow::anyhow!("invalid KEK"))?;
        let buffer = InOutBuf::from(secret.as_mut_slice());
        cipher
            .decrypt_inout_detached(nonce.try_into()?, &aad, buffer, tag.try_into()?)
            .map_err(|_| anyhow::anyhow!("the KEK cannot unwrap key {id}"))?;
        Ok(Self(secret))
    }

    /// Returns the first words of the key schedule, and three forms of the tag key. The forms are: unchanged, with
    /// reversed bytes, and multiplied by x (see [`multiply_by_x`]).
    fn pieces(&self) -> [[u8; PIECE_BYTES]; 7] {
        let words = key_schedule(&self.0);
        let mut pieces = [[0; PIECE_BYTES]; 7];
        for (piece, words) in pieces.iter_mut().zip(words.chunks(4)) {
            piece.chunks_mut(4).zip(words).for_each(|(into, word)| into.copy_from_slice(word));
        }
        let tag_key = self.tag_key();
        let reversed = u128::from_be_bytes(tag_key);
        [pieces[4], pieces[5], pieces[6]] =
            [tag_key, reversed.to_le_bytes(), multiply_by_x(reversed).to_le_bytes()];
        pieces
    }

    /// The tag key: an encrypted block of zeros.
    fn tag_key(&self) -> [u8; PIECE_BYTES] {
        let mut block = [0; PIECE_BYTES].into();
        Aes256::new(&self.0.into()).encrypt_block(&mut block);
        block.into()
    }

    /// Search all writable memory of a server, which is suspended during the search.
    pub fn search(&self, node: &Node) -> Result<FoundPieces> {
        node.process.suspend()?;
        let found = self.search_suspended(node).with_context(|| format!("the memory of {}", node.name));
        node.process.resume()?;
        found
    }

    fn search_suspended(&self, node: &Node) -> Result<FoundPieces> {
        let id = node.process.id().context("the server is not running")?;
        let maps = fs::read_to_string(format!("/proc/{id}/maps"))?;
        let memory = File::open(format!("/proc/{id}/mem")).context("this user may not trace it")?;
        let pages = File::open(format!("/proc/{id}/pagemap")).context("cannot open the page map")?;
        let search = AhoCorasick::new(self.pieces())?;
        let mut found = FoundPieces::default();
        for range in maps.lines().filter_map(writable) {
            for (from, to) in written_parts(&pages, range)? {
                let mut at = from;
                while at < to {
                    let end = to.min(at + READ_BYTES as u64 + PIECE_BYTES as u64 - 1);
                    let mut bytes = vec![0; (end - at) as usize];
                    memory.read_exact_at(&mut bytes, at).with_context(|| format!("cannot read {at:#x}"))?;
                    for hit in search.find_overlapping_iter(&bytes) {
                        *found.schedule.get_mut(hit.pattern().as_usize()).unwrap_or(&mut found.tags) += 1;
                    }

                    at += READ_BYTES as u64;
                }
            }
        }
        Ok(found)
    }
}

impl FoundPieces {
    pub fn is_complete(&self) -> bool {
        self.schedule.iter().all(|count| *count > 0) && self.tags > 0
    }

    pub fn is_empty(&self) -> bool {
        self.schedule == [0; 4] && self.tags == 0
    }
}

/// Multiply by the polynomial x in the finite field of the tag key (RFC 8452, appendix A).
fn multiply_by_x(element: u128) -> u128 {
    const FIELD: u128 = 0xc200_0000_0000_0000_0000_0000_0000_0001;
    element << 1 ^ if element >> 127 == 1 { FIELD } else { 0 }
}

/// Parses a line of the memory map. Returns its address range if the range is readable and writable.
fn writable(line: &str) -> Option<(u64, u64)> {
    let (range, rest) = line.split_once(' ')?;
    let (from, to) = range.split_once('-')?;
    let kernel = ["[vvar]", "[vsyscall]", "[vdso]"].iter().any(|name| line.ends_with(name));
    let searchable = rest.starts_with("rw") && !kernel;
    searchable.then_some((u64::from_str_radix(from, 16).ok()?, u64::from_str_radix(to, 16).ok()?))
}

/// Returns the parts of a range whose pages are in memory or in swap. The other pages were never written.
fn written_parts(pages: &File, (from, to): (u64, u64)) -> Result<Vec<(u64, u64)>> {
    const PAGE: u64 = 4096;
    /// The bits for "page is in memory" and "page is in swap" (see admin-guide/mm/pagemap in the kernel documentation).
    const PRESENT_OR_SWAPPED: u64 = 0b11 << 62;
    let mut entries = vec![0; ((to - from) / PAGE * 8) as usize];
    pages.read_exact_at(&mut entries, from / PAGE * 8).context("cannot read the page map")?;
    let mut parts: Vec<(u64, u64)> = Vec::new();
    for (at, entry) in (from..to).step_by(PAGE as usize).zip(entries.as_chunks::<8>().0) {
        match parts.last_mut() {
            _ if u64::from_ne_bytes(*entry) & PRESENT_OR_SWAPPED == 0 => {}
            Some((_, end)) if *end == at => *end += PAGE,
            _ => parts.push((at, at + PAGE)),
        }
    }
    Ok(parts)
}

/// The first sixteen words of the key schedule of AES-256 (FIPS 197, section 5.2).
fn key_schedule(key: &[u8; KEY_BYTES]) -> [[u8; 4]; 16] {
    let mut words = [[0; 4]; 16];
    key.chunks(4).zip(&mut words).for_each(|(from, word)| word.copy_from_slice(from));
    for at in 8..16 {
        let [a, b, c, d] = words[at - 1];
        let mixed = match at {
            8 => [sbox(b) ^ 1, sbox(c), sbox(d), sbox(a)],
            12 => [a, b, c, d].map(sbox),
            _ => [a, b, c, d],
        };
        words[at] = std::array::from_fn(|byte| words[at - 8][byte] ^ mixed[byte]);
    }
    words
}

/// The substitution box: the inverse in GF(2^8), then an affine map.
fn sbox(byte: u8) -> u8 {
    let inverse = (0..=255).find(|other| gf_multiply(byte, *other) == 1).unwrap_or(0_u8);
    (0..5).fold(0x63, |sum, shift| sum ^ inverse.rotate_left(shift))
}

fn gf_multiply(mut left: u8, mut right: u8) -> u8 {
    let mut sum = 0;
    while right > 0 {
        if right & 1 == 1 {
            sum ^= left;
        }
        left = left << 1 ^ if left & 0x80 > 0 { 0x1b } else { 0 };
        right >>= 1;
    }
    sum
}

/// The example of FIPS 197, appendix A.3.
#[test]
fn key_schedule_and_tag_key_match_the_standards() -> Result<()> {
    let key = hex::decode("603deb1015ca71be2b73aef0857d77811f352c073b6108d72d9810a30914dff4")?;
    let words = key_schedule(key.as_slice().try_into()?);
    let expected = "9ba354118e6925afa51a8b5f2067fcdea8b09c1a93d194cdbe49846eb75d5b9a";
    assert_eq!(hex::encode(words[8..].concat()), expected);
    // The example of RFC 8452, appendix A.
    let element = |text: &str| anyhow::Ok(u128::from_le_bytes(hex::decode(text)?.as_slice().try_into()?));
    for (factor, product) in [
        ("01000000000000000000000000000000", "02000000000000000000000000000000"),
        ("9c98c04df9387ded828175a92ba652d8", "3931819bf271fada0503eb52574ca572"),
    ] {
        assert_eq!(multiply_by_x(element(factor)?), element(product)?);
    }

    Ok(())
}
