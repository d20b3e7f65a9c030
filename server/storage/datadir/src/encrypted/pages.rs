//! A file that is encrypted in pages of 4 KiB. Only the last page may be shorter.
//!
//! ```text
//! page   "EKV" e1 ‖ key id u32 ‖ salt 16 ‖ ciphertext ‖ nonce 8 ‖ tag 16
//! ```
//!
//! All pages of a file have the same header, so any intact page opens the file. The layer does not notice that pages
//! are missing at the end, because each format inside it does.

use std::io;
use std::path::Path;
use std::sync::Arc;

use elastickv_crypto::{FileKey, FileSeal, FileSecret};
use elastickv_keyring::FileKeys;
use elastickv_sys::files::{File, Files, OpenMode, is_damage};
use elastickv_sys::random::SharedRandom;
use elastickv_types::KeyId;
use parking_lot::Mutex;

/// No other format of a store or a snapshot begins with these bytes.
const MAGIC: [u8; 4] = *b"EKV\xe1";
/// The content may come from a forged file, so the file counts as not encrypted. See [`FileKeys::is_provisional`].
const PROVISIONAL_MAGIC: [u8; 4] = *b"EKV\xe2";
const PAGE_BYTES: usize = 4096;
const HEADER_BYTES: usize = 24;
const OVERHEAD_BYTES: usize = HEADER_BYTES + size_of::<FileSeal>();
pub(super) const CONTENT_BYTES: usize = PAGE_BYTES - OVERHEAD_BYTES;
/// A file is unreadable if none of its first pages is intact.
const SEARCHED_PAGES: u64 = 8;
/// Limits the buffer of one system call.
const PAGES_PER_CALL: usize = 256;

type Header = [u8; HEADER_BYTES];

struct PageCipher {
    header: Header,
    key: FileKey,
}

#[derive(derive_more::Debug)]
#[debug("PagedFile({inner:?})")]
pub(super) struct PagedFile {
    inner: Arc<dyn File>,
    /// `None` if the file is not authentic. Each read then fails.
    cipher: Option<PageCipher>,
    random: SharedRandom,
    /// The end of the last write, and the content of its page up to there.
    last_write: Mutex<(u64, Vec<u8>)>,
}

fn not_authentic() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a page is not authentic")
}

fn named_key(page: &[u8]) -> Option<KeyId> {
    let rest = page.strip_prefix(&MAGIC).or(page.strip_prefix(&PROVISIONAL_MAGIC))?;
    KeyId::from_u32(u32::from_be_bytes(*rest.first_chunk()?))
}

/// Fails for an empty file. A provisional file has no key here.
pub(super) fn key_of(files: &dyn Files, path: &Path) -> io::Result<Option<KeyId>> {
    let mut start = [0; MAGIC.len() + size_of::<u32>()];
    files.open(path, OpenMode::Read)?.read_exact_at(&mut start, 0)?;
    Ok(named_key(&start).filter(|_| start.starts_with(&MAGIC)))
}

/// The result is shorter at the end of the file.
fn read_pages(file: &dyn File, first: u64, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; count * PAGE_BYTES];
    let mut done = 0;
    while let Some(rest) = bytes.get_mut(done..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, first * PAGE_BYTES as u64 + done as u64) {
            Ok(0) => break,
            Ok(read) => done += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.truncate(done);
    Ok(bytes)
}

/// The number of the page that contains an offset, and the offset in its content.
fn locate(offset: u64) -> (u64, usize) {
    (offset / CONTENT_BYTES as u64, (offset % CONTENT_BYTES as u64) as usize)
}

impl PageCipher {
    fn new(header: Header, secret: &FileSecret, context: &[u8]) -> Self {
        Self { header, key: secret.key(&[context, &header].concat()) }
    }

    /// Decrypts in place. Returns the content if it is authentic.
    fn decrypt<'p>(&self, number: u64, page: &'p mut [u8]) -> Option<&'p [u8]> {
        let (header, rest) = page.split_first_chunk_mut()?;
        let (content, seal) = rest.split_last_chunk_mut()?;
        let is_authentic =
            *header == self.header && self.key.decrypt(number.try_into().ok()?, &[], content, seal);
        is_authentic.then_some(content)
    }
}

impl PagedFile {
    fn new(inner: Arc<dyn File>, cipher: Option<PageCipher>, random: SharedRandom) -> Self {
        Self { inner, cipher, random, last_write: Mutex::default() }
    }

    pub(super) fn create(
        inner: Arc<dyn File>,
        key: KeyId,
        secret: &FileSecret,
        context: &[u8],
        is_provisional: bool,
        random: SharedRandom,
    ) -> Self {
        let magic = if is_provisional { PROVISIONAL_MAGIC } else { MAGIC };
        let mut header = [0; HEADER_BYTES];
        header.copy_from_slice(&[&magic[..], &key.get().to_be_bytes(), &random.bytes16()].concat());
        Self::new(inner, Some(PageCipher::new(header, secret, context)), random)
    }

