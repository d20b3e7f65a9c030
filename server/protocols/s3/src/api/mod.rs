//! The operations of S3. Each one checks its parameters, runs commands, and returns a reply.
//!
//! A request does not name its operation. [`route`] derives it from the method, from the path, and from a parameter
//! such as `?acl`, which S3 calls a *subresource*. The texts of errors follow AWS, because clients compare them.

mod acl;
mod buckets;
mod deletes;
mod forms;
mod listings;
mod locks;
mod multipart;
mod reads;
mod writes;

use futures_util::future::BoxFuture;
use http::Method;

use crate::access::RequiredGrant;
use crate::error::{Code, Error, Result};
use crate::request::{S3Reply, S3Request};
use crate::settings::Setting;
use crate::storage::ListKind;
pub use writes::MAX_INLINE_BYTES;

/// The limit for the document of a setting, and for a list of keys or parts.
const SETTING_BYTES: usize = 256 << 10;
const LIST_BYTES: usize = 4 << 20;
/// The parameters that name an operation that we lack.
const UNSUPPORTED_SUBRESOURCES: &str = "abac analytics annotation default-storage-class intelligent-tiering inventory \
    metadataConfiguration metadataTable metrics part renameObject restore select select-type session torrent";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PathTarget {
    Service,
    Bucket,
    Object,
}

#[derive(Debug)]
pub struct S3Operation {
    pub name: &'static str,
    method: Method,
    target: PathTarget,
    /// The parameter that selects this operation, or empty.
    subresource: &'static str,
    pub access: RequiredGrant,
    pub run: for<'a> fn(&'a mut S3Request<'_>) -> BoxFuture<'a, Result<S3Reply>>,
}

macro_rules! operations {
    ($($name:ident $method:ident $target:ident $subresource:literal $access:ident $run:expr $(, $argument:expr)*;)*) => {
        [$(S3Operation {
            name: stringify!($name),
            method: Method::$method,
            target: PathTarget::$target,
            subresource: $subresource,
            access: RequiredGrant::$access,
            run: |request| Box::pin($run(request $(, $argument)*)),
        }),*]
    };
}

/// A copy has the same method and parameters as the upload before it, and a listing of version 2 as that of version 1.
static OPERATIONS: &[S3Operation] = &operations![
    GetObject GET Object "" Read reads::get, true;
    HeadObject HEAD Object "" Read reads::get, false;
    PutObject PUT Object "" Upload writes::put;
    CopyObject PUT Object "" Upload writes::copy;
    PostObject POST Bucket "" Unsigned forms::post;
    DeleteObject DELETE Object "" Batch deletes::delete;
    DeleteObjects POST Bucket "delete" Batch deletes::delete_many;
    GetObjectAttributes GET Object "attributes" Read reads::get_attributes;
    GetObjectTagging GET Object "tagging" Read reads::get_tags;
    PutObjectTagging PUT Object "tagging" Write writes::put_tags;
    DeleteObjectTagging DELETE Object "tagging" Write writes::delete_tags;
    GetObjectAcl GET Object "acl" Read acl::get_of_object;
    PutObjectAcl PUT Object "acl" Write acl::put_of_object;
    GetObjectRetention GET Object "retention" Read locks::get_retention;
    PutObjectRetention PUT Object "retention" Write locks::put_retention;
    GetObjectLegalHold GET Object "legal-hold" Read locks::get_legal_hold;
    PutObjectLegalHold PUT Object "legal-hold" Write locks::put_legal_hold;
    CreateMultipartUpload POST Object "uploads" Upload multipart::create;
    UploadPart PUT Object "uploadId" Upload multipart::put_part;
    UploadPartCopy PUT Object "uploadId" Upload multipart::copy_part;
    CompleteMultipartUpload POST Object "uploadId" Upload multipart::complete;
    AbortMultipartUpload DELETE Object "uploadId" Upload multipart::abort;
    ListParts GET Object "uploadId" Read multipart::list_parts;
    ListObjects GET Bucket "" List listings::list, ListKind::Objects;
    ListObjectsV2 GET Bucket "" List listings::list, ListKind::Objects;
    ListObjectVersions GET Bucket "versions" List listings::list, ListKind::Versions;
    ListMultipartUploads GET Bucket "uploads" List listings::list, ListKind::Uploads;
    ListBuckets GET Service "" Filtered buckets::list;
    CreateBucket PUT Bucket "" Manage buckets::create;
    HeadBucket HEAD Bucket "" Describe buckets::head;
    DeleteBucket DELETE Bucket "" Drop buckets::delete;
    GetBucketLocation GET Bucket "location" Describe buckets::get_location;
    GetBucketVersioning GET Bucket "versioning" Describe buckets::get_versioning;
    PutBucketVersioning PUT Bucket "versioning" Manage buckets::put_versioning;
    GetBucketAcl GET Bucket "acl" Inspect acl::get_of_bucket;
    PutBucketAcl PUT Bucket "acl" Manage acl::put_of_bucket;
    GetBucketPolicy GET Bucket "policy" Inspect buckets::get_policy;
    PutBucketPolicy PUT Bucket "policy" Manage buckets::put_policy;
    DeleteBucketPolicy DELETE Bucket "policy" Manage buckets::delete_policy;
    GetBucketPolicyStatus GET Bucket "policyStatus" Inspect buckets::get_policy_status;
    GetBucketCors GET Bucket "cors" Inspect buckets::get_setting, Setting::Cors;
    PutBucketCors PUT Bucket "cors" Manage buckets::put_setting, Setting::Cors;
    DeleteBucketCors DELETE Bucket "cors" Manage buckets::delete_setting, Setting::Cors;
    GetBucketLifecycleConfiguration GET Bucket "lifecycle" Inspect buckets::get_setting, Setting::Lifecycle;
    PutBucketLifecycleConfiguration PUT Bucket "lifecycle" Manage buckets::put_setting, Setting::Lifecycle;
    DeleteBucketLifecycle DELETE Bucket "lifecycle" Manage buckets::delete_setting, Setting::Lifecycle;
    GetBucketTagging GET Bucket "tagging" Inspect buckets::get_setting, Setting::Tags;
    PutBucketTagging PUT Bucket "tagging" Manage buckets::put_setting, Setting::Tags;
    DeleteBucketTagging DELETE Bucket "tagging" Manage buckets::delete_setting, Setting::Tags;
    GetBucketEncryption GET Bucket "encryption" Inspect buckets::get_setting, Setting::Encryption;
    PutBucketEncryption PUT Bucket "encryption" Manage buckets::put_setting, Setting::Encryption;
    DeleteBucketEncryption DELETE Bucket "encryption" Manage buckets::delete_setting, Setting::Encryption;
    GetPublicAccessBlock GET Bucket "publicAccessBlock" Inspect buckets::get_setting, Setting::PublicAccessBlock;
    PutPublicAccessBlock PUT Bucket "publicAccessBlock" Manage buckets::put_setting, Setting::PublicAccessBlock;
    DeletePublicAccessBlock DELETE Bucket "publicAccessBlock" Manage buckets::delete_setting, Setting::PublicAccessBlock;
    GetBucketOwnershipControls GET Bucket "ownershipControls" Inspect buckets::get_setting, Setting::Ownership;
    PutBucketOwnershipControls PUT Bucket "ownershipControls" Manage buckets::put_setting, Setting::Ownership;
    DeleteBucketOwnershipControls DELETE Bucket "ownershipControls" Manage buckets::delete_setting, Setting::Ownership;
    GetBucketNotificationConfiguration GET Bucket "notification" Inspect buckets::get_setting, Setting::Notifications;
    PutBucketNotificationConfiguration PUT Bucket "notification" Manage buckets::put_notifications;
    GetObjectLockConfiguration GET Bucket "object-lock" Describe buckets::get_setting, Setting::ObjectLock;
    PutObjectLockConfiguration PUT Bucket "object-lock" Manage buckets::put_setting, Setting::ObjectLock;
    // No bucket has these settings, but tools read them.
    GetBucketAccelerateConfiguration GET Bucket "accelerate" Inspect buckets::get_empty, "AccelerateConfiguration";
    GetBucketLogging GET Bucket "logging" Inspect buckets::get_empty, "BucketLoggingStatus";
    GetBucketRequestPayment GET Bucket "requestPayment" Inspect buckets::get_payer;
    GetBucketReplication GET Bucket "replication" Inspect buckets::get_absent, Code::ReplicationConfigurationNotFoundError;
    DeleteBucketReplication DELETE Bucket "replication" Manage buckets::delete_absent;
    GetBucketWebsite GET Bucket "website" Inspect buckets::get_absent, Code::NoSuchWebsiteConfiguration;
    DeleteBucketWebsite DELETE Bucket "website" Manage buckets::delete_absent;
    Preflight OPTIONS Object "" Unsigned succeed;
    Preflight OPTIONS Bucket "" Unsigned succeed;
];

