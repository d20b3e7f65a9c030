//! The name of a key in a KMS.

use aws_lc_rs::digest::{SHA256, digest};

use super::pkcs11_uri::Pkcs11Uri;

const MAX_KEY_NAME_BYTES: usize = 400;
const FINGERPRINT_BYTES: usize = 4;

/// A kind of KMS. The numbers must not change, because they are stored in wrapped keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum KmsService {
    Aws = 1,
    Gcp = 2,
    Vault = 3,
    Azure = 4,
    Pkcs11 = 5,
}

impl KmsService {
    pub const ALL: [Self; 5] = [Self::Aws, Self::Gcp, Self::Vault, Self::Azure, Self::Pkcs11];

    pub fn scheme(self) -> &'static str {
        match self {
            Self::Aws => "aws-kms",
            Self::Gcp => "gcp-kms",
            Self::Vault => "vault-transit",
            Self::Azure => "azure-kv",
            Self::Pkcs11 => "pkcs11",
        }
    }

    /// The text between the colon and the name of the key.
    fn slashes(self) -> &'static str {
        if self == Self::Pkcs11 { "" } else { "//" }
    }

    /// The URI of a key, with placeholders.
    pub fn uri_template(self) -> &'static str {
        match self {
            Self::Aws => "aws-kms://arn:aws:kms:REGION:ACCOUNT:key/ID",
            Self::Gcp => "gcp-kms://projects/P/locations/L/keyRings/R/cryptoKeys/K",
            Self::Vault => "vault-transit://MOUNT/KEY",
            Self::Azure => "azure-kv://VAULT/keys/NAME",
            Self::Pkcs11 => "pkcs11:token=T;object=K?module-path=/LIB&pin-source=/FILE",
        }
    }

    fn is_key_name(self, key: &str) -> bool {
        let segments: Vec<_> = key.split('/').collect();
        match (self, &segments[..]) {
            (Self::Aws, [arn, names @ ..]) => {
                let fields: Vec<_> = arn.split(':').collect();
                matches!(fields[..], ["arn", _, "kms", _, _, "key" | "alias"])
                    && !names.is_empty()
                    && fields.iter().chain(names).all(is_segment)
            }
            (Self::Gcp, ["projects", _, "locations", _, "keyRings", _, "cryptoKeys", _])
            | (Self::Vault, [_, _, ..])
            | (Self::Azure, [_, "keys", _]) => segments.iter().all(is_segment),
            (Self::Pkcs11, _) => Pkcs11Uri::parse(key).is_some(),
            _ => false,
        }
    }
}

/// Whether the text can be used in a URL or a host name without escaping.
pub(super) fn is_segment(text: &&str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    text.bytes().all(is_allowed) && text.bytes().any(|byte| byte != b'.')
}

#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{}:{}{key}", service.scheme(), service.slashes())]
pub struct KmsUri {
    service: KmsService,
    key: String,
}

impl KmsUri {
    /// `rest` is the part of the URI after the colon.
    pub(crate) fn new(service: KmsService, rest: &str) -> Option<Self> {
        let key = rest.strip_prefix(service.slashes())?;
        let is_valid = key.len() <= MAX_KEY_NAME_BYTES && service.is_key_name(key);
        is_valid.then(|| Self { service, key: key.to_owned() })
    }

    pub fn service(&self) -> KmsService {
        self.service
    }

    pub fn key(&self) -> &str {
        &self.key
    }

    /// A short hash of the URI. It has the same form as the fingerprint of a KEK in a file.
    pub fn fingerprint(&self) -> String {
        let hash = digest(&SHA256, self.to_string().as_bytes());
        hex::encode(hash.as_ref().split_at(FINGERPRINT_BYTES).0)
    }

    /// The minimal permissions of a node, in the form that the tools of the service accept.
    pub fn policy(&self) -> String {
        match self.service {
            KmsService::Aws => super::aws::policy(&self.key),
            KmsService::Gcp => super::gcp::policy(&self.key),
            KmsService::Vault => super::vault::policy(&self.key),
            KmsService::Azure => super::azure::policy(&self.key),
            KmsService::Pkcs11 => Pkcs11Uri::parse(&self.key).unwrap_or_default().policy(),
        }
    }
}
