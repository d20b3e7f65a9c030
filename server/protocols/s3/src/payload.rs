//! Decodes and checks the body of a request while it arrives. It buffers only a few kilobytes.
//!
//! A body has one of three framings: plain bytes, the file of an HTML form, or `aws-chunked`. The last one lets a client
//! sign and hash its data while it sends. Its chunks are not related to the stored chunks of a blob.
//!
//! ```text
//! SIZE[;chunk-signature=SIGNATURE] CRLF DATA CRLF     repeated; each signature also covers the previous one
//! 0[;chunk-signature=SIGNATURE] CRLF
//! [x-amz-checksum-ALGORITHM:VALUE CRLF]               the trailer
//! ```
//!
//! The bytes are trustworthy only after [`Payload::verify`]. So nothing may be published before.

use std::collections::BTreeMap;
use std::pin::Pin;

use aws_lc_rs::digest;
use bytes::{Buf, Bytes};
use elastickv_aws::ChunkVerifier;
use futures_util::{Stream, StreamExt};
use http::HeaderMap;
use memchr::memmem;

use crate::checksum::{Algorithm, Checksum, Checksums};
use crate::error::{Code, Error, Result};
use crate::request::header;

const MAX_LINE_BYTES: usize = 256;
const MAX_TRAILER_BYTES: usize = 2048;
/// The fields of a form before its file. The node reads them before it knows the client.
const MAX_FORM_BYTES: usize = 20 << 10;
const MAX_BOUNDARY_BYTES: usize = 70;

pub type ByteStream = Pin<Box<dyn Stream<Item = Result<Bytes>> + Send + Sync>>;

/// The body of a request, and what the client has declared about it.
#[derive(derive_more::Debug)]
#[debug("Payload")]
pub struct Payload {
    input: Input,
    framing: Framing,
    /// For a form, this is only an upper limit.
    pub length: Option<u64>,
    /// The number of decoded bytes so far.
    pub position: u64,
    /// The bounds for `position` at the end, from the policy of a form.
    pub size_limits: (u64, u64),
    content_md5: Option<Checksum>,
    sha256: Option<Vec<u8>>,
    /// The algorithm that the client has chosen.
    pub algorithm: Option<Algorithm>,
    checksum: Option<Checksum>,
    awaits_trailer: bool,
    /// The bytes come from another object, not from the client.
    is_copy: bool,
}

/// A buffered reader for the bytes from the network.
struct Input {
    /// `None` after the end.
    stream: Option<ByteStream>,
    buffer: Bytes,
    has_begun: bool,
}

enum Framing {
    Plain,
    Chunked(Box<Chunked>),
    /// The file of a form, which ends before this delimiter.
    File(Vec<u8>),
    Ended,
}

/// The encoding `aws-chunked`.
struct Chunked {
    verifier: Option<ChunkVerifier>,
    /// The rest of the current chunk.
    remaining: u64,
    hash: digest::Context,
    signature: String,
}

impl Input {
    /// Returns false at the end of the input.
    async fn read_more(&mut self) -> Result<bool> {
        self.has_begun = true;
        let Some(stream) = &mut self.stream else { return Ok(false) };
        let Some(more) = stream.next().await.transpose()? else {
            self.stream = None;
            return Ok(false);
        };
        self.buffer = if self.buffer.is_empty() { more } else { [&self.buffer[..], &more].concat().into() };
        Ok(true)
    }

    /// Returns between one and `limit` bytes, or `None` at the end.
    async fn take(&mut self, limit: u64) -> Result<Option<Bytes>> {
        while self.buffer.is_empty() {
            if !self.read_more().await? {
                return Ok(None);
            }
        }
        let count = usize::try_from(limit).unwrap_or(usize::MAX).min(self.buffer.len());
        Ok(Some(self.buffer.split_to(count)))
    }

