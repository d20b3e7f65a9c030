//! Google Cloud KMS: `encrypt` and `decrypt` with a symmetric key. Requests and responses have CRC32C checksums.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use elastickv_crc::crc32c;
use elastickv_crypto::WrapContext;
use futures_util::future::{BoxFuture, join};
use http::Request;
use http::request::Builder;
use reqsign_core::{ProvideCredential, Signer};
use reqsign_google::{
    Credential, DefaultCredentialProvider, RequestSigner, ServiceAccount, VmMetadataCredentialProvider,
};
use serde_json::json;

use super::error::{KmsError, KmsProblem, KmsResult};
use super::http::{HttpClient, KmsReply, endpoint, post_json, with_body};
use super::{Encrypted, KmsClient, KmsDescription, Plaintext, signing, variable};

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

    async fn call(
        &self,
        method: &str,
        field: &str,
        data: &[u8],
        context: WrapContext,
    ) -> KmsResult<KmsReply> {
        let encoded = BASE64_STANDARD.encode(data);
        let body = json!({
            field: encoded,
            format!("{field}Crc32c"): crc32c(data).to_string(),
            "additionalAuthenticatedData": BASE64_STANDARD.encode(context.aad()),
            "additionalAuthenticatedDataCrc32c": crc32c(&context.aad()).to_string(),
        });
        self.send(method, post_json(format!("{}:{method}", self.key_url)), &body.to_string(), &[&encoded])
            .await
    }

    async fn send(
        &self,
        method: &str,
        request: Builder,
        body: &str,
        secrets: &[&str],
    ) -> KmsResult<KmsReply> {
        let request = signing::sign(&self.signer, with_body(request, body)?, CREDENTIAL_PLACES).await?;
        let reply = self.http.call(request, secrets).await?;
        if reply.status.is_success() {
            return Ok(reply);
        }
        let (status, message) = (reply.text("/error/status"), reply.text("/error/message"));
        Err(reply.error(method, problem(status, message), &format!("{status} {message}")))
    }

    async fn account(&self) -> Option<String> {
        let used = self.signer.credential_for(None).await.ok()?;
        if let Some(email) = used.service_account().map(ServiceAccount::client_email).or(used.signer_email())
        {
            return Some(email.to_owned());
        }
        // Report the service account of the machine only if the token in use comes from the metadata server.
        let (provider, context) = (VmMetadataCredentialProvider::new(), signing::context(&self.http));
        let of_machine = provider.provide_credential(&context).await.ok()??;
        if of_machine.token()?.access_token() != used.token()?.access_token() {
            return None;
        }
        let host = variable("GCE_METADATA_HOST").unwrap_or_else(|| "metadata.google.internal".to_owned());
        let url =
            format!("http://{host}/computeMetadata/v1/instance/service-accounts/default/?recursive=true");
        let request = with_body(Request::get(url).header("metadata-flavor", "Google"), "").ok()?;
        Some(self.http.call(request, &[]).await.ok()?.required("/email").ok()?.to_owned())
    }

    async fn key_state(&self) -> KmsResult<String> {
        let reply = self.send("get", Request::get(&self.key_url), "", &[]).await?;
        Ok(format!("{}, {}", reply.required("/primary/state")?, reply.text("/primary/algorithm")))
    }
}

fn problem(status: &str, message: &str) -> Option<KmsProblem> {
    Some(match status {
        "FAILED_PRECONDITION" if message.contains("DESTROY") => KmsProblem::KeyDeleted,
        "FAILED_PRECONDITION" if message.contains("DISABLED") => KmsProblem::KeyDisabled,
        "FAILED_PRECONDITION" | "INVALID_ARGUMENT" if message.contains("purpose") => KmsProblem::WrongKeyType,
        "NOT_FOUND" if message.contains("was sent to location") => KmsProblem::WrongRegion,
        "INVALID_ARGUMENT" if message.contains("checksum") => KmsProblem::BadResponse,
        "INVALID_ARGUMENT" if message.contains("Decryption failed") => KmsProblem::ForeignCiphertext,
        _ => return None,
    })
}

/// Decodes a field of a response, and verifies its checksum.
fn verified(reply: &KmsReply, pointer: &str) -> KmsResult<Plaintext> {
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

    fn describe(&self) -> BoxFuture<'_, KmsDescription> {
        Box::pin(async move {
            let (account, key_state) = join(self.account(), self.key_state()).await;
            let identity = account.ok_or_else(|| "the credentials do not name an account".to_owned());
            KmsDescription { identity, key_state: key_state.map_err(KmsError::cause) }
        })
    }
}

pub(super) fn policy(key: &str) -> String {
    format!(
        "gcloud kms keys add-iam-policy-binding {key} \\\n    \
         --role roles/cloudkms.cryptoKeyEncrypterDecrypter --member serviceAccount:ACCOUNT\n"
    )
}