    /// Returns the file itself if it is not encrypted, and the node still accepts that.
    pub(super) fn open(
        inner: Arc<dyn File>,
        keys: &FileKeys,
        context: &[u8],
        random: SharedRandom,
    ) -> io::Result<Arc<dyn File>> {
        let mut looks_encrypted = false;
        let mut read_error = None;
        let searched_pages = if keys.current_key().is_some() { SEARCHED_PAGES } else { 0 };
        for number in 0..searched_pages {
            let mut page = match read_pages(&*inner, number, 1) {
                Ok(page) if page.is_empty() => break,
                Err(error) if is_damage(&error) => {
                    read_error = Some(error);
                    continue;
                }
                page => page?,
            };
            let (Some(key), Some(&header)) = (named_key(&page), page.first_chunk()) else { continue };
            // In a file without encryption, a client may have chosen the bytes of a later page.
            looks_encrypted |= number == 0;
            let Some(secret) = keys.secret(key).map_err(io::Error::other)? else { continue };
            let cipher = PageCipher::new(header, &secret, context);
            if cipher.decrypt(number, &mut page).is_some() {
                let is_accepted = header.starts_with(&MAGIC) || keys.use_plaintext();
                return Ok(Arc::new(Self::new(inner, is_accepted.then_some(cipher), random)));
            }
        }
        // The unread pages may be authentic.
        if let Some(error) = read_error {
            return Err(error);
        }
        if !looks_encrypted && !inner.is_empty()? && keys.use_plaintext() {
            return Ok(inner);
        }
        Ok(Arc::new(Self::new(inner, None, random)))
    }

    /// The content of the page of `offset`, up to that offset.
    fn content_before(&self, offset: u64) -> io::Result<Vec<u8>> {
        let mut content = vec![0; locate(offset).1];
        let start = offset - content.len() as u64;
        self.read_exact_at(&mut content, start).map(|()| content)
    }

    fn write_pages(&self, first: u64, content: &[u8]) -> io::Result<()> {
        let cipher = self.cipher.as_ref().ok_or_else(not_authentic)?;
        let random = self.random.u64().to_be_bytes();
        let mut pages = Vec::with_capacity(content.len().div_ceil(CONTENT_BYTES) * PAGE_BYTES);
        for (number, part) in (first..).zip(content.chunks(CONTENT_BYTES)) {
            let number = number.try_into().map_err(|_| io::ErrorKind::FileTooLarge)?;
            pages.extend_from_slice(&cipher.header);
            let start = pages.len();
            pages.extend_from_slice(part);
            let seal = cipher.key.encrypt(number, random, &[], pages.split_at_mut(start).1);
            pages.extend_from_slice(&seal);
        }
        self.inner.write_all_at(&pages, first * PAGE_BYTES as u64)
    }
}

impl File for PagedFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let cipher = self.cipher.as_ref().ok_or_else(not_authentic)?;
        let (first, mut skipped) = locate(offset);
        let count = (skipped + bytes.len()).div_ceil(CONTENT_BYTES).min(PAGES_PER_CALL);
        let mut pages = read_pages(&*self.inner, first, count)?;
        let mut done = 0;
        for (number, page) in (first..).zip(pages.chunks_mut(PAGE_BYTES)) {
            let content = cipher.decrypt(number, page).ok_or_else(not_authentic)?;
            let mut wanted = content.get(std::mem::take(&mut skipped)..).unwrap_or_default();
            done += io::Read::read(&mut wanted, bytes.split_at_mut(done).1)?;
        }
        Ok(done)
    }

    /// Files are written from front to back. So the content after the end of this write may be lost.
    fn write_all_at(&self, bytes: &[u8], mut offset: u64) -> io::Result<()> {
        let mut last_write = self.last_write.lock();
        let mut content =
            if last_write.0 == offset { last_write.1.clone() } else { self.content_before(offset)? };
        for part in bytes.chunks(PAGES_PER_CALL * CONTENT_BYTES) {
            content.extend_from_slice(part);
            self.write_pages(locate(offset).0, &content)?;
            offset += part.len() as u64;
            content = content.split_off(content.len() - locate(offset).1);
        }
        *last_write = (offset, content);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let stored = self.inner.len()?;
        let last = (stored % PAGE_BYTES as u64).saturating_sub(OVERHEAD_BYTES as u64);
        Ok(stored / PAGE_BYTES as u64 * CONTENT_BYTES as u64 + last)
    }

    /// Can only cut a file at the end of the last write.
    fn set_len(&self, len: u64) -> io::Result<()> {
        if len != self.last_write.lock().0 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.inner.set_len(len + len.div_ceil(CONTENT_BYTES as u64) * OVERHEAD_BYTES as u64)
    }

    fn allocate(&self, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()
    }

    fn page_bytes(&self) -> usize {
        CONTENT_BYTES
    }
}
