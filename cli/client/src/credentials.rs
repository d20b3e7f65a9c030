//! The credentials of a client, and the certificate authority that it trusts.

use std::path::Path;
use std::sync::Arc;

use elastickv_tls::{Dialer, TlsError};
use parking_lot::RwLock;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

use crate::Error;

/// How a client proves who it is. The default is a connection without TLS, and so without credentials.
///
/// Files are in PEM format, and are read once. Only its owner may have access to the file of a private key.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    dialer: Option<Dialer>,
    /// The token, which all clones share. It is marked as sensitive, so that `Debug` does not print it.
    bearer: Option<Arc<RwLock<MetadataValue<Ascii>>>>,
}

impl Credentials {
    /// TLS with a client certificate.
    pub fn certificate(authority: &Path, certificate: &Path, key: &Path) -> Result<Self, Error> {
        Self::new(Dialer::load(authority, Some((certificate, key)), None).map_err(invalid)?, None)
    }

    /// TLS with the token of a user, or with a token of an issuer that the cluster trusts.
    pub fn token(authority: &Path, token: &str) -> Result<Self, Error> {
        Self::new(Dialer::load(authority, None, None).map_err(invalid)?, Some(token))
    }

    /// TLS with any settings. White space around the token is ignored.
    pub fn new(dialer: Dialer, token: Option<&str>) -> Result<Self, Error> {
        let bearer = token.map(str::trim).map(bearer).transpose()?;
        Ok(Self { dialer: Some(dialer), bearer: bearer.map(RwLock::new).map(Arc::new) })
    }

    /// Replaces the token in all clones, and so in the clients that use them. Call this before the old token expires.
    pub fn replace_token(&self, token: &str) -> Result<(), Error> {
        let no_token = || Error::InvalidArgument("these credentials have no token".to_owned());
        *self.bearer.as_ref().ok_or_else(no_token)?.write() = bearer(token.trim())?;
        Ok(())
    }

    /// `None` if connections are not encrypted.
    pub fn dialer(&self) -> Option<&Dialer> {
        self.dialer.as_ref()
    }

    pub fn bearer_token(&self) -> Option<String> {
        self.bearer.as_ref()?.read().to_str().ok()?.strip_prefix("Bearer ").map(str::to_owned)
    }

    pub(crate) fn sign(&self, metadata: &mut MetadataMap) {
        if let Some(bearer) = &self.bearer {
            metadata.insert("authorization", bearer.read().clone());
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
