//! Uploads and copies objects.
//!
//! A small object needs one command. A large object, or a part, needs three steps:
//!
//! 1. [`BeginBlob`] records the new blob as garbage, with a lease.
//! 2. This node writes the chunks, renews the lease, and verifies the checksums.
//! 3. One command publishes the object or the part, and deletes the garbage record.
//!
//! If the node fails before step 3, the lease ends, and the background work deletes the chunks. Each step has a higher
//! timestamp than the step before it. Otherwise, a backup could contain an object without its chunks.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use elastickv_access::Action;
use elastickv_aws::{LeaderCommand, Mode};
use elastickv_types::Timestamp;
use percent_encoding::percent_decode_str;

use super::{SETTING_BYTES, acl, locks, reads};
use crate::access::PublicAccess;
use crate::checksum::{Algorithm, Checksums, Hashers};
use crate::chunks::Destination;
use crate::encryption::{self, CIPHER_HEADER, KEY_HEADER};
use crate::error::{Code, Error, Result};
use crate::events::EventOrigin;
use crate::payload::Payload;
use crate::request::{S3Reply, S3Request, check_key, is_bucket_name, quoted_etag, xml_time};
use crate::settings::{EventKind, MAX_OBJECT_TAGS, PublicRead, check_tags, parse_tags};
use crate::storage::{
    Attributes, BacklogId, BeginBlob, BegunBlob, Blob, ChangeObject, Condition, FoundObject, GetObject, Id,
    NewContent, Object, ObjectChange, ObjectKey, Part, PutObject,
};
use crate::xml::element;

/// A smaller object is stored with its metadata, and so needs only one commit.
pub const MAX_INLINE_BYTES: u64 = 64 << 10;
/// The limit for one request. An object can have 10,000 parts of this size.
const MAX_BLOB_BYTES: u64 = 5 << 30;
const MAX_METADATA_BYTES: usize = 2 << 10;
pub const STORED_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
/// These are only labels. The other classes of AWS would promise that an object cannot be read.
const STORAGE_CLASSES: [&str; 6] =
    ["STANDARD", "REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR"];

/// What the headers of a request say about a new object.
pub(crate) async fn attributes(request: &S3Request<'_>) -> Result<Attributes> {
    let cipher = request.header(CIPHER_HEADER);
    let key = request.header(KEY_HEADER);
    encryption::check(request.protection(), cipher, key)?;
    let storage_class = request.header("x-amz-storage-class").unwrap_or("STANDARD");
    if !STORAGE_CLASSES.contains(&storage_class) {
        return Err(Code::InvalidStorageClass.detail("StorageClassRequested", storage_class));
    }
    let tags = form_urlencoded::parse(request.header("x-amz-tagging").unwrap_or_default().as_bytes());
    let attributes = Attributes {
        headers: [headers_to_store(request)?, encryption::headers_to_store(cipher, key)].concat(),
        tags: check_tags(tags.into_owned().collect(), MAX_OBJECT_TAGS)?,
        storage_class: (storage_class != "STANDARD").then(|| storage_class.to_owned()),
        is_public: acl::is_public(request)?,
        is_encrypted: cipher.is_some() || request.store().encrypts_new_data(),
        lock: locks::of_upload(request).await?,
    };
    if attributes.is_public {
        acl::check_publication(request).await?;
    }
    Ok(attributes)
}

fn headers_to_store(request: &S3Request<'_>) -> Result<Vec<(String, Bytes)>> {
    let mut headers = Vec::new();
    let mut metadata_bytes = 0;
    for name in request.headers.keys().map(|name| name.as_str()) {
        let user_key = name.strip_prefix("x-amz-meta-");
        if user_key.is_none() && !STORED_HEADERS.contains(&name) && name != "x-amz-website-redirect-location"
        {
            continue;
        }
        let mut value =
            Vec::from_iter(request.headers.get_all(name).iter().map(|value| value.as_bytes())).join(&b',');
        metadata_bytes += user_key.map_or(0, |key| key.len() + value.len());
        if name == "content-encoding" {
            // This encoding belongs to the request, not to the object.
            let others = value.split(|byte| *byte == b',').filter(|name| name.trim_ascii() != b"aws-chunked");
            value = Vec::from_iter(others).join(&b',').trim_ascii().to_vec();
        }
        if user_key.is_some() || !value.is_empty() {
            headers.push((name.to_owned(), value.into()));
        }
    }
    if metadata_bytes > MAX_METADATA_BYTES {
        return Err(Code::MetadataTooLarge
            .detail("Size", metadata_bytes)
            .detail("MaxSizeAllowed", MAX_METADATA_BYTES));
    }
    if headers.iter().all(|(name, _)| name != "content-type") {
        headers.push(("content-type".to_owned(), Bytes::from_static(b"binary/octet-stream")));
    }
    Ok(headers)
}

