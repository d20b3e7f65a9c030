//! The settings of a bucket. A setting is accepted only if it is enforced.
//!
//! Most settings are stored as validated XML, because tools expect to read the document that they have written.
//!
//! A policy or an ACL can make data public. The *public access block* overrides both. Its flags `Block*` refuse new
//! policies and ACLs, and its other flags disable the existing ones.

mod cors;
mod lifecycle;
mod notifications;
mod object_lock;
mod policy;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::error::{Code, Result};
use crate::storage::Bucket;
use crate::xml::{Element, element, malformed};
pub use cors::cors_headers;
pub use lifecycle::{DAY_MS, Expiration, LifecycleRule};
pub use notifications::{EventKind, NotificationRule};
pub use object_lock::{DefaultRetention, Retention, RetentionMode, VersionLock};
pub use policy::{Policy, PublicRead};

/// These limit the time for decoding the definition of a bucket.
const MAX_ELEMENTS: usize = 1500;
const MAX_LIFECYCLE_ELEMENTS: usize = 10_000;
const MAX_BUCKET_TAGS: usize = 50;
pub const MAX_OBJECT_TAGS: usize = 10;

/// The settings that are stored as the XML documents of the client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Setting {
    Cors,
    Lifecycle,
    Tags,
    PublicAccessBlock,
    Ownership,
    Encryption,
    Notifications,
    ObjectLock,
}

impl Setting {
    pub const ACCESS: [Self; 3] = [Self::Cors, Self::PublicAccessBlock, Self::Ownership];

    /// The name of the root element of the document.
    pub fn root(self) -> &'static str {
        match self {
            Self::Cors => "CORSConfiguration",
            Self::Lifecycle => "LifecycleConfiguration",
            Self::Tags => "Tagging",
            Self::PublicAccessBlock => "PublicAccessBlockConfiguration",
            Self::Ownership => "OwnershipControls",
            Self::Encryption => "ServerSideEncryptionConfiguration",
            Self::Notifications => "NotificationConfiguration",
            Self::ObjectLock => "ObjectLockConfiguration",
        }
    }

    /// The answer for a bucket without this setting.
    pub fn when_absent(self) -> Result<Element> {
        let code = match self {
            Self::Notifications => return Ok(element(self.root())),
            Self::Cors => Code::NoSuchCORSConfiguration,
            Self::Lifecycle => Code::NoSuchLifecycleConfiguration,
            Self::Tags => Code::NoSuchTagSet,
            Self::PublicAccessBlock => Code::NoSuchPublicAccessBlockConfiguration,
            Self::Ownership => Code::OwnershipControlsNotFoundError,
            Self::Encryption => Code::ServerSideEncryptionConfigurationNotFoundError,
            Self::ObjectLock => Code::ObjectLockConfigurationNotFoundError,
        };
        Err(code.into())
    }

    /// Each anonymous request reads all documents of its bucket.
    pub fn max_bytes(self) -> usize {
        match self {
            Self::Lifecycle => 256 << 10,
            Self::Cors | Self::Tags | Self::Notifications => 64 << 10,
            Self::PublicAccessBlock | Self::Ownership | Self::Encryption | Self::ObjectLock => 2 << 10,
        }
    }

    /// Returns the document to store.
    pub fn validate(self, document: Element) -> Result<Element> {
        let max_elements = if self == Self::Lifecycle { MAX_LIFECYCLE_ELEMENTS } else { MAX_ELEMENTS };
        if document.count_elements() > max_elements {
            return Err(
                Code::MalformedXML.with(format!("The document has more than {max_elements} elements."))
            );
        }
        match self {
            Self::Cors => cors::validate(&document)?,
            Self::Lifecycle => return lifecycle::validate(document),
            Self::Notifications => return notifications::validate(document),
            Self::ObjectLock => _ = DefaultRetention::of(&document)?,
            Self::Tags => return Ok(tags_document(&parse_tags(&document, MAX_BUCKET_TAGS)?)),
            Self::PublicAccessBlock => return complete_access_block(&document),
            Self::Ownership => {
                let known = ["BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter"];
                ownership(&document).filter(|name| known.contains(name)).ok_or_else(malformed)?;
            }
            // Its check needs the state of the cluster.
            Self::Encryption => {}
        }
        Ok(document)
    }
}

/// Returns a document with all four flags. An omitted flag is false.
fn complete_access_block(document: &Element) -> Result<Element> {
    let flags = ["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"];
    if document.allow_only(&flags)?.children.is_empty() {
        return Err(Code::InvalidRequest.with("Must specify at least one configuration."));
    }
    let mut complete = element(Setting::PublicAccessBlock.root());
    for flag in flags {
        complete = complete.with(flag, document.value_of(flag)?.unwrap_or(false));
    }
    Ok(complete)
}

