//! Multipart uploads: a client uploads parts in any order, and then names the parts that form the object.
//!
//! Each part is a blob. The completion neither copies nor reads their data. It stores the list of parts as the content
//! of the object, and derives the checksum of the object from the checksums of the parts.

use std::collections::BTreeMap;

use elastickv_sys::task;

use super::acl::owner;
use super::listings::storage_class;
use super::writes::CopySource;
use super::{LIST_BYTES, reads, writes};
use crate::checksum::{Algorithm, Checksum, kind_name};
use crate::encryption::{CIPHER_HEADER, DEFAULT_CIPHER};
use crate::error::{Code, Error, Result};
use crate::events::EventOrigin;
use crate::payload::{checksum_header, wrong_checksum};
use crate::request::{S3Reply, S3Request, quoted_etag, url_encoded, xml_time};
use crate::settings::EventKind;
use crate::storage::{
    AbortUpload, CreateUpload, FoundObject, FoundParts, Id, ListParts, MAX_PARTS, NewContent, Object, Part,
    PutObject, PutPart, Upload,
};
use crate::xml::{Element, element, malformed};

/// The last part of an object may be smaller.
const MIN_PART_BYTES: u64 = 5 << 20;
const MAX_LISTED_PARTS: usize = 1000;

pub fn parse_upload_id(text: &str) -> Result<Id> {
    hex::FromHex::from_hex(text).map_err(|_| Code::NoSuchUpload.into())
}

fn upload_id(request: &S3Request<'_>) -> Result<Id> {
    parse_upload_id(request.parameter("uploadId").ok_or(Code::NoSuchUpload)?)
}

pub(crate) async fn create(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let algorithm = request.header("x-amz-checksum-algorithm").map(Algorithm::parse).transpose()?;
    let may_compose = algorithm.is_some_and(|algorithm| algorithm != Algorithm::Crc64nvme);
    let is_composite = match request.header("x-amz-checksum-type") {
        None => may_compose,
        Some("COMPOSITE") if may_compose => true,
        Some("FULL_OBJECT") if algorithm.and_then(Algorithm::crc).is_some() => false,
        Some(kind) => {
            return Err(Code::InvalidRequest
                .with(format!("The {kind} checksum type cannot be used with this checksum algorithm.")));
        }
    };
    request.check_quota(0)?;
    let attributes = writes::attributes(request).await?;
    let random = request.service.port.random.bytes16();
    let id = request
        .write(CreateUpload {
            object: request.object(),
            random,
            attributes: attributes.clone(),
            algorithm,
            is_composite,
        })
        .await?;
    let result =
        element("InitiateMultipartUploadResult").with("Bucket", &request.bucket).with("Key", &request.key);
    Ok(S3Reply::xml(&result.with("UploadId", hex::encode(id)))
        .header_if("x-amz-checksum-algorithm", algorithm)
        .header_if("x-amz-checksum-type", algorithm.map(|_| kind_name(is_composite)))
        .encryption(request, &attributes))
}

/// Also returns the checksum that the client has chosen.
async fn store_part(request: &mut S3Request<'_>) -> Result<(Part, Option<Checksum>)> {
    let number = reads::part_number(request)?
        .ok_or_else(|| Error::argument("partNumber", "", "The part number is missing."))?;
    let object = request.object();
    let upload = upload_id(request)?;
    let grace_ms = request.grace_ms();
    let commit = |part| Ok(PutPart { object, upload, part: Part { number, ..part }, grace_ms });
    let (part, algorithm) =
        writes::store_blob(request, Some(upload), request.payload.algorithm, commit).await?;
    let checksum = algorithm.and_then(|algorithm| part.checksums.find(algorithm)).cloned();
    Ok((part, checksum))
}

fn part_etag(part: &Part) -> Result<String> {
    part.checksums.get(Algorithm::Md5).map(quoted_etag)
}

pub(crate) async fn put_part(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let (part, checksum) = store_part(request).await?;
    let mut reply = S3Reply::new(200)
        .header("etag", part_etag(&part)?)
        .header_if(CIPHER_HEADER, request.store().encrypts_new_data().then_some(DEFAULT_CIPHER));
    if let Some(checksum) = checksum {
        reply = reply.header(&checksum.algorithm.header(), checksum);
    }
    Ok(reply)
}