pub fn condition(request: &S3Request<'_>) -> Result<Condition> {
    let if_absent = match request.header("if-none-match") {
        None => false,
        Some("*") => true,
        Some(_) => return Err(Code::NotImplemented.detail("Header", "If-None-Match")),
    };
    if request.check_object(Action::Write, &request.key).is_err() {
        // The grant `append` replaces nothing, and must not let its user test the ETag of an object.
        return Ok(Condition { if_match: None, if_absent: true, protects_null_version: true });
    }
    Ok(Condition {
        if_match: request.header("if-match").map(str::to_owned),
        if_absent,
        protects_null_version: false,
    })
}

/// The ETag and the default checksum are always computed.
fn hashers(payload: &Payload, algorithm: Option<Algorithm>) -> Hashers {
    Hashers::new(
        [Algorithm::Md5, Algorithm::DEFAULT].into_iter().chain(payload.algorithms()).chain(algorithm),
    )
}

/// The last check before a commit: the body matches its checksums, and the caller still has its privileges.
fn verify(request: &S3Request<'_>, hashers: Hashers) -> Result<Checksums> {
    let checksums = hashers.finish();
    request.payload.verify(&checksums)?;
    request.caller()?.check_still_allowed(request.store())?;
    request.service.settings.statistics.received_bytes.fetch_add(request.payload.position, Ordering::Relaxed);
    Ok(checksums)
}

/// Stores the body as a blob, and then runs the command that adopts the blob. Also returns the chosen checksum algorithm.
/// After any failure, the record of the blob remains, and the sweep deletes the chunks.
pub(crate) async fn store_blob<C: LeaderCommand<Error>>(
    request: &mut S3Request<'_>,
    upload: Option<Id>,
    algorithm: Option<Algorithm>,
    commit: impl FnOnce(Part) -> Result<C>,
) -> Result<(C::Output, Option<Algorithm>)> {
    let size = request.payload.length.ok_or(Code::MissingContentLength)?;
    if size > MAX_BLOB_BYTES {
        return Err(Code::EntityTooLarge
            .detail("ProposedSize", size)
            .detail("MaxSizeAllowed", MAX_BLOB_BYTES));
    }
    request.check_upload_quota(size)?;
    let service = request.service;
    let connection = request.connection;
    let object = request.object();
    let grace_ms = request.grace_ms();
    let once = || Mode::Write(connection.next_number());
    let blob = Blob { id: service.port.random.bytes16(), size };
    let begin =
        |blob, upload, condition| BeginBlob { object: object.clone(), blob, grace_ms, upload, condition };
    let condition = if upload.is_some() { Condition::default() } else { condition(request)? };
    let (begun, after) =
        service.commands.run_after(Timestamp::ZERO, begin(blob, upload, condition), once()).await?;
    let BegunBlob { until_ms, required_algorithm: required } = begun;
    let lease = service.chunks.lease(object.shard(), blob.id, until_ms);
    let destination = Destination {
        bucket: object.bucket,
        bucket_name: request.bucket.clone(),
        blob: blob.id,
        lease,
        after,
    };
    let error = match receive(request, &destination, required, algorithm).await {
        Err(error) => error,
        Ok((part, latest)) => match service.commands.run_after(latest, commit(part)?, once()).await {
            Ok((output, _)) => return Ok((output, required.or(algorithm))),
            Err(error) if error.code == Code::RequestTimeout => error,
            // The commit may have succeeded. A new garbage record would then destroy the object.
            Err(error) => return Err(error),
        },
    };
    // The blob is certainly unused. Its record gets the real size, or is written again after a restore.
    let blob = Blob { size: request.payload.position.min(size), ..blob };
    drop(service.commands.run(begin(blob, None, Condition::default()), once()).await);
    Err(error)
}

/// Writes and verifies the chunks. Also returns their highest timestamp.
async fn receive(
    request: &mut S3Request<'_>,
    destination: &Destination,
    required: Option<Algorithm>,
    given: Option<Algorithm>,
) -> Result<(Part, Timestamp)> {
    if let Some((required, given)) = required.zip(given)
        && required != given
    {
        let text = format!(
            "Checksum Type mismatch occurred, expected checksum Type: {required}, actual checksum Type: {given}"
        );
        return Err(Code::InvalidRequest.with(text));
    }
    let mut hashers = hashers(&request.payload, required.or(given));
    let transfer = request.connection.transfer();
    let latest =
        request.service.chunks.write(&mut request.payload, &mut hashers, destination, &transfer).await?;
    let blob = Blob { id: destination.blob, size: request.payload.position };
    Ok((Part { number: 1, blob, modified_ms: 0, checksums: verify(request, hashers)? }, latest))
}