    /// Consumes the delimiter too. Returns `None` unless it comes within `limit` bytes.
    async fn take_until(&mut self, delimiter: &[u8], limit: usize) -> Result<Option<Bytes>> {
        let mut taken = Vec::new();
        while taken.len() <= limit + delimiter.len() {
            if self.buffer.is_empty() && !self.read_more().await? {
                break;
            }
            // The delimiter may begin in the bytes that were already searched.
            let old_len = taken.len();
            let start = old_len.saturating_sub(delimiter.len());
            taken.extend(self.buffer.iter().take(MAX_LINE_BYTES));
            let (_, unsearched) = taken.split_at(start);
            if let Some(offset) = memmem::find(unsearched, delimiter) {
                let end = start + offset;
                self.buffer.advance(end + delimiter.len() - old_len);
                taken.truncate(end);
                return Ok((end <= limit).then(|| taken.into()));
            }
            self.buffer.advance(taken.len() - old_len);
        }
        Ok(None)
    }

    async fn line(&mut self) -> Result<String> {
        let line = self.take_until(b"\r\n", MAX_LINE_BYTES).await?.ok_or(Code::IncompleteBody)?;
        Ok(String::from_utf8_lossy(&line).into_owned())
    }
}

impl Chunked {
    /// Returns `None` after the last chunk, which is empty. A body that ends earlier is an error.
    async fn next(&mut self, input: &mut Input) -> Result<Option<Bytes>> {
        if self.remaining == 0 {
            let line = input.line().await?;
            let (size, extension) = line.split_once(';').unwrap_or((&line, ""));
            self.remaining = u64::from_str_radix(size, 16).map_err(|_| Code::IncompleteBody)?;
            extension.trim_start_matches("chunk-signature=").clone_into(&mut self.signature);
            if self.remaining == 0 {
                self.verify()?;
                return Ok(None);
            }
        }
        let data = input.take(self.remaining).await?.ok_or(Code::IncompleteBody)?;
        if self.verifier.is_some() {
            self.hash.update(&data);
        }
        self.remaining -= data.len() as u64;
        if self.remaining == 0 {
            if !input.line().await?.is_empty() {
                return Err(Code::IncompleteBody.into());
            }
            self.verify()?;
        }
        Ok(Some(data))
    }

    fn verify(&mut self) -> Result<()> {
        let Some(verifier) = &mut self.verifier else { return Ok(()) };
        let hash = std::mem::replace(&mut self.hash, digest::Context::new(&digest::SHA256)).finish();
        Ok(verifier.verify_chunk(hash.as_ref(), &self.signature)?)
    }

    /// Reads the rest of the body. Returns the checksum in its trailer.
    async fn finish(&mut self, input: &mut Input, algorithm: Option<Algorithm>) -> Result<Option<Checksum>> {
        while input.buffer.len() <= MAX_TRAILER_BYTES && input.read_more().await? {}
        let text = str::from_utf8(&input.buffer).ok().filter(|text| text.len() <= MAX_TRAILER_BYTES);
        let lines = text.ok_or(Code::MalformedTrailerError)?.lines();
        let trailers = BTreeMap::from_iter(
            lines
                .filter_map(|line| line.split_once(':'))
                .map(|(name, value)| (name.to_ascii_lowercase(), value.trim())),
        );
        let Some(algorithm) = algorithm else { return Ok(None) };
        let name = algorithm.header();
        let value = trailers.get(&name).ok_or(Code::MalformedTrailerError)?;
        if let Some(verifier) = &mut self.verifier {
            let signature = trailers.get("x-amz-trailer-signature").unwrap_or(&"");
            verifier.verify_trailers(&format!("{name}:{value}\n"), signature)?;
        }
        algorithm.decode(value).map(Some).ok_or_else(|| invalid_value(&name))
    }
}

impl Payload {
    pub fn new(stream: ByteStream, length: Option<u64>) -> Self {
        Self {
            input: Input { stream: Some(stream), buffer: Bytes::new(), has_begun: false },
            framing: Framing::Plain,
            length,
            position: 0,
            size_limits: (0, u64::MAX),
            content_md5: None,
            sha256: None,
            algorithm: None,
            checksum: None,
            awaits_trailer: false,
            is_copy: false,
        }
    }

