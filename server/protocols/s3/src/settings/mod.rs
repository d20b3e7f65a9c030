//! The settings of a bucket. A setting is accepted only if it is enforced.

mod cors;
mod lifecycle;
mod policy;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::error::{Code, Error, Result};
use crate::storage::Bucket;
use crate::xml::{Element, element, malformed};
pub use cors::cors_headers;
pub use lifecycle::{DAY_MS, LifecycleRule};
pub use policy::Policy;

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
}

impl Setting {
    /// The root element of the document, and the error if the bucket has none.
    pub fn names(self) -> (&'static str, Code) {
        match self {
            Self::Cors => ("CORSConfiguration", Code::NoSuchCORSConfiguration),
            Self::Lifecycle => ("LifecycleConfiguration", Code::NoSuchLifecycleConfiguration),
            Self::Tags => ("Tagging", Code::NoSuchTagSet),
            Self::PublicAccessBlock => {
                ("PublicAccessBlockConfiguration", Code::NoSuchPublicAccessBlockConfiguration)
            }
            Self::Ownership => ("OwnershipControls", Code::OwnershipControlsNotFoundError),
            Self::Encryption => {
                ("ServerSideEncryptionConfiguration", Code::ServerSideEncryptionConfigurationNotFoundError)
            }
        }
    }

    /// Each anonymous request reads all documents of its bucket.
    pub fn max_bytes(self) -> usize {
        match self {
            Self::Lifecycle => 256 << 10,
            Self::Cors | Self::Tags => 64 << 10,
            Self::PublicAccessBlock | Self::Ownership | Self::Encryption => 2 << 10,
        }
    }

    /// Returns the document to store.
    pub fn validate(self, document: Element) -> Result<Element> {
        match self {
            Self::Cors => cors::validate(&document)?,
            Self::Lifecycle => return lifecycle::validate(document),
            Self::Tags => return Ok(tags_document(&parse_tags(&document, MAX_BUCKET_TAGS)?)),
            Self::PublicAccessBlock => {
                let flags =
                    ["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"];
                if document.allow_only(&flags)?.children.is_empty() {
                    return Err(Code::InvalidRequest.with("Must specify at least one configuration."));
                }
                let add = |all: Element, flag| Ok(all.with(flag, document.value_of(flag)?.unwrap_or(false)));
                return flags.into_iter().try_fold(element(self.names().0), add);
            }
            Self::Ownership => {
                let known = ["BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter"];
                ownership(&document).filter(|name| known.contains(name)).ok_or_else(malformed)?;
            }
            Self::Encryption => {
                let rule =
                    document.find("Rule").and_then(|rule| rule.find("ApplyServerSideEncryptionByDefault"));
                check_cipher(rule.ok_or_else(malformed)?.required("SSEAlgorithm")?)?;
            }
        }
        Ok(document)
    }
}

fn ownership(document: &Element) -> Option<&str> {
    document.find("Rule")?.text_of("ObjectOwnership")
}

pub fn check_cipher(name: &str) -> Result<()> {
    match name {
        "AES256" => Ok(()),
        "aws:kms" | "aws:kms:dsse" => {
            Err(Error::unsupported("keys of single objects or buckets; use AES256"))
        }
        _ => Err(Error::argument(
            "x-amz-server-side-encryption",
            name,
            "The encryption method specified is not supported",
        )),
    }
}

impl Bucket {
    fn has_block(&self, flag: &str) -> bool {
        self.documents
            .get(&Setting::PublicAccessBlock)
            .is_some_and(|block| block.text_of(flag) == Some("true"))
    }

    fn disables_acls(&self) -> bool {
        self.documents.get(&Setting::Ownership).and_then(ownership) == Some("BucketOwnerEnforced")
    }

    pub fn check_public_acl(&self) -> Result<()> {
        if self.disables_acls() {
            return Err(Code::AccessControlListNotSupported.into());
        }
        if self.has_block("BlockPublicAcls") { Err(Code::AccessDenied.into()) } else { Ok(()) }
    }

    pub fn check_public_policy(&self) -> Result<()> {
        if self.has_block("BlockPublicPolicy") { Err(Code::AccessDenied.into()) } else { Ok(()) }
    }

    pub fn honors_acls(&self) -> bool {
        !self.disables_acls() && !self.has_block("IgnorePublicAcls")
    }

    fn effective_policy(&self) -> Option<&Policy> {
        self.policy.as_ref().filter(|_| !self.has_block("RestrictPublicBuckets"))
    }

    /// Whether the policy or the ACL of the bucket allows something without a signature.
    pub fn is_public(&self) -> bool {
        self.effective_policy().is_some() || (self.is_listable && self.honors_acls())
    }

    /// `action` is the name in a policy. `key` is `None` for an action on the bucket itself.
    pub fn allows_anyone(&self, action: &str, key: Option<&str>) -> bool {
        (action.starts_with("s3:ListBucket") && self.is_listable && self.honors_acls())
            || self.effective_policy().is_some_and(|policy| policy.allows(action, key))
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
