//! Reads objects and their metadata.
//!
//! A download reads the version and its list of blobs in one transaction. It then streams the chunks outside of any
//! transaction. This is safe because chunks never change, and a lease keeps them if the object is deleted meanwhile.
//! Conditions and ranges follow RFC 9110.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use elastickv_store::{MemoryCharge, Store};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::HeaderValue;

use super::listings::storage_class;
use super::locks;
use super::writes::STORED_HEADERS;
use crate::checksum::Checksum;
use crate::chunks::NO_RECORD;
use crate::encryption;
use crate::error::{Code, Error, Result};
use crate::payload::ByteStream;
use crate::request::{ReplyBody, S3Reply, S3Request, http_time, is_modified_since, quoted_etag};
use crate::settings::tags_document;
use crate::storage::{CHUNK_BYTES, Content, FoundObject, MAX_PARTS, ObjectKey, Part, matches_etag};
use crate::xml::element;

/// The bytes that a request asks for.
struct SelectedBytes {
    range: Range<u64>,
    /// The response has the status 206, even if the range covers the whole object.
    is_partial: bool,
    /// Set if a stored checksum covers exactly the range.
    checksum: Option<Checksum>,
}

impl FoundObject {
    /// Empty unless the object is the result of a multipart upload.
    fn parts(&self) -> &[Part] {
        match &self.content {
            Some(Content::Parts(parts)) if self.object.etag.parts > 0 => parts,
            _ => &[],
        }
    }
}

/// Evaluates the conditions of a read, whose headers begin with `prefix`. Returns the one that says "not modified".
pub fn check_conditions(
    request: &S3Request<'_>,
    prefix: &str,
    found: &FoundObject,
) -> Result<Option<String>> {
    let header = |name: &str| request.header(&format!("{prefix}{name}").to_ascii_lowercase());
    let matches = |name| header(name).map(|list| (name, matches_etag(list, &found.object)));
    let is_unmodified =
        |name| is_modified_since(header(name), found.modified_ms).map(|is_modified| (name, !is_modified));
    // A condition on the ETag replaces the one on the time.
    if let Some((name, false)) = matches("If-Match").or(is_unmodified("If-Unmodified-Since")) {
        return Err(Code::PreconditionFailed.detail("Condition", format!("{prefix}{name}")));
    }
    let unchanged = matches("If-None-Match").or(is_unmodified("If-Modified-Since"));
    Ok(unchanged.filter(|(_, is_unchanged)| *is_unchanged).map(|(name, _)| format!("{prefix}{name}")))
}

pub fn part_number(request: &S3Request<'_>) -> Result<Option<u16>> {
    let Some(text) = request.parameter("partNumber") else { return Ok(None) };
    let message = "Part number must be an integer between 1 and 10000, inclusive";
    match text.parse() {
        Ok(number @ 1..=MAX_PARTS) => Ok(Some(number)),
        _ => Err(Error::argument("partNumber", text, message)),
    }
}

/// Returns `None` unless the header is one valid range. The result may be empty, or end after the object.
pub fn parse_range(header: &str, size: u64) -> Option<Range<u64>> {
    match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", suffix) => Some(size.saturating_sub(suffix.parse().ok()?)..size),
        (first, "") => Some(first.parse().ok()?..size),
        (first, last) => {
            let start: u64 = first.parse().ok()?;
            let end = last.parse::<u64>().ok()?.saturating_add(1);
            (start < end).then_some(start..end)
        }
    }
}

impl SelectedBytes {
    fn whole(found: &FoundObject) -> Self {
        Self { range: 0..found.object.size, is_partial: false, checksum: Some(found.object.checksum.clone()) }
    }
}

fn select(request: &S3Request<'_>, found: &FoundObject) -> Result<SelectedBytes> {
    let is_unchanged =
        |validator: &str| matches_etag(validator, &found.object) || validator == http_time(found.modified_ms);
    match (part_number(request)?, request.header("range")) {
        (Some(_), Some(_)) => {
            Err(Code::InvalidRequest.with("Cannot specify both Range header and partNumber query parameter"))
        }
        (Some(number), None) => select_part(found, number),
        (None, Some(header)) if request.header("if-range").is_none_or(is_unchanged) => {
            select_range(found, header)
        }
        (None, _) => Ok(SelectedBytes::whole(found)),
    }
}