    pub fn of_copy(source: ByteStream, length: u64) -> Self {
        Self { is_copy: true, ..Self::new(source, Some(length)) }
    }

    /// Reads the headers that describe the encoding and the hashes of the body.
    pub fn expect_hashes(&mut self, headers: &HeaderMap, verifier: Option<ChunkVerifier>) -> Result<()> {
        if let Some(text) = header(headers, "content-md5") {
            self.content_md5 = Some(Algorithm::Md5.decode(text).ok_or(Code::InvalidDigest)?);
        }
        let verifier = match header(headers, "x-amz-content-sha256") {
            None | Some("UNSIGNED-PAYLOAD") => return Ok(()),
            Some("STREAMING-UNSIGNED-PAYLOAD-TRAILER") => None,
            Some("STREAMING-AWS4-HMAC-SHA256-PAYLOAD" | "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER") => {
                verifier
            }
            Some(hash) => {
                let invalid = |_| Error::argument("x-amz-content-sha256", hash, "It is not a SHA-256 value.");
                self.sha256 = Some(hex::decode(hash).map_err(invalid)?);
                return Ok(());
            }
        };
        self.length = header(headers, "x-amz-decoded-content-length").and_then(|text| text.parse().ok());
        let hash = digest::Context::new(&digest::SHA256);
        self.framing =
            Framing::Chunked(Box::new(Chunked { verifier, remaining: 0, hash, signature: String::new() }));
        Ok(())
    }

    /// Reads the headers that name a checksum of the body.
    pub fn expect_checksum(&mut self, headers: &HeaderMap) -> Result<()> {
        let given = checksum_header(headers)?;
        if let Some((algorithm, text)) = given {
            self.checksum = Some(algorithm.decode(text).ok_or_else(|| invalid_value(&algorithm.header()))?);
        }
        let trailer = header(headers, "x-amz-trailer").map(str::to_ascii_lowercase);
        let trailer =
            trailer.map(|name| Algorithm::parse(name.trim_start_matches("x-amz-checksum-"))).transpose()?;
        if given.is_some() && trailer.is_some() {
            return Err(several_checksums());
        }
        self.awaits_trailer = trailer.is_some();
        self.algorithm = trailer.or(given.map(|(algorithm, _)| algorithm));
        Ok(())
    }

    /// Reads the fields of a form up to its file, whose name replaces `${filename}`. The names are in lower case.
    pub(crate) async fn read_form(&mut self, content_type: &str) -> Result<BTreeMap<String, String>> {
        let boundary =
            content_type.strip_prefix("multipart/form-data").and_then(|rest| parameter(rest, "boundary"));
        let boundary =
            boundary.filter(|text| text.len() <= MAX_BOUNDARY_BYTES).ok_or(Code::MalformedPOSTRequest)?;
        let delimiter = format!("\r\n--{boundary}").into_bytes();
        // With this line break, the first boundary looks like all others.
        self.input.buffer = Bytes::from_static(b"\r\n");
        let mut budget = MAX_FORM_BYTES;
        let mut take_until = async |delimiter: &[u8]| {
            let taken = self.input.take_until(delimiter, budget).await?;
            let code = if self.input.stream.is_some() {
                Code::MaxPostPreDataLengthExceeded
            } else {
                Code::MalformedPOSTRequest
            };
            let taken = taken.ok_or(code)?;
            budget -= taken.len();
            String::from_utf8(taken.into()).map_err(|_| Error::from(Code::MalformedPOSTRequest))
        };
        take_until(&delimiter).await?;
        let mut fields = BTreeMap::<String, String>::new();
        loop {
            let head = take_until(b"\r\n\r\n").await?;
            let disposition =
                head.lines().find(|line| line.to_ascii_lowercase().starts_with("content-disposition"));
            let disposition = disposition.ok_or(Code::MalformedPOSTRequest)?;
            let name = parameter(disposition, "name").ok_or(Code::MalformedPOSTRequest)?.to_ascii_lowercase();
            if name == "file" {
                let file =
                    parameter(disposition, "filename").and_then(|path| path.rsplit(['/', '\\']).next());
                if let Some(key) = fields.get_mut("key") {
                    *key = key.replacen("${filename}", file.unwrap_or_default(), 1);
                }
                self.framing = Framing::File(delimiter);
                return Ok(fields);
            }
            fields.insert(name, take_until(&delimiter).await?);
        }
    }