/// Starts the delivery of the event of a new object.
pub fn announce(request: &S3Request<'_>, (stored, backlog): (FoundObject, Option<BacklogId>)) -> FoundObject {
    if let Some(backlog) = backlog {
        request.service.deliveries.start(&backlog);
    }
    stored
}

/// Stores the body of the request as an object.
async fn store_object(
    request: &mut S3Request<'_>,
    attributes: Attributes,
    algorithm: Option<Algorithm>,
    event: EventKind,
) -> Result<FoundObject> {
    let origin = EventOrigin::of(request);
    let key = request.object();
    let condition = condition(request)?;
    let grace_ms = request.grace_ms();
    let command = |size, checksums: &Checksums, content| {
        let etag = checksums.get(Algorithm::Md5)?.clone();
        let checksum = checksums.get(algorithm.unwrap_or(Algorithm::DEFAULT))?.clone();
        Ok(PutObject {
            key,
            object: Object { size, etag, checksum, attributes },
            content,
            condition,
            grace_ms,
            event,
            origin,
        })
    };
    let Some(length) = request.payload.length.filter(|length| *length <= MAX_INLINE_BYTES) else {
        let commit = |part: Part| command(part.blob.size, &part.checksums.clone(), NewContent::Blob(part));
        let (stored, _) = store_blob(request, None, algorithm, commit).await?;
        return Ok(announce(request, stored));
    };
    request.check_quota(length as usize)?;
    request.charge.grow(length as usize)?;
    let mut body = Vec::with_capacity(length as usize);
    while let Some(more) = request.payload.next().await? {
        body.extend_from_slice(&more);
    }
    let mut hashers = hashers(&request.payload, algorithm);
    hashers.update(&body);
    let content = NewContent::Inline(request.service.port.random.bytes16(), body.into());
    let checksums = verify(request, hashers)?;
    let stored = request.write(command(request.payload.position, &checksums, content)?).await?;
    Ok(announce(request, stored))
}

pub(crate) async fn put_body(request: &mut S3Request<'_>, event: EventKind) -> Result<FoundObject> {
    let attributes = attributes(request).await?;
    store_object(request, attributes, request.payload.algorithm, event).await
}

/// Adds the headers that describe a new object.
pub fn describe(request: &S3Request<'_>, reply: S3Reply, stored: &FoundObject) -> S3Reply {
    let Object { etag, checksum, attributes, .. } = &stored.object;
    reply
        .header("etag", quoted_etag(etag))
        .checksum(checksum, &stored.object)
        .version(stored.version)
        .expiration(stored.expiration.as_ref())
        .encryption(request, attributes)
}

pub(crate) async fn put(request: &mut S3Request<'_>) -> Result<S3Reply> {
    if request.parameter("versionId").or(request.parameter("partNumber")).is_some() {
        return Err(
            Code::InvalidArgument.with("This operation does not accept a version-id or a part number.")
        );
    }
    let stored = put_body(request, EventKind::Put).await?;
    Ok(describe(request, S3Reply::new(200), &stored))
}

#[derive(Debug)]
pub struct CopySource {
    pub key: ObjectKey,
    pub found: FoundObject,
    /// The request has asked for a specific version.
    pub names_version: bool,
}

/// Reads the object that the header `x-amz-copy-source` names. Checks the grant and the conditions for that object.
pub(crate) async fn find_source(request: &S3Request<'_>) -> Result<CopySource> {
    let header = request.header("x-amz-copy-source").ok_or(Code::InvalidArgument)?;
    let invalid = || Error::argument("x-amz-copy-source", header, "Invalid copy source object key");
    let (path, version) =
        header.split_once("?versionId=").map_or((header, None), |(path, id)| (path, Some(id)));
    let path = path.replace('+', " ");
    let path = percent_decode_str(&path).decode_utf8().map_err(|_| invalid())?;
    let name = path.trim_prefix('/');
    let (bucket, key) = name
        .split_once('/')
        .filter(|(bucket, key)| is_bucket_name(bucket) && check_key(key).is_ok())
        .ok_or_else(invalid)?;

    let object = ObjectKey { bucket: request.service.bucket_id(bucket).await?, key: key.to_owned() };
    let get = GetObject {
        object: object.clone(),
        version: version.map(str::parse).transpose()?,
        with_content: true,
    };
    let found = match request.caller()?.check(Action::Read, name) {
        Ok(()) => request.read(get).await,
        Err(missing_grant) => find_public_source(request, bucket, get).await?.ok_or(missing_grant),
    };
    if found.is_ok() {
        request.note_read(name);
        request.check_transport(object.shard()).await?;
    }
    let found = found.map_err(|error| match error.code {
        Code::NoSuchBucket => error.detail("BucketName", bucket),
        Code::NoSuchKey | Code::NoSuchVersion => error.detail("Key", key),
        Code::MethodNotAllowed => Code::InvalidRequest.with(
            "The source of a copy request may not specifically refer to a delete marker by version id.",
        ),
        _ => error,
    })?;
    if let Some(condition) = reads::check_conditions(request, "x-amz-copy-source-", &found)? {
        return Err(Code::PreconditionFailed.detail("Condition", condition));
    }
    Ok(CopySource { key: object, found, names_version: version.is_some() })
}