pub(crate) async fn copy_part(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let CopySource { key: source, found, .. } = writes::find_source(request).await?;
    let source_version = found.version;
    let size = found.object.size;
    let mut range = 0..size;
    if let Some(header) = request.header("x-amz-copy-source-range") {
        let invalid = |text: String| Error::argument("x-amz-copy-source-range", header, text);
        let has_both_ends = !header.ends_with('-') && !header.contains("=-");
        range = reads::parse_range(header, size).filter(|_| has_both_ends).ok_or_else(|| {
            invalid("The x-amz-copy-source-range value must be of the form bytes=first-last".to_owned())
        })?;
        if range.end > size {
            return Err(invalid(format!("Range specified is not valid for source object of size: {size}")));
        }
    }
    writes::read_from(request, &source, found, range).await?;
    let (part, checksum) = store_part(request).await?;
    let mut result = element("CopyPartResult")
        .with("LastModified", xml_time(part.modified_ms))
        .with("ETag", part_etag(&part)?);
    if let Some(checksum) = checksum {
        result = result.with(checksum.algorithm.element(), checksum);
    }
    Ok(S3Reply::xml(&result).header_if("x-amz-copy-source-version-id", source_version))
}

pub(crate) async fn abort(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let upload = upload_id(request)?;
    request.write(AbortUpload { object: request.object(), upload, grace_ms: request.grace_ms() }).await?;
    Ok(S3Reply::new(204))
}

pub(crate) async fn list_parts(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let after = request.count("part-number-marker")?.unwrap_or(0).try_into().unwrap_or(MAX_PARTS);
    let limit = request.count("max-parts")?.unwrap_or(MAX_LISTED_PARTS).min(MAX_LISTED_PARTS);
    let list = ListParts { object: request.object(), upload: upload_id(request)?, after, limit };
    let FoundParts { upload, parts, is_truncated } = request.read(list).await?;
    let entry = |part: &Part| {
        let entry =
            element("Part").with("PartNumber", part.number).with("LastModified", xml_time(part.modified_ms));
        let entry = entry.with("ETag", part_etag(part)?).with("Size", part.blob.size);
        Ok(match upload.algorithm {
            Some(algorithm) => entry.with_some(algorithm.element(), part.checksums.find(algorithm)),
            None => entry,
        })
    };
    let result = element("ListPartsResult")
        .with("Bucket", &request.bucket)
        .with("Key", &request.key)
        .with("UploadId", hex::encode(upload.id))
        .children([owner("Initiator"), owner("Owner")])
        .with("StorageClass", storage_class(&upload.attributes))
        .with_some("ChecksumAlgorithm", upload.algorithm)
        .with_some("ChecksumType", upload.algorithm.map(|_| kind_name(upload.is_composite)))
        .with("PartNumberMarker", after)
        .with("NextPartNumberMarker", parts.last().map_or(0, |part| part.number))
        .with("MaxParts", limit)
        .with("IsTruncated", is_truncated)
        .children(parts.iter().map(entry).collect::<Result<Vec<_>>>()?);
    Ok(S3Reply::xml(&result))
}

pub(crate) async fn complete(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let document = request.read_xml("CompleteMultipartUpload", LIST_BYTES).await?;
    let id = upload_id(request)?;
    let stored = match complete_upload(request, id, &document).await {
        // The client repeats a request whose response was lost.
        Err(error) if error.code == Code::NoSuchUpload => match request.find_object(false).await {
            Ok(current)
                if current.id == id && usize::from(current.object.etag.parts) == document.children.len() =>
            {
                current
            }
            Err(other) if other.code.status() >= 500 => return Err(other),
            _ => return Err(error),
        },
        result => result?,
    };
    let Object { etag, checksum, attributes, .. } = &stored.object;
    let result = element("CompleteMultipartUploadResult")
        .with("Location", format!("{}{}", request.bucket_url, url_encoded(&request.key)))
        .with("Bucket", &request.bucket)
        .with("Key", &request.key)
        .with("ETag", quoted_etag(etag))
        .with(checksum.algorithm.element(), checksum)
        .with("ChecksumType", checksum.kind());
    Ok(S3Reply::xml(&result)
        .version(stored.version)
        .expiration(stored.expiration.as_ref())
        .encryption(request, attributes))
}

