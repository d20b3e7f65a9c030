//! Reads objects and their metadata.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::HeaderValue;

use super::listings::storage_class;
use super::writes::STORED_HEADERS;
use crate::checksum::Checksum;
use crate::error::{Code, Error, Result};
use crate::payload::ByteStream;
use crate::request::{Reply, ReplyBody, Request, http_time, is_modified_since, quoted_etag};
use crate::settings::tags_document;
use crate::storage::{Content, FoundObject, MAX_PARTS, ObjectKey, Part, matches_etag};
use crate::xml::element;

/// The bytes that a request asks for.
struct Selection {
    range: Range<u64>,
    is_partial: bool,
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
pub fn check_conditions(request: &Request<'_>, prefix: &str, found: &FoundObject) -> Result<Option<String>> {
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

pub fn part_number(request: &Request<'_>) -> Result<Option<u16>> {
    let parse = |text: &str| {
        let invalid = || {
            Error::argument(
                "partNumber",
                text,
                "Part number must be an integer between 1 and 10000, inclusive",
            )
        };
        text.parse().ok().filter(|number| (1..=MAX_PARTS).contains(number)).ok_or_else(invalid)
    };
    request.parameter("partNumber").map(parse).transpose()
}

/// Returns `None` unless the header is one valid range. The result may be empty, or end after the object.
pub fn parse_range(header: &str, size: u64) -> Option<Range<u64>> {
    match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", suffix) => Some(size.saturating_sub(suffix.parse().ok()?)..size),
        (first, "") => Some(first.parse().ok()?..size),
        (first, last) => {
            Some(first.parse().ok()?..last.parse::<u64>().ok()?.saturating_add(1)).filter(|it| !it.is_empty())
        }
    }
}

fn select(request: &Request<'_>, found: &FoundObject) -> Result<Selection> {
    let size = found.object.size;
    let whole =
        Selection { range: 0..size, is_partial: false, checksum: Some(found.object.checksum.clone()) };
    if let Some(number) = part_number(request)? {
        if request.header("range").is_some() {
            return Err(
                Code::InvalidRequest.with("Cannot specify both Range header and partNumber query parameter")
            );
        }
        let Some((part, earlier)) = found.parts().get(..number.into()).and_then(<[Part]>::split_last) else {
            let count = found.parts().len().max(1);
            let missing = || {
                Code::InvalidPartNumber.detail("PartNumberRequested", number).detail("ActualPartCount", count)
            };
            return if number == 1 {
                Ok(Selection { is_partial: size > 0, ..whole })
            } else {
                Err(missing())
            };
        };
        let start = earlier.iter().map(|part| part.blob.size).sum();
        let Checksum { algorithm, parts, .. } = found.object.checksum;
        let checksum = part.checksums.find(algorithm).filter(|_| parts > 0).cloned();
        return Ok(Selection {
            range: start..start + part.blob.size,
            is_partial: part.blob.size > 0,
            checksum,
        });
    }
    let is_same = |it: &str| matches_etag(it, &found.object) || it == http_time(found.modified_ms);
    let header = request
        .header("range")
        .filter(|_| request.header("if-range").is_none_or(is_same))
        .unwrap_or_default();
    match parse_range(header, size).map(|range| range.start..range.end.min(size)) {
        None => Ok(whole),
        Some(range) if range.is_empty() => Err(Code::InvalidRange
            .detail("RangeRequested", header)
            .detail("ActualObjectSize", size)
            .header("content-range", format!("bytes */{size}"))),
        Some(range) if range == whole.range => Ok(Selection { is_partial: true, ..whole }),
        Some(range) => Ok(Selection { range, is_partial: true, checksum: None }),
    }
}

/// Streams a range of an object whose content was read.
pub fn open(
    request: &Request<'_>,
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
    let lease = chunks.lease(key.shard(), found.id, 0);
    let (caller, store) = (request.caller.clone(), request.store().clone());
    let stream = chunks.read(key.bucket, blobs, range, lease, request.connection.transfer());
    Ok(Box::pin(
        stream
            .map(move |bytes| caller.as_ref().map_or(Ok(()), |it| it.check_still_allowed(&store)).and(bytes)),
    ))
}

/// The stored headers, and those that the parameters `response-*` replace.
fn stored_headers(request: &Request<'_>, found: &FoundObject, mut reply: Reply) -> Result<Reply> {
    for (name, value) in &found.object.attributes.headers {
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

pub async fn get(request: &mut Request<'_>, with_body: bool) -> Result<Reply> {
    let found = request.find_object(with_body || request.parameter("partNumber").is_some()).await?;
    let object = &found.object;
    let reply = Reply::new(200)
        .header("etag", quoted_etag(&object.etag))
        .header("last-modified", http_time(found.modified_ms))
        .version(found.version);
    let reply = stored_headers(request, &found, reply)?;
    if check_conditions(request, "", &found)?.is_some() {
        return Ok(reply.status(304));
    }
    let Selection { range, is_partial, checksum } = select(request, &found)?;
    let checksum = checksum.filter(|_| {
        request.header("x-amz-checksum-mode").is_some_and(|it| it.eq_ignore_ascii_case("ENABLED"))
    });
    let reply = checksum
        .iter()
        .fold(reply, |reply, checksum| reply.checksum(checksum, object))
        .status(if is_partial { 206 } else { 200 })
        .header("accept-ranges", "bytes")
        .header("content-length", range.end - range.start)
        .header_if(
            "content-range",
            is_partial.then(|| format!("bytes {}-{}/{}", range.start, range.end - 1, object.size)),
        )
        .header_if(
            "x-amz-mp-parts-count",
            request.parameter("partNumber").and(Some(object.etag.parts).filter(|count| *count > 0)),
        )
        .header_if("x-amz-tagging-count", Some(object.attributes.tags.len()).filter(|count| *count > 0))
        .header_if("x-amz-storage-class", object.attributes.storage_class.as_ref())
        .encryption(object.attributes.is_encrypted);
    if !with_body {
        return Ok(reply);
    }
    let statistics = request.service.settings.statistics.clone();
    let count =
        move |bytes: &Bytes| _ = statistics.sent_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    let is_inline = matches!(found.content, Some(Content::Inline(_)));
    let mut rest = open(request, &request.object(), found, range)?.inspect_ok(count);
    // After the head of the reply, an error can only close the connection.
    let first = rest.try_next().await?.unwrap_or_default();
    let body = if is_inline {
        ReplyBody::Complete(first)
    } else {
        ReplyBody::Stream(Box::pin(stream::iter([Ok(first)]).chain(rest)))
    };
    Ok(Reply { body, ..reply })
}

pub async fn get_tags(request: &mut Request<'_>) -> Result<Reply> {
    let found = request.find_object(false).await?;
    Ok(Reply::xml(&tags_document(&found.object.attributes.tags)).version(found.version))
}

pub async fn get_attributes(request: &mut Request<'_>) -> Result<Reply> {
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
    Ok(Reply::xml(&result).header("last-modified", http_time(found.modified_ms)).version(found.version))
}