    /// Returns some decoded bytes, or `None` after all of them.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>> {
        let data = match &mut self.framing {
            Framing::Ended => return Ok(None),
            Framing::Plain => self.input.take(u64::MAX).await?,
            Framing::Chunked(chunked) => chunked.next(&mut self.input).await?,
            Framing::File(delimiter) => next_of_file(&mut self.input, delimiter).await?,
        };
        match &data {
            Some(data) => self.advance(data.len())?,
            None => self.finish().await?,
        }
        Ok(data)
    }

    /// Counts decoded bytes, and checks that the body is not too long.
    fn advance(&mut self, bytes: usize) -> Result<()> {
        self.position += bytes as u64;
        if self.length.is_some_and(|length| self.position > length) {
            return Err(Code::IncompleteBody.into());
        }
        let (_, max) = self.size_limits;
        if self.position > max {
            return Err(Code::EntityTooLarge.detail("MaxSizeAllowed", max));
        }
        Ok(())
    }

    /// Reads the trailer, and checks that the body is not too short.
    async fn finish(&mut self) -> Result<()> {
        if let Framing::Chunked(chunked) = &mut self.framing {
            let algorithm = if self.awaits_trailer { self.algorithm } else { None };
            if let Some(checksum) = chunked.finish(&mut self.input, algorithm).await? {
                self.checksum = Some(checksum);
            }
        }
        let is_form = matches!(self.framing, Framing::File(_));
        if !is_form && self.length.is_some_and(|length| self.position < length) {
            return Err(Code::IncompleteBody.into());
        }
        let (min, _) = self.size_limits;
        if self.position < min {
            return Err(Code::EntityTooSmall.detail("MinSizeAllowed", min));
        }
        self.framing = Framing::Ended;
        Ok(())
    }

    /// The checksums that [`Self::verify`] needs.
    pub fn algorithms(&self) -> impl Iterator<Item = Algorithm> + use<> {
        let md5 = self.content_md5.as_ref().map(|_| Algorithm::Md5);
        [md5, self.sha256.as_ref().map(|_| Algorithm::Sha256), self.algorithm].into_iter().flatten()
    }

    /// Compares the checksums of the complete body with those of the client.
    pub fn verify(&self, found: &Checksums) -> Result<()> {
        if let Some(hash) = &self.sha256
            && found.get(Algorithm::Sha256)?.bytes != *hash
        {
            return Err(Code::XAmzContentSHA256Mismatch.into());
        }
        if self.content_md5.is_some() && found.find(Algorithm::Md5) != self.content_md5.as_ref() {
            return Err(Code::BadDigest.into());
        }
        match (self.algorithm, &self.checksum) {
            (Some(_), None) => Err(Code::MalformedTrailerError.into()),
            (Some(algorithm), Some(given)) if found.get(algorithm)? != given => {
                Err(wrong_checksum(algorithm))
            }
            _ => Ok(()),
        }
    }

    /// Whether a client that has sent `Expect: 100-continue` was asked for the body.
    pub fn has_begun(&self) -> bool {
        self.input.has_begun
    }

    /// Reads and drops the rest of the request.
    pub(crate) async fn discard(&mut self) {
        while !self.is_copy && matches!(self.input.take(u64::MAX).await, Ok(Some(_))) {}
    }
}

async fn next_of_file(input: &mut Input, delimiter: &[u8]) -> Result<Option<Bytes>> {
    loop {
        // The last bytes may be the beginning of the delimiter.
        match memmem::find(&input.buffer, delimiter) {
            Some(0) => return Ok(None),
            Some(end) => return Ok(Some(input.buffer.split_to(end))),
            None if input.buffer.len() > delimiter.len() => {
                return Ok(Some(input.buffer.split_to(input.buffer.len() - delimiter.len())));
            }
            None if input.read_more().await? => {}
            None => return Err(Code::MalformedPOSTRequest.into()),
        }
    }
}

