//! The credentials of this program, and the certificate authorities that it trusts.

use std::path::{Path, PathBuf};

use elastickv_client::Credentials;
use elastickv_tls::{Dialer, TlsError};
use elastickv_types::PeerAddress;

use super::token::{TokenRenewal, TokenSource};
use crate::args::credentials::{CredentialArgs, quoted};
use crate::error::{CliError, Code};
use crate::local_files;

#[derive(Clone, Debug, Default)]
pub struct ClientCredentials {
    pub loaded: Credentials,
    certificate: Option<PathBuf>,
    authority: Option<PathBuf>,
    _renewal: Option<TokenRenewal>,
}

impl ClientCredentials {
    pub fn load(args: &CredentialArgs) -> Result<Self, CliError> {
        let usage = |text: String| CliError::new(Code::Usage, text);
        let Some(authority) = &args.tls_ca else {
            let others = [
                ("--tls-cert", args.tls_cert.is_some()),
                ("--tls-key", args.tls_key.is_some()),
                ("--tls-server-name", args.tls_server_name.is_some()),
                ("--token-file", args.token_file.is_some()),
                ("--token-command", args.token_command.is_some()),
            ];
            let Some((flag, _)) = others.into_iter().find(|(_, given)| *given) else {
                return Ok(Self::default());
            };
            return Err(usage(format!("{flag} needs --tls-ca: it is only used on encrypted connections")));
        };
        let identity = match (&args.tls_cert, &args.tls_key) {
            (Some(certificate), Some(key)) => Some((certificate.as_path(), key.as_path())),
            (None, None) => None,
            _ => return Err(usage("--tls-cert and --tls-key must be used together".to_owned())),
        };
        let dialer =
            Dialer::load(authority, identity, args.tls_server_name.as_deref()).map_err(
                |error| match error {
                    TlsError::ServerName { .. } => usage(format!("--tls-server-name: {error}")),
                    _ => CliError::new(Code::BadCredentials, error.to_string()),
                },
            )?;
        let source = match (&args.token_file, &args.token_command) {
            (Some(_), Some(_)) => return Err(usage("use either --token-file or --token-command".to_owned())),
            (Some(path), None) => Some(TokenSource::File(path.clone())),
            (None, line) => line.clone().map(TokenSource::Command),
        };
        let token = source.as_ref().map(TokenSource::read).transpose()?;
        let loaded = Credentials::new(dialer, token.as_deref()).map_err(|error| match &source {
            Some(source) => source.error("it does not contain a valid token"),
            None => usage(error.to_string()),
        })?;
        let _renewal = source.and_then(|source| source.keep_renewed(loaded.clone()));
        Ok(Self { loaded, certificate: args.tls_cert.clone(), authority: Some(authority.clone()), _renewal })
    }

    pub fn certificate(&self) -> Option<&Path> {
        self.certificate.as_deref()
    }

    /// When the client certificate expires, in Unix milliseconds.
    pub fn expiry_ms(&self) -> Option<u64> {
        self.loaded.dialer()?.not_after_ms()
    }

    /// The advice for a certificate that expires. It names the directory of the CA if the key of the CA is there.
    pub fn renewal_hint(&self) -> String {
        let dir = self.authority.as_deref().and_then(Path::parent);
        match dir.filter(|dir| dir.is_absolute() && local_files::exists(&dir.join("ca.key"))) {
            Some(dir) => format!("{{cli}} certs renew --dir {}", quoted(&dir.to_string_lossy())),
            None => Code::CertificateEnds.entry().hint.to_owned(),
        }
    }

    /// Builds the error for an expired client certificate.
    pub fn expired(&self, server: &PeerAddress) -> CliError {
        let file = self.certificate.as_deref().unwrap_or(Path::new("the certificate"));
        let text = format!("{server}: the server refused {}, because it has expired", file.display());
        CliError::new(Code::TlsFailed, text).hint(self.renewal_hint())
    }

    pub fn redact_token(&self, text: &str) -> String {
        match self.loaded.bearer_token() {
            Some(token) => text.replace(&token, "[left out]"),
            None => text.to_owned(),
        }
    }
}