/// A request has this operation until it is routed.
pub static UNKNOWN: S3Operation = S3Operation {
    name: "Unknown",
    method: Method::GET,
    target: PathTarget::Service,
    subresource: "",
    access: RequiredGrant::Filtered,
    run: |_| Box::pin(async { Err(Code::MethodNotAllowed.into()) }),
};

async fn succeed(_: &mut S3Request<'_>) -> Result<S3Reply> {
    Ok(S3Reply::new(200))
}

fn is_subresource(name: &str) -> bool {
    let known = OPERATIONS.iter().map(|operation| operation.subresource);
    !name.is_empty() && known.chain(UNSUPPORTED_SUBRESOURCES.split(' ')).any(|other| other == name)
}

/// The parameters that a signature of version 2 covers. They include all that can select another operation.
pub fn is_signed_parameter(name: &str) -> bool {
    is_subresource(name) || name.starts_with("response-") || ["partNumber", "versionId"].contains(&name)
}

fn may_be_subresource(name: &str, value: &str) -> bool {
    value.is_empty() && !name.to_ascii_lowercase().starts_with("x-") && !is_signed_parameter(name)
}

/// Finds the operation of a request. A request with an unknown subresource, or with several, has none.
pub fn route(method: &Method, request: &S3Request<'_>) -> Result<&'static S3Operation> {
    let target = if request.bucket.is_empty() {
        PathTarget::Service
    } else if request.key.is_empty() {
        PathTarget::Bucket
    } else {
        PathTarget::Object
    };
    // A future operation such as `PUT /bucket/key?new` must not overwrite the object.
    let is_write = !method.is_safe();
    let selects =
        |name: &str, value: &str| is_subresource(name) || (is_write && may_be_subresource(name, value));
    let mut selectors =
        request.query.iter().filter(|(name, value)| method != Method::OPTIONS && selects(name, value));
    let subresource = selectors.next().map_or("", |(name, _)| name);
    let mut found = OPERATIONS
        .iter()
        .filter(|known| known.target == target && known.subresource == subresource && known.method == method);
    let is_variant = if is_write {
        request.header("x-amz-copy-source").is_some()
    } else {
        request.parameter("list-type") == Some("2")
    };
    let first = found.next();
    let operation = if is_variant { found.next().or(first) } else { first };
    match operation {
        Some(operation) if selectors.next().is_none() => Ok(operation),
        _ if subresource.is_empty() => Err(Code::MethodNotAllowed.into()),
        _ => Err(Error::unsupported(format!("{method} with the parameter {subresource}"))),
    }
}
