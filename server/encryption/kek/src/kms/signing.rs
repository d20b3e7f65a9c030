//! Adapters for the crate `reqsign`, which finds credentials for AWS and Google Cloud. It tries several credential
//! sources in turn. The adapters give it access to the operating system, the HTTP client and the crypto library.

use std::cell::Cell;

use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use aws_lc_rs::{digest, hmac};
use bytes::Bytes;
use http::{Request, Response, Uri};
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{
    CommandExecute, CommandOutput, Context, Error, ErrorKind, FileRead, HttpSend, Result, Signer,
    SigningCredential,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

use super::error::{KmsError, KmsProblem, KmsResult};
use super::http::{HttpClient, is_metadata_host};
use super::variables::AllVariables;

tokio::task_local! {
    /// The error of a token service. `reqsign` discards these errors, so [`sign`] reads the error from here.
    static TOKEN_ERROR: Cell<Option<KmsError>>;
}

pub(super) fn context(http: &HttpClient) -> Context {
    let context = Context::new().with_env(AllVariables).with_http_send(http.clone());
    context.with_file_read(System).with_command_execute(System).with_crypto(System)
}

/// Adds credentials to a request. `places` lists the sources of credentials, for the error message.
pub(super) async fn sign(
    signer: &Signer<impl SigningCredential>,
    request: Request<Bytes>,
    places: &str,
) -> KmsResult<Request<Bytes>> {
    let (mut parts, body) = request.into_parts();
    let signing = async { (signer.sign(&mut parts, None).await, TOKEN_ERROR.with(Cell::take)) };
    let (signed, token_error) = TOKEN_ERROR.scope(Cell::new(None), signing).await;
    // The messages of these errors are not shown, because they may quote credentials.
    let convert = |error: Error| match error.kind() {
        ErrorKind::CredentialInvalid | ErrorKind::ConfigInvalid => {
            KmsProblem::NoCredentials.because(format!("found nothing valid in {places}"))
        }
        ErrorKind::RateLimited => KmsProblem::Throttled.because("the token service throttles calls"),
        _ if error.is_retryable() => KmsProblem::Unreachable.because("cannot reach the token service"),
        _ => KmsProblem::CredentialsRejected.because("the token service did not issue a token"),
    };
    signed.map_err(|error| token_error.unwrap_or_else(|| convert(error)))?;
    Ok(Request::from_parts(parts, body))
}

/// Classifies the response of a token service. The result is reported only if all credential sources fail. `None` means
/// that this source has no credentials.
fn token_problem(url: &Uri, response: &Response<Bytes>) -> Option<KmsProblem> {
    let mentions = |text: &str| response.body().windows(text.len()).any(|window| window == text.as_bytes());
    Some(match response.status().as_u16() {
        200..300 => KmsProblem::BadResponse,
        429 => KmsProblem::Throttled,
        408 | 500.. => KmsProblem::Unreachable,
        // This machine may be in another cloud, whose metadata service has the same address.
        _ if is_metadata_host(url) => return None,
        400 if mentions("Throttling") => KmsProblem::Throttled,
        400..=403
            if ["reasonable timeframe", "Signature expired", "not yet current"].into_iter().any(mentions) =>
        {
            KmsProblem::ClockSkew
        }
        400..=403 => KmsProblem::CredentialsRejected,
        _ => return None,
    })
}

/// Keeps the first failure, because the preferred source is tried first.
///
/// A successful response may still lack a token. So it is recorded as `BadResponse`, until another response arrives.
fn record_token_error(error: Option<KmsError>) {
    let is_failure = |earlier: &KmsError| earlier.problem != KmsProblem::BadResponse;
    TOKEN_ERROR.try_with(|first| first.set(first.take().filter(is_failure).or(error))).ok();
}

impl HttpSend for HttpClient {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let url = request.uri().clone();
        let result = self.send(request).await;
        match &result {
            Ok(response) => {
                let (host, status) = (url.host().unwrap_or_default(), response.status().as_u16());
                let detail = format!("token service {host}: HTTP {status} without a token");
                record_token_error(token_problem(&url, response).map(|problem| problem.because(detail)));
            }
            Err(error) if error.problem == KmsProblem::NoCredentials => {}
            Err(error) => {
                record_token_error(Some(error.problem.because(format!("token service {}", error.detail))));
            }
        }
        result.map_err(|error| Error::unexpected(error.detail).set_retryable(true))
    }
}

#[derive(Debug)]
struct System;

impl FileRead for System {
    #[expect(clippy::disallowed_methods, reason = "the file is not in the data directory")]
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        std::fs::read(path)
            .map_err(|error| Error::unexpected(format!("cannot read {path}")).with_source(error))
    }
}

impl CommandExecute for System {
    async fn command_execute(&self, program: &str, args: &[&str]) -> Result<CommandOutput> {
        let output = tokio::process::Command::new(program).args(args).kill_on_drop(true).output().await;
        let output = output.map_err(|error| Error::command_unavailable(format!("{program}: {error}")))?;
        let status = output.status.code().unwrap_or(-1);
        Ok(CommandOutput { status, stdout: output.stdout, stderr: output.stderr })
    }
}

impl CryptoProvider for System {
    /// AWS uses SHA-1 for the names of cached SSO tokens.
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20]> {
        to_array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input))
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32]> {
        to_array(digest::digest(&digest::SHA256, input))
    }

    fn hmac_sha1(&self, _key: &[u8], _input: &[u8]) -> Result<[u8; 20]> {
        Err(Error::config_invalid("HMAC-SHA-1 is not supported"))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32]> {
        to_array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input))
    }

    /// Signs with the key of a Google service account.
    fn rsa_pkcs1v15_sha256_sign(&self, private_key_pem: &[u8], message: &[u8]) -> Result<Vec<u8>> {
        let invalid = || Error::credential_invalid("the private key is not an RSA key in PKCS#8");
        let der = PrivateKeyDer::from_pem_slice(private_key_pem).map_err(|_| invalid())?;
        let key = RsaKeyPair::from_pkcs8(der.secret_der()).map_err(|_| invalid())?;
        let (random, mut signature) =
            (aws_lc_rs::rand::SystemRandom::new(), vec![0; key.public_modulus_len()]);
        key.sign(&RSA_PKCS1_SHA256, &random, message, &mut signature).map_err(|_| invalid())?;
        Ok(signature)
    }
}

fn to_array<const N: usize>(hash: impl AsRef<[u8]>) -> Result<[u8; N]> {
    hash.as_ref().try_into().map_err(|_| Error::unexpected("a hash has the wrong length"))
}
