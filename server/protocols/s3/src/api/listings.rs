//! Lists the objects, the versions or the multipart uploads of a bucket.
//!
//! The four operations run the same command. They differ in the names of their parameters and elements. The server
//! keeps no state between pages: the client sends a *marker*, which names the last entry that it has seen.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use elastickv_sys::task;

use super::acl::owner;
use super::multipart::parse_upload_id;
use crate::checksum::kind_name;
use crate::error::{Error, Result};
use crate::request::{S3Reply, S3Request, quoted_etag, url_encoded, xml_time};
use crate::storage::{Attributes, List, ListEntry, ListKind, ListPage, Marker};
use crate::xml::{Element, element};

const MAX_ENTRIES: usize = 1000;
const ELEMENTS_PER_ENTRY: usize = 8;

pub fn storage_class(attributes: &Attributes) -> &str {
    attributes.storage_class.as_deref().unwrap_or("STANDARD")
}

struct Listing<'a> {
    request: &'a S3Request<'a>,
    kind: ListKind,
    is_version2: bool,
    /// The client wants URL-encoded keys, because XML 1.0 cannot represent all characters.
    is_encoded: bool,
}

pub(crate) async fn list(request: &mut S3Request<'_>, kind: ListKind) -> Result<S3Reply> {
    let is_encoded = match request.parameter("encoding-type") {
        None => false,
        Some("url") => true,
        Some(other) => {
            return Err(Error::argument(
                "encoding-type",
                other,
                "Invalid Encoding Method specified in Request",
            ));
        }
    };
    let listing =
        Listing { request, kind, is_version2: request.operation.name == "ListObjectsV2", is_encoded };
    let limit_name = if kind == ListKind::Uploads { "max-uploads" } else { "max-keys" };
    let max_entries = request.count(limit_name)?.unwrap_or(MAX_ENTRIES);
    let list = List {
        bucket: request.bucket_id,
        kind,
        prefix: listing.parameter("prefix").unwrap_or_default().to_owned(),
        delimiter: listing.parameter("delimiter").unwrap_or_default().to_owned(),
        after: listing.marker()?,
        limit: max_entries.min(MAX_ENTRIES),
    };
    if list.prefix.contains('\0') {
        return Err(Error::argument("prefix", "", "A prefix must not contain the character NUL."));
    }
    let page = request.service.list_page(list).await?;
    let elements = ELEMENTS_PER_ENTRY * page.entries.len() + 2 * page.prefixes.len();
    Ok(task::in_place_if_many(elements, move || S3Reply::xml(&listing.result(&page, max_entries))))
}

/// A continuation token is the last key of the previous page, in Base64.
fn parse_token(token: &str) -> Result<Marker> {
    match BASE64_URL_SAFE_NO_PAD.decode(token).map(String::from_utf8) {
        Ok(Ok(key)) if !key.is_empty() => Ok(Marker { key, ..Marker::default() }),
        _ => {
            Err(Error::argument("continuation-token", token, "The continuation token provided is incorrect"))
        }
    }
}

