//! The credentials of a client, and the certificate authority that it trusts.

use std::path::Path;

use elastickv_tls::{Dialer, TlsError};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

use crate::Error;

/// How a client proves who it is. The default is a connection without TLS, and so without credentials.
///
/// Files are in PEM format, and are read once. Only its owner may have access to the file of a private key.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    dialer: Option<Dialer>,
    /// The token. It is marked as sensitive, so that `Debug` does not print it.
    bearer: Option<MetadataValue<Ascii>>,
}

impl Credentials {
    /// TLS with a client certificate.
    pub fn certificate(authority: &Path, certificate: &Path, key: &Path) -> Result<Self, Error> {
        Self::new(Dialer::load(authority, Some((certificate, key)), None).map_err(invalid)?, None)
    }

    /// TLS with the token of a user.
    pub fn token(authority: &Path, token: &str) -> Result<Self, Error> {
        Self::new(Dialer::load(authority, None, None).map_err(invalid)?, Some(token))
    }

    /// TLS with any settings. White space around the token is ignored.
    pub fn new(dialer: Dialer, token: Option<&str>) -> Result<Self, Error> {
        Ok(Self { dialer: Some(dialer), bearer: token.map(str::trim).map(bearer).transpose()? })
    }

    /// `None` if connections are not encrypted.
    pub fn dialer(&self) -> Option<&Dialer> {
        self.dialer.as_ref()
    }

    pub fn bearer_token(&self) -> Option<&str> {
        self.bearer.as_ref()?.to_str().ok()?.strip_prefix("Bearer ")
    }

    pub(crate) fn sign(&self, metadata: &mut MetadataMap) {
        if let Some(bearer) = &self.bearer {
            metadata.insert("authorization", bearer.clone());
        }
    }
}

fn invalid(error: TlsError) -> Error {
    Error::InvalidArgument(error.to_string())
}

fn bearer(token: &str) -> Result<MetadataValue<Ascii>, Error> {
    let is_valid = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    let value = format!("Bearer {token}").parse().ok().filter(|_| is_valid);
    let mut value: MetadataValue<Ascii> =
        value.ok_or(Error::InvalidArgument("a token must be one word of ASCII characters".to_owned()))?;
    value.set_sensitive(true);
    Ok(value)
}