/// This node computes the checksums. The commit only checks that no part was replaced meanwhile.
async fn complete_upload(request: &S3Request<'_>, id: Id, document: &Element) -> Result<FoundObject> {
    let list = ListParts { object: request.object(), upload: id, after: 0, limit: MAX_PARTS.into() };
    let FoundParts { upload, parts, .. } = request.read(list).await?;
    let (object, parts) = task::in_place(|| {
        let parts =
            choose_parts(document, parts).map_err(|error| error.detail("UploadId", hex::encode(id)))?;
        Ok::<_, Error>((assemble(upload, &parts)?, parts))
    })?;
    check_expectations(request, &object)?;
    let put = PutObject {
        key: request.object(),
        object,
        content: NewContent::Upload(id, parts),
        condition: writes::condition(request)?,
        grace_ms: request.grace_ms(),
        event: EventKind::Multipart,
        origin: EventOrigin::of(request),
    };
    Ok(writes::announce(request, request.write(put).await?))
}

/// Compares the assembled object with the checksum and the size in the headers.
fn check_expectations(request: &S3Request<'_>, object: &Object) -> Result<()> {
    if let Some((algorithm, text)) = checksum_header(&request.headers)?
        && (algorithm != object.checksum.algorithm
            || ![object.checksum.to_base64(), object.checksum.to_string()].contains(&text.to_owned()))
    {
        return Err(wrong_checksum(algorithm));
    }
    if request.header("x-amz-checksum-type").is_some_and(|kind| kind != object.checksum.kind()) {
        return Err(Code::InvalidRequest
            .with(format!("The upload was created using the {} checksum mode.", object.checksum.kind())));
    }
    if request.header("x-amz-mp-object-size").is_some_and(|size| size != object.size.to_string()) {
        return Err(Code::InvalidRequest
            .with(format!("The size of the object is {}, not x-amz-mp-object-size.", object.size)));
    }
    Ok(())
}

/// Returns the stored parts that the document names. Checks their order, their checksums and their sizes.
fn choose_parts(document: &Element, stored: Vec<Part>) -> Result<Vec<Part>> {
    let number = |entry: &Element| entry.value_of::<i64>("PartNumber")?.ok_or_else(malformed);
    let numbers = document.allow_only(&["Part"])?.children.iter().map(number).collect::<Result<Vec<_>>>()?;
    if !numbers.is_sorted_by(|a, b| a < b) {
        return Err(Code::InvalidPartOrder.into());
    }
    let mut stored = BTreeMap::from_iter(stored.into_iter().map(|part| (i64::from(part.number), part)));
    let mut parts = Vec::new();
    for (entry, number) in document.children.iter().zip(numbers) {
        let etag = entry.required("ETag")?.trim_matches('"');
        let invalid = || Code::InvalidPart.detail("PartNumber", number).detail("ETag", etag);
        let part = stored.remove(&number).ok_or_else(invalid)?;
        if !has_checksums(&part, entry)? || part.checksums.get(Algorithm::Md5)?.to_etag() != etag {
            return Err(invalid());
        }
        parts.push(part);
    }
    let (_, all_but_last) = parts.split_last().ok_or_else(malformed)?;
    match all_but_last.iter().find(|part| part.blob.size < MIN_PART_BYTES) {
        Some(small) => Err(Code::EntityTooSmall
            .detail("PartNumber", small.number)
            .detail("ProposedSize", small.blob.size)
            .detail("MinSizeAllowed", MIN_PART_BYTES)),
        None => Ok(parts),
    }
}

/// Whether a part has each checksum that the client has listed for it.
fn has_checksums(part: &Part, entry: &Element) -> Result<bool> {
    for given in entry.children.iter().filter(|child| !child.text.is_empty()) {
        let Some(name) = given.name.strip_prefix("Checksum") else { continue };
        let stored = part.checksums.find(Algorithm::parse(name)?);
        if stored.is_none_or(|stored| stored.to_base64() != given.text) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Computes the metadata of the object from that of its parts.
fn assemble(upload: Upload, parts: &[Part]) -> Result<Object> {
    let all = |algorithm| parts.iter().map(|part| part.checksums.get(algorithm)).collect::<Result<Vec<_>>>();
    let sizes = || parts.iter().map(|part| part.blob.size);
    let algorithm = upload.algorithm.unwrap_or(Algorithm::DEFAULT);
    let checksums = all(algorithm)?.into_iter();
    let checksum = if upload.is_composite {
        algorithm.compose(checksums)
    } else {
        algorithm.combine(checksums.zip(sizes())).ok_or(Code::InternalError)?
    };
    let etag = Algorithm::Md5.compose(all(Algorithm::Md5)?.into_iter());
    Ok(Object { size: sizes().sum(), etag, checksum, attributes: upload.attributes })
}