/// The value of `; name=value` or `; name="value"` in a header.
fn parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let mut starts = header.match_indices(';').filter_map(|(at, _)| header.get(at + 1..));
    let value = starts.find_map(|rest| rest.trim_start().strip_prefix(name)?.strip_prefix('='))?;
    value.strip_prefix('"').map_or_else(|| value.split(';').next(), |quoted| quoted.split('"').next())
}

/// The header `x-amz-checksum-ALGORITHM`.
pub fn checksum_header(headers: &HeaderMap) -> Result<Option<(Algorithm, &str)>> {
    let named = headers
        .iter()
        .filter_map(|(name, value)| Some((name.as_str().strip_prefix("x-amz-checksum-")?, value)));
    let mut found = named.filter(|(name, _)| !["algorithm", "mode", "type"].contains(name));
    match (found.next(), found.next()) {
        (Some((name, value)), None) => {
            let algorithm = Algorithm::parse(name)?;
            let text = value.to_str().map_err(|_| invalid_value(&algorithm.header()))?;
            Ok(Some((algorithm, text)))
        }
        (None, _) => Ok(None),
        _ => Err(several_checksums()),
    }
}

pub fn wrong_checksum(algorithm: Algorithm) -> Error {
    Code::BadDigest.with(format!("The {algorithm} you specified did not match the calculated checksum."))
}

fn several_checksums() -> Error {
    Code::InvalidRequest
        .with("Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed.")
}

fn invalid_value(header: &str) -> Error {
    Code::InvalidRequest.with(format!("Value for {header} header is invalid."))
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, stream};

    use super::*;
    use crate::checksum::Hashers;

    /// The body arrives in pieces of one byte.
    fn payload(body: &str) -> Payload {
        let pieces = Vec::from_iter(body.bytes().map(|byte| Ok(Bytes::from(vec![byte]))));
        Payload::new(Box::pin(stream::iter(pieces)), None)
    }

    fn read(mut payload: Payload) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while let Some(more) = payload.next().now_or_never().unwrap()? {
            bytes.extend(more);
        }
        let mut hashers = Hashers::new(payload.algorithms());
        hashers.update(&bytes);
        payload.verify(&hashers.finish())?;
        Ok(bytes)
    }

    #[test]
    fn a_chunked_body_is_complete_only_with_its_last_chunk_and_its_trailer() {
        let body = "4\r\n1234\r\n5\r\n56789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==";
        let headers = [
            ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
            ("x-amz-trailer", "x-amz-checksum-crc32"),
        ];
        let headers = HeaderMap::from_iter(
            headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())),
        );
        let decode = |body: &str| {
            let mut payload = payload(body);
            payload.expect_hashes(&headers, None)?;
            payload.expect_checksum(&headers)?;
            read(payload)
        };
        assert_eq!(decode(body).unwrap(), b"123456789");
        assert!((0..body.len()).all(|end| decode(&body[..end]).is_err()));
        assert_eq!(decode(&body.replace("1234", "1235")).unwrap_err().code, Code::BadDigest);
    }

    #[test]
    fn the_file_of_a_form_ends_only_at_the_boundary() {
        let field = |head: &str, value: &str| {
            format!("--b1\r\nContent-Disposition: form-data; {head}\r\n\r\n{value}\r\n")
        };
        let form = field("name=Key", "a/${filename}")
            + &field("filename=\"x;y\"; name=\"file\"", "1\r\n--b2")
            + "--b1";
        let decode = |form: &str| {
            let mut payload = payload(form);
            let fields = payload.read_form("multipart/form-data; boundary=b1").now_or_never().unwrap()?;
            read(payload).map(|file| (fields["key"].clone(), file))
        };
        assert_eq!(decode(&form), Ok(("a/x;y".to_owned(), b"1\r\n--b2".to_vec())));
        assert!((0..form.len()).all(|end| decode(&form[..end]).is_err()));
    }
}
