//! The location of a wrapping key: `file:/path`, `env:NAME`, or a key in a KMS.
//!
//! Errors never repeat the invalid text, because the text may be the key itself, or contain a password or a token.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::error::InvalidKekUri;
use crate::kms::{KmsService, KmsUri};
use crate::{KekError, Result};

/// The maximum length of a variable name. An encoded key is always longer, so it is never accepted as a name.
const MAX_NAME_BYTES: usize = 40;

#[derive(Clone, PartialEq, Eq, derive_more::Display)]
pub enum KekUri {
    /// The absolute path of a file.
    #[display("file:{}", _0.display())]
    File(PathBuf),
    /// The name of an environment variable.
    #[display("env:{_0}")]
    Environment(String),
    Kms(KmsUri),
}

impl FromStr for KekUri {
    type Err = KekError;

    fn from_str(text: &str) -> Result<Self> {
        let (scheme, rest) = text.split_once(':').ok_or(KekError::Uri(InvalidKekUri::NoScheme))?;
        let parsed = match scheme {
            "file" => path(rest).map(Self::File).ok_or(InvalidKekUri::Path),
            "env" => name(rest).map(Self::Environment).ok_or(InvalidKekUri::Variable),
            "pkcs11" if rest.contains("pin-value=") => Err(InvalidKekUri::PinValue),
            _ => match KmsService::ALL.into_iter().find(|service| service.scheme() == scheme) {
                Some(service) => KmsUri::new(service, rest).map(Self::Kms).ok_or(InvalidKekUri::Kms(service)),
                None => Err(InvalidKekUri::UnknownScheme),
            },
        };
        parsed.map_err(KekError::Uri)
    }
}

/// Accepts `/path` and `///path`. Refuses anything that could be a query or a fragment.
fn path(rest: &str) -> Option<PathBuf> {
    let path = rest.trim_prefix("//");
    let plain = !path.contains(['?', '#', '\0']) && !path.starts_with("//");
    (plain && path.starts_with('/') && path.len() > 1).then(|| Path::new(path).to_owned())
}

fn name(rest: &str) -> Option<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let valid_start = rest.bytes().next().is_some_and(|first| is_allowed(first) && !first.is_ascii_digit());
    (valid_start && rest.len() <= MAX_NAME_BYTES && rest.bytes().all(is_allowed)).then(|| rest.to_owned())
}

impl std::fmt::Debug for KekUri {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KekUri({self})")
    }
}