fn ownership(document: &Element) -> Option<&str> {
    document.find("Rule")?.text_of("ObjectOwnership")
}

impl Bucket {
    pub fn has_object_lock(&self) -> bool {
        self.documents.contains_key(&Setting::ObjectLock)
    }

    fn has_block(&self, flag: &str) -> bool {
        self.documents
            .get(&Setting::PublicAccessBlock)
            .is_some_and(|block| block.text_of(flag) == Some("true"))
    }

    /// Disables the existing policy and ACLs, but keeps them.
    pub fn block_public_access(&mut self) {
        let block = element(Setting::PublicAccessBlock.root())
            .with("BlockPublicAcls", self.has_block("BlockPublicAcls"))
            .with("IgnorePublicAcls", true)
            .with("BlockPublicPolicy", self.has_block("BlockPublicPolicy"))
            .with("RestrictPublicBuckets", true);
        self.documents.insert(Setting::PublicAccessBlock, block);
    }

    fn disables_acls(&self) -> bool {
        self.documents.get(&Setting::Ownership).and_then(ownership) == Some("BucketOwnerEnforced")
    }

    /// Checks that the bucket or one of its objects may get the ACL `public-read`.
    pub fn check_public_acl(&self) -> Result<()> {
        if self.disables_acls() {
            return Err(Code::AccessControlListNotSupported.into());
        }
        if self.has_block("BlockPublicAcls") { Err(Code::AccessDenied.into()) } else { Ok(()) }
    }

    pub fn check_public_policy(&self) -> Result<()> {
        if self.has_block("BlockPublicPolicy") { Err(Code::AccessDenied.into()) } else { Ok(()) }
    }

    /// Whether the existing ACLs have an effect.
    pub fn honors_acls(&self) -> bool {
        !self.disables_acls() && !self.has_block("IgnorePublicAcls")
    }

    fn effective_policy(&self) -> Option<&Policy> {
        self.policy.as_ref().filter(|policy| policy.is_public() && !self.has_block("RestrictPublicBuckets"))
    }

    /// Whether the policy or the ACL of the bucket allows something without a signature.
    pub fn is_public(&self) -> bool {
        self.effective_policy().is_some() || (self.is_listable && self.honors_acls())
    }

    pub fn may_publish_more_than(&self, earlier: &Self) -> bool {
        let [policy, earlier_policy] =
            [self, earlier].map(|bucket| bucket.effective_policy().map(|it| &it.text));
        let is_listable = |bucket: &Self| bucket.is_listable && bucket.honors_acls();
        (policy.is_some() && policy != earlier_policy) || (is_listable(self) && !is_listable(earlier))
    }

    pub fn allows_anyone(&self, read: PublicRead<'_>) -> bool {
        (read.action.starts_with("s3:ListBucket") && self.is_listable && self.honors_acls())
            || self.effective_policy().is_some_and(|policy| policy.allows(read))
    }
}

pub fn tags_document(tags: &[(String, String)]) -> Element {
    let tags = tags.iter().map(|(key, value)| element("Tag").with("Key", key).with("Value", value));
    element("Tagging").child(element("TagSet").children(tags))
}

pub fn parse_tag(tag: &Element) -> Result<(String, String)> {
    Ok((tag.required("Key")?.to_owned(), tag.required("Value")?.to_owned()))
}

pub fn parse_tags(document: &Element, limit: usize) -> Result<Vec<(String, String)>> {
    let tags = document.find("TagSet").ok_or_else(malformed)?.all("Tag").map(parse_tag);
    check_tags(tags.collect::<Result<_>>()?, limit)
}

pub fn check_tags(tags: Vec<(String, String)>, limit: usize) -> Result<Vec<(String, String)>> {
    let is_object = limit == MAX_OBJECT_TAGS;
    if tags.len() > limit {
        let subject = if is_object { "Object tags" } else { "Bucket tag count" };
        return Err(Code::BadRequest.with(format!("{subject} cannot be greater than {limit}")));
    }
    let mut keys = BTreeSet::new();
    for (key, value) in &tags {
        let problem = if key.starts_with("aws:") && is_object {
            "Your TagKey cannot be prefixed with aws:"
        } else if key.starts_with("aws:") {
            "System tags cannot be added/updated by requester"
        } else if !(1..=128).contains(&key.chars().count()) {
            "The TagKey you have provided is invalid"
        } else if value.chars().count() > 256 {
            "The TagValue you have provided is invalid"
        } else if !keys.insert(key) {
            "Cannot provide multiple Tags with the same key"
        } else {
            continue;
        };
        return Err(Code::InvalidTag.with(problem).detail("TagKey", key));
    }
    Ok(tags)
}