impl Listing<'_> {
    /// An empty parameter counts as absent.
    fn parameter(&self, name: &str) -> Option<&str> {
        self.request.parameter(name).filter(|value| !value.is_empty())
    }

    fn encode(&self, text: &str) -> String {
        if self.is_encoded { url_encoded(text) } else { text.to_owned() }
    }

    /// A parameter in the form in which the response repeats it.
    fn echo(&self, name: &str) -> Option<String> {
        self.parameter(name).map(|value| self.encode(value))
    }

    fn marker(&self) -> Result<Marker> {
        let key =
            |name| Marker { key: self.parameter(name).unwrap_or_default().to_owned(), ..Marker::default() };
        Ok(match (self.kind, self.request.parameter("continuation-token")) {
            (ListKind::Objects, Some(token)) if self.is_version2 => parse_token(token)?,
            (ListKind::Objects, _) => key(if self.is_version2 { "start-after" } else { "marker" }),
            (ListKind::Versions, _) => {
                let version = self.parameter("version-id-marker");
                if let (Some(version), None) = (version, self.parameter("key-marker")) {
                    let text = "A version-id marker cannot be specified without a key marker.";
                    return Err(Error::argument("version-id-marker", version, text));
                }
                Marker { version: version.map(str::parse).transpose()?, ..key("key-marker") }
            }
            (ListKind::Uploads, _) => Marker {
                upload: self.parameter("upload-id-marker").and_then(|id| parse_upload_id(id).ok()),
                ..key("key-marker")
            },
        })
    }

    fn result(&self, page: &ListPage, max_entries: usize) -> Element {
        let prefixes =
            page.prefixes.iter().map(|prefix| element("CommonPrefixes").with("Prefix", self.encode(prefix)));
        self.head(page, max_entries)
            .with("Prefix", self.echo("prefix").unwrap_or_default())
            .with_some("Delimiter", self.echo("delimiter"))
            .with_some("EncodingType", self.is_encoded.then_some("url"))
            .with("IsTruncated", page.next.is_some())
            .children(page.entries.iter().map(|(key, entry)| self.entry(key, entry)))
            .children(prefixes)
    }

    /// The root element, with the markers of this page and of the next one.
    fn head(&self, page: &ListPage, max_entries: usize) -> Element {
        let next = page.next.as_ref();
        let next_key = next.map(|next| self.encode(&next.key));
        let bucket = &self.request.bucket;
        let objects = || element("ListBucketResult").with("Name", bucket).with("MaxKeys", max_entries);
        match self.kind {
            ListKind::Objects if self.is_version2 => objects()
                .with("KeyCount", page.entries.len() + page.prefixes.len())
                .with_some(
                    "StartAfter",
                    self.echo("start-after").filter(|_| self.parameter("continuation-token").is_none()),
                )
                .with_some("ContinuationToken", self.request.parameter("continuation-token"))
                .with_some(
                    "NextContinuationToken",
                    next.map(|next| BASE64_URL_SAFE_NO_PAD.encode(&next.key)),
                ),
            ListKind::Objects => {
                // Without this element, a client continues after the last key.
                let is_needed = self.parameter("delimiter").is_some()
                    || page.entries.len() < max_entries.min(MAX_ENTRIES);
                objects()
                    .with("Marker", self.echo("marker").unwrap_or_default())
                    .with_some("NextMarker", next_key.filter(|_| is_needed))
            }
            ListKind::Versions => element("ListVersionsResult")
                .with("Name", bucket)
                .with("MaxKeys", max_entries)
                .with("KeyMarker", self.echo("key-marker").unwrap_or_default())
                .with("VersionIdMarker", self.parameter("version-id-marker").unwrap_or_default())
                .with_some("NextKeyMarker", next_key)
                .with_some("NextVersionIdMarker", next.and_then(|next| next.version)),
            ListKind::Uploads => element("ListMultipartUploadsResult")
                .with("Bucket", bucket)
                .with("MaxUploads", max_entries)
                .with("KeyMarker", self.echo("key-marker").unwrap_or_default())
                .with("UploadIdMarker", self.parameter("upload-id-marker").unwrap_or_default())
                .with_some("NextKeyMarker", next_key)
                .with_some("NextUploadIdMarker", next.and_then(|next| next.upload).map(hex::encode)),
        }
    }

    fn entry(&self, key: &str, entry: &ListEntry) -> Element {
        let (version, is_current) = match entry {
            ListEntry::Version { version, is_current } => (version, is_current),
            ListEntry::Upload(upload) => {
                return element("Upload")
                    .with("Key", self.encode(key))
                    .with("UploadId", hex::encode(upload.id))
                    .with("Initiated", xml_time(upload.initiated_ms))
                    .with("StorageClass", storage_class(&upload.attributes))
                    .with_some("ChecksumAlgorithm", upload.algorithm)
                    .with_some("ChecksumType", upload.algorithm.map(|_| kind_name(upload.is_composite)))
                    .children([owner("Initiator"), owner("Owner")]);
            }
        };
        let entry = match self.kind {
            ListKind::Versions => element(if version.object.is_some() { "Version" } else { "DeleteMarker" })
                .with("Key", self.encode(key))
                .with("VersionId", version.version_id())
                .with("IsLatest", is_current),
            _ => element("Contents").with("Key", self.encode(key)),
        };
        let has_owner = !self.is_version2
            || self.parameter("fetch-owner").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let entry = entry
            .with("LastModified", xml_time(version.modified_ms))
            .children(has_owner.then(|| owner("Owner")));
        let Some(object) = &version.object else { return entry };
        entry
            .with("ETag", quoted_etag(&object.etag))
            .with("ChecksumAlgorithm", object.checksum.algorithm)
            .with("ChecksumType", object.checksum.kind())
            .with("Size", object.size)
            .with("StorageClass", storage_class(&object.attributes))
    }
}
