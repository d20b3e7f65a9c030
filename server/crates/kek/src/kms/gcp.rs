//! Google Cloud KMS: `encrypt` and `decrypt` with a symmetric key, and CRC32C checksums in both directions.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use crc32c::crc32c;
use elastickv_crypto::WrapContext;
use futures_util::future::BoxFuture;
use reqsign_core::Signer;
use reqsign_google::{Credential, DefaultCredentialProvider, RequestSigner};
use serde_json::json;

use super::error::{KmsProblem, KmsResult};
use super::http::{HttpClient, Reply, endpoint, post_json, with_body};
use super::{Encrypted, KmsClient, Plaintext, signing};

const CREDENTIAL_PLACES: &str =
    "GOOGLE_APPLICATION_CREDENTIALS, the application default credentials of gcloud, and the metadata server";

pub(super) struct GcpKms {
    key_url: String,
    http: HttpClient,
    signer: Signer<Credential>,
}

impl GcpKms {
    pub fn new(key: &str) -> KmsResult<Self> {
        let endpoint = endpoint(&["CLOUDSDK_API_ENDPOINT_OVERRIDES_CLOUDKMS"])?;
        let key_url =
            format!("{}/v1/{key}", endpoint.as_deref().unwrap_or("https://cloudkms.googleapis.com"));
        let http = HttpClient::new("CLOUDSDK_CORE_CUSTOM_CA_CERTS_FILE")?;
        let (credentials, signer) = (DefaultCredentialProvider::new(), RequestSigner::new("cloudkms"));
        let signer = Signer::new(signing::context(&http), credentials, signer);
        Ok(Self { key_url, http, signer })
    }

    async fn call(&self, method: &str, field: &str, data: &[u8], context: WrapContext) -> KmsResult<Reply> {
        let encoded = BASE64_STANDARD.encode(data);
        let body = json!({
            field: encoded,
            format!("{field}Crc32c"): crc32c(data).to_string(),
            "additionalAuthenticatedData": BASE64_STANDARD.encode(context.aad()),
            "additionalAuthenticatedDataCrc32c": crc32c(&context.aad()).to_string(),
        });
        let request = with_body(post_json(format!("{}:{method}", self.key_url)), body)?;
        let request = signing::sign(&self.signer, request, CREDENTIAL_PLACES).await?;
        let reply = self.http.call(request, &[&encoded]).await?;
        if reply.status.is_success() {
            return Ok(reply);
        }
        let (status, message) = (reply.text("/error/status"), reply.text("/error/message"));
        Err(reply.error(method, problem(status, message), &format!("{status} {message}")))
    }
}

fn problem(status: &str, message: &str) -> Option<KmsProblem> {
    Some(match status {
        "FAILED_PRECONDITION" if message.contains("DESTROY") => KmsProblem::KeyDeleted,
        "FAILED_PRECONDITION" if message.contains("DISABLED") => KmsProblem::KeyDisabled,
        "FAILED_PRECONDITION" | "INVALID_ARGUMENT" if message.contains("purpose") => KmsProblem::WrongKeyType,
        "INVALID_ARGUMENT" if message.contains("checksum") => KmsProblem::BadResponse,
        "INVALID_ARGUMENT" if message.contains("Decryption failed") => KmsProblem::ForeignCiphertext,
        _ => return None,
    })
}

/// Decodes a field of a response, and verifies its checksum.
fn verified(reply: &Reply, pointer: &str) -> KmsResult<Plaintext> {
    let data = reply.decode(pointer, &BASE64_STANDARD)?;
    match reply.text(&format!("{pointer}Crc32c")) == crc32c(&data).to_string() {
        true => Ok(data),
        false => Err(KmsProblem::BadResponse.because(format!("the checksum of {pointer} is wrong"))),
    }
}

impl KmsClient for GcpKms {
    fn encrypt<'a>(
        &'a self,
        plaintext: &'a [u8],
        context: WrapContext,
    ) -> BoxFuture<'a, KmsResult<Encrypted>> {
        Box::pin(async move {
            let reply = self.call("encrypt", "plaintext", plaintext, context).await?;
            let ciphertext = BASE64_STANDARD.encode(verified(&reply, "/ciphertext")?);
            Ok(Encrypted { ciphertext, key_id: reply.required("/name")?.to_owned() })
        })
    }

    fn decrypt<'a>(
        &'a self,
        ciphertext: &'a str,
        context: WrapContext,
    ) -> BoxFuture<'a, KmsResult<Plaintext>> {
        Box::pin(async move {
            let damaged = |_| KmsProblem::ForeignCiphertext.because("it is not Base64");
            let ciphertext = BASE64_STANDARD.decode(ciphertext).map_err(damaged)?;
            verified(&self.call("decrypt", "ciphertext", &ciphertext, context).await?, "/plaintext")
        })
    }
}

pub(super) fn policy(key: &str) -> String {
    format!(
        "gcloud kms keys add-iam-policy-binding {key} \\\n    \
         --role roles/cloudkms.cryptoKeyEncrypterDecrypter --member serviceAccount:ACCOUNT\n"
    )
}
