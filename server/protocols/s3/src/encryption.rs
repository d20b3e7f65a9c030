//! What requests and replies say about encryption. The cluster encrypts all objects in the same way, or none.

use bytes::Bytes;
use elastickv_aws::Protection;

use crate::error::{Code, Error, Result};
use crate::storage::Attributes;
use crate::xml::{Element, element, malformed};

pub const CIPHER_HEADER: &str = "x-amz-server-side-encryption";
pub const KEY_HEADER: &str = "x-amz-server-side-encryption-aws-kms-key-id";
pub const DEFAULT_CIPHER: &str = "AES256";
const KMS_CIPHER: &str = "aws:kms";

pub fn check(protection: &Protection, cipher: Option<&str>, key: Option<&str>) -> Result<()> {
    match (cipher, key) {
        (None, None) => Ok(()),
        (Some(DEFAULT_CIPHER), None) | (Some(KMS_CIPHER), _) => {
            protection.check_encryption(key).map_err(|error| Code::NotImplemented.with(error.to_string()))
        }
        (Some("aws:kms:dsse"), _) => Err(Error::unsupported("two layers of encryption (DSSE-KMS)")),
        (None | Some(DEFAULT_CIPHER), Some(key)) => {
            Err(Error::argument(KEY_HEADER, key, "A KMS key id needs the encryption method aws:kms"))
        }
        (Some(other), _) => {
            Err(Error::argument(CIPHER_HEADER, other, "The encryption method specified is not supported"))
        }
    }
}

/// Checks the encryption setting of a bucket.
pub fn check_setting(protection: &Protection, document: &Element) -> Result<()> {
    document.find("Rule").ok_or_else(malformed)?;
    document.all("Rule").try_for_each(|rule| {
        let default = rule.find("ApplyServerSideEncryptionByDefault").ok_or_else(malformed)?;
        let key = default.text_of("KMSMasterKeyID").filter(|key| !key.is_empty());
        check(protection, Some(default.required("SSEAlgorithm")?), key)
    })
}

pub fn default_setting(root: &'static str) -> Element {
    let cipher = element("ApplyServerSideEncryptionByDefault").with("SSEAlgorithm", DEFAULT_CIPHER);
    element(root).child(element("Rule").child(cipher).with("BucketKeyEnabled", false))
}

/// An object remembers these headers if its upload has asked for `aws:kms`.
pub fn headers_to_store(cipher: Option<&str>, key: Option<&str>) -> Vec<(String, Bytes)> {
    let given = [(CIPHER_HEADER, cipher.filter(|cipher| *cipher == KMS_CIPHER)), (KEY_HEADER, key)];
    let stored = |(name, value): (&str, Option<&str>)| Some((name.to_owned(), value?.to_owned().into()));
    given.into_iter().filter_map(stored).collect()
}

pub fn is_header(name: &str) -> bool {
    name == CIPHER_HEADER || name == KEY_HEADER
}

/// The cipher and the key of an object, as far as they are still true.
pub fn of_object<'a>(
    protection: &Protection,
    attributes: &'a Attributes,
) -> (Option<&'a str>, Option<&'a str>) {
    if !attributes.is_encrypted || !protection.may_report_encryption() {
        return (None, None);
    }
    let stored = |wanted: &str| {
        let (_, value) = attributes.headers.iter().find(|(name, _)| name == wanted)?;
        str::from_utf8(value).ok()
    };
    let key = stored(KEY_HEADER).filter(|key| protection.accepts_key(key));
    (stored(CIPHER_HEADER).or(Some(DEFAULT_CIPHER)), key)
}