/// An object from a single upload counts as one part.
fn select_part(found: &FoundObject, number: u16) -> Result<SelectedBytes> {
    let parts = found.parts();
    if parts.is_empty() && number == 1 {
        return Ok(SelectedBytes { is_partial: found.object.size > 0, ..SelectedBytes::whole(found) });
    }
    let Some([earlier @ .., part]) = parts.get(..usize::from(number)) else {
        return Err(Code::InvalidPartNumber
            .detail("PartNumberRequested", number)
            .detail("ActualPartCount", parts.len().max(1)));
    };
    let start = earlier.iter().map(|part| part.blob.size).sum();
    let total = &found.object.checksum;
    let checksum = if total.parts > 0 { part.checksums.find(total.algorithm).cloned() } else { None };
    Ok(SelectedBytes { range: start..start + part.blob.size, is_partial: part.blob.size > 0, checksum })
}

/// A malformed header is ignored, but a range outside of the object is an error.
fn select_range(found: &FoundObject, header: &str) -> Result<SelectedBytes> {
    let size = found.object.size;
    let whole = SelectedBytes::whole(found);
    match parse_range(header, size).map(|range| range.start..range.end.min(size)) {
        None => Ok(whole),
        Some(range) if range.is_empty() => Err(Code::InvalidRange
            .detail("RangeRequested", header)
            .detail("ActualObjectSize", size)
            .header("content-range", format!("bytes */{size}"))),
        Some(range) if range == whole.range => Ok(SelectedBytes { is_partial: true, ..whole }),
        Some(range) => Ok(SelectedBytes { range, is_partial: true, checksum: None }),
    }
}

/// Streams a range of an object whose content was read.
pub fn open(
    request: &S3Request<'_>,
    key: &ObjectKey,
    found: FoundObject,
    range: Range<u64>,
) -> Result<ByteStream> {
    let parts = match found.content.ok_or(Code::InternalError)? {
        Content::Inline(bytes) if bytes.len() as u64 != found.object.size => {
            return Err(Code::InternalError.into());
        }
        Content::Inline(bytes) => {
            return Ok(Box::pin(stream::iter([Ok(bytes.slice(range.start as usize..range.end as usize))])));
        }
        Content::Parts(parts) => parts,
    };
    let chunks = &request.service.chunks;
    let blobs = parts.into_iter().map(|part| part.blob).collect();
    let lease = chunks.lease(key.shard(), found.id, NO_RECORD);
    let caller = request.caller.clone();
    let is_public = request.missing_grant.is_some();
    let store = request.store().clone();
    let charge = caller.is_none().then(|| reserve_for_stranger(&store, found.object.size)).transpose()?;
    let stream =
        chunks.read(key.bucket, blobs, range, lease, request.connection.transfer(), caller.is_some());
    Ok(Box::pin(stream.map(move |bytes| {
        if let Some(caller) = &caller {
            caller.check_still_allowed(&store)?;
        }
        if is_public && store.users().rules().allows_public_data == Some(false) {
            return Err(Code::AccessDenied.into());
        }
        // The connection can keep the last chunk after the end of the stream.
        Ok(Bytes::from_owner(Piece { bytes: bytes?, _charge: charge.clone() }))
    })))
}