/// `None` if the object is private or missing. Tags are never public.
async fn find_public_source(
    request: &S3Request<'_>,
    bucket: &str,
    get: GetObject,
) -> Result<Option<FoundObject>> {
    let read = PublicRead::of_object(&get.object.key, get.version.is_some());
    let access = request.service.public_access(bucket, read).await?;
    if access == PublicAccess::Denied {
        return Ok(None);
    }
    match request.read(get).await {
        Ok(mut found) if access == PublicAccess::Allowed || found.object.attributes.is_public => {
            found.object.attributes.tags.clear();
            Ok(Some(found))
        }
        Err(error) if error.code.status() >= 500 => Err(error),
        _ => Ok(None),
    }
}

/// Makes a range of the source the body of the request.
pub(crate) async fn read_from(
    request: &mut S3Request<'_>,
    source: &ObjectKey,
    found: FoundObject,
    range: Range<u64>,
) -> Result<()> {
    request.read_body(0).await?;
    let length = range.end - range.start;
    request.payload = Payload::of_copy(reads::open(request, source, found, range)?, length);
    Ok(())
}

/// Whether a copy takes its metadata or its tags from the request instead of the source.
fn replaces(request: &S3Request<'_>, directive: &str) -> Result<bool> {
    match request.header(directive) {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(other) => Err(Error::argument(directive, other, "Unknown directive.")),
    }
}

/// A copy has its own chunks, so no chunk needs a reference count.
pub(crate) async fn copy(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let mut attributes = attributes(request).await?;
    let replaces_metadata = replaces(request, "x-amz-metadata-directive")?;
    let CopySource { key: source, found, names_version } = find_source(request).await?;
    let changes =
        ["x-amz-storage-class", "x-amz-website-redirect-location", CIPHER_HEADER, "x-amz-checksum-algorithm"];
    if source == request.object()
        && !names_version
        && !replaces_metadata
        && changes.iter().all(|name| request.header(name).is_none())
    {
        return Err(Code::InvalidRequest.with(
            "This copy request is illegal because it is trying to copy an object to itself without changing the \
             object's metadata, storage class, website redirect location or encryption attributes.",
        ));
    }
    if !replaces_metadata {
        let is_never_copied = |(name, _): &(String, Bytes)| {
            name == "x-amz-website-redirect-location" || encryption::is_header(name)
        };
        attributes.headers.retain(is_never_copied);
        attributes.headers.extend(
            found.object.attributes.headers.iter().filter(|header| !is_never_copied(header)).cloned(),
        );
    }
    if !replaces(request, "x-amz-tagging-directive")? {
        attributes.tags.clone_from(&found.object.attributes.tags);
    }
    let algorithm = request
        .header("x-amz-checksum-algorithm")
        .map_or(Ok(found.object.checksum.algorithm), Algorithm::parse)?;
    let source_version = found.version;
    let size = found.object.size;
    read_from(request, &source, found, 0..size).await?;
    let FoundObject { object, modified_ms, version, expiration, .. } =
        store_object(request, attributes, Some(algorithm), EventKind::Copy).await?;
    let result = element("CopyObjectResult")
        .with("LastModified", xml_time(modified_ms))
        .with("ETag", quoted_etag(&object.etag))
        .with(algorithm.element(), &object.checksum)
        .with("ChecksumType", object.checksum.kind());
    let reply = S3Reply::xml(&result)
        .version(version)
        .expiration(expiration.as_ref())
        .encryption(request, &object.attributes);
    Ok(reply.header_if("x-amz-copy-source-version-id", source_version))
}

async fn set_tags(request: &S3Request<'_>, tags: Vec<(String, String)>, status: u16) -> Result<S3Reply> {
    let change = ChangeObject(request.object(), request.version()?, ObjectChange::Tags(tags));
    Ok(S3Reply::new(status).version(request.write(change).await?))
}

pub(crate) async fn put_tags(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let tags = parse_tags(&request.read_xml("Tagging", SETTING_BYTES).await?, MAX_OBJECT_TAGS)?;
    request.check_quota(0)?;
    set_tags(request, tags, 200).await
}

pub(crate) async fn delete_tags(request: &mut S3Request<'_>) -> Result<S3Reply> {
    set_tags(request, Vec::new(), 204).await
}