/// A part of a download. It keeps the memory of an anonymous download reserved.
struct Piece {
    bytes: Bytes,
    _charge: Option<Arc<MemoryCharge>>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// An anonymous download holds up to two chunks. Such downloads get half of the memory for unauthenticated callers,
/// because the first request of each signed connection needs that memory too.
fn reserve_for_stranger(store: &Store, size: u64) -> Result<Arc<MemoryCharge>> {
    let account = store.memory().unauthenticated();
    let charge = account.reserve(size.min(2 * CHUNK_BYTES as u64) as usize)?;
    if account.quota().is_some_and(|quota| account.bytes() > quota / 2) {
        return Err(Code::SlowDown.with("Too many anonymous downloads are in progress."));
    }
    Ok(Arc::new(charge))
}

/// The stored headers, and those that the parameters `response-*` replace.
fn stored_headers(request: &S3Request<'_>, found: &FoundObject, mut reply: S3Reply) -> Result<S3Reply> {
    for (name, value) in
        found.object.attributes.headers.iter().filter(|(name, _)| !encryption::is_header(name))
    {
        reply.head = reply.head.header(name, &value[..]);
    }
    for name in STORED_HEADERS {
        let Some(value) = request.parameter(&format!("response-{name}")) else { continue };
        if request.caller.is_none() {
            return Err(Code::InvalidRequest
                .with("Request specific response headers cannot be used for anonymous GET requests."));
        }
        let value = HeaderValue::try_from(value)
            .map_err(|_| Error::argument(name, value, "The value is not valid in a header."))?;
        reply.head.headers_mut().ok_or(Code::InternalError)?.insert(name, value);
    }
    Ok(reply)
}

pub(crate) async fn get(request: &mut S3Request<'_>, with_body: bool) -> Result<S3Reply> {
    let found = request.find_object(with_body || request.parameter("partNumber").is_some()).await?;
    let object = &found.object;
    let reply = S3Reply::new(200)
        .header("etag", quoted_etag(&object.etag))
        .header("last-modified", http_time(found.modified_ms))
        .version(found.version);
    let mut reply = stored_headers(request, &found, reply)?;
    if check_conditions(request, "", &found)?.is_some() {
        return Ok(reply.status(304));
    }
    let SelectedBytes { range, is_partial, checksum } = select(request, &found)?;
    let wants_checksum =
        request.header("x-amz-checksum-mode").is_some_and(|mode| mode.eq_ignore_ascii_case("ENABLED"));
    if wants_checksum && let Some(checksum) = checksum {
        reply = reply.checksum(&checksum, object);
    }
    if request.missing_grant.is_none() {
        reply = locks::describe(reply, object.attributes.lock);
    }
    let content_range =
        is_partial.then(|| format!("bytes {}-{}/{}", range.start, range.end - 1, object.size));
    let shows_part_count = request.parameter("partNumber").is_some() && object.etag.parts > 0;
    let reply = reply
        .status(if is_partial { 206 } else { 200 })
        .header("accept-ranges", "bytes")
        .header("content-length", range.end - range.start)
        .header_if("content-range", content_range)
        .header_if("x-amz-mp-parts-count", shows_part_count.then_some(object.etag.parts))
        .header_if("x-amz-tagging-count", Some(object.attributes.tags.len()).filter(|count| *count > 0))
        .header_if("x-amz-storage-class", object.attributes.storage_class.as_ref())
        .expiration(found.expiration.as_ref())
        .encryption(request, &object.attributes);
    if !with_body {
        return Ok(reply);
    }
    Ok(S3Reply { body: download(request, found, range).await?, ..reply })
}

async fn download(request: &S3Request<'_>, found: FoundObject, range: Range<u64>) -> Result<ReplyBody> {
    let statistics = request.service.settings.statistics.clone();
    let count = move |bytes: &Bytes| {
        statistics.sent_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    };
    let is_inline = matches!(found.content, Some(Content::Inline(_)));
    let mut rest = open(request, &request.object(), found, range)?.inspect_ok(count);
    // After the head of the reply, an error can only close the connection. So read the first chunk before.
    let first = rest.try_next().await?.unwrap_or_default();
    if is_inline {
        return Ok(ReplyBody::Complete(first));
    }
    Ok(ReplyBody::Stream(Box::pin(stream::iter([Ok(first)]).chain(rest))))
}

pub(crate) async fn get_tags(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let found = request.find_object(false).await?;
    Ok(S3Reply::xml(&tags_document(&found.object.attributes.tags)).version(found.version))
}

pub(crate) async fn get_attributes(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let lists =
        request.headers.get_all("x-amz-object-attributes").into_iter().filter_map(|list| list.to_str().ok());
    let wanted = Vec::from_iter(lists.flat_map(|list| list.split(',')).map(str::trim));
    let found = request.find_object(wanted.contains(&"ObjectParts")).await?;
    let object = &found.object;
    let algorithm = object.checksum.algorithm;
    let number = |name| request.header(name).and_then(|text| text.parse::<usize>().ok());
    let after = number("x-amz-part-number-marker").unwrap_or(0);
    let limit = number("x-amz-max-parts").unwrap_or(1000).min(1000);
    let mut later = found.parts().iter().filter(|part| usize::from(part.number) > after);
    let shown = Vec::from_iter(later.by_ref().take(limit));
    let parts = element("ObjectParts")
        .with("PartsCount", object.etag.parts)
        .with("PartNumberMarker", after)
        .with("NextPartNumberMarker", shown.last().map_or(0, |part| part.number))
        .with("MaxParts", limit)
        .with("IsTruncated", later.next().is_some())
        .children(shown.iter().map(|part| {
            let entry = element("Part").with("PartNumber", part.number).with("Size", part.blob.size);
            entry.with_some(algorithm.element(), part.checksums.find(algorithm))
        }));
    let checksum = element("Checksum").with(algorithm.element(), object.checksum.to_base64());
    let mut result = element("GetObjectAttributesResponse")
        .with("ETag", object.etag.to_etag())
        .child(checksum.with("ChecksumType", object.checksum.kind()))
        .children((object.etag.parts > 0).then_some(parts))
        .with("StorageClass", storage_class(&object.attributes))
        .with("ObjectSize", object.size);
    result.children.retain(|child| wanted.contains(&&*child.name));
    Ok(S3Reply::xml(&result).header("last-modified", http_time(found.modified_ms)).version(found.version))
}
