//! AWS KMS: `Encrypt` and `Decrypt` with a symmetric key.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use elastickv_crypto::WrapContext;
use futures_util::future::BoxFuture;
use http::Request;
use reqsign_aws_v4::{Credential, DefaultCredentialProvider, RequestSigner};
use reqsign_core::Signer;
use serde_json::{Value, json};

use super::error::{KmsProblem, KmsResult};
use super::http::{HttpClient, Reply, endpoint, with_body};
use super::{Encrypted, KmsClient, Plaintext, signing};

const CREDENTIAL_PLACES: &str =
    "AWS_ACCESS_KEY_ID, the shared profile, web identity, and the metadata of the container and the instance";

pub(super) struct AwsKms {
    arn: String,
    endpoint: String,
    http: HttpClient,
    signer: Signer<Credential>,
}

impl AwsKms {
    pub fn new(arn: &str) -> KmsResult<Self> {
        let region = arn.split(':').nth(3).unwrap_or_default();
        let domain = if arn.starts_with("arn:aws-cn:") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let endpoint = endpoint(&["AWS_ENDPOINT_URL_KMS", "AWS_ENDPOINT_URL"])?;
        let endpoint = endpoint.unwrap_or_else(|| format!("https://kms.{region}.{domain}"));
        let http = HttpClient::new("AWS_CA_BUNDLE")?;
        let (credentials, signer) = (DefaultCredentialProvider::new(), RequestSigner::new("kms", region));
        let signer = Signer::new(signing::context(&http), credentials, signer);
        Ok(Self { arn: arn.to_owned(), endpoint, http, signer })
    }

    /// The request always names the key. Otherwise, `Decrypt` would accept any key that the caller may use.
    async fn call(&self, action: &str, field: &str, data: &str, context: WrapContext) -> KmsResult<Reply> {
        let body =
            json!({ "KeyId": self.arn, field: data, "EncryptionContext": encryption_context(context) });
        let body = body.to_string();
        let request = Request::post(format!("{}/", self.endpoint))
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", format!("TrentService.{action}"))
            .header("x-amz-content-sha256", hex::encode(digest(&SHA256, body.as_bytes())));
        let request = signing::sign(&self.signer, with_body(request, body)?, CREDENTIAL_PLACES).await?;
        let reply = self.http.call(request, &[data]).await?;
        if reply.status.is_success() {
            return Ok(reply);
        }
        let code = reply.text("/__type").rsplit('#').next().unwrap_or_default();
        // Further lines may quote the signed request.
        let message = [reply.text("/message"), reply.text("/Message")].concat();
        let message = message.lines().next().unwrap_or_default();
        Err(reply.error(&format!("kms:{action}"), problem(code, message), &format!("{code} {message}")))
    }
}

/// CloudTrail logs these fields, and policies can test them.
fn encryption_context(context: WrapContext) -> Value {
    json!({
        "elastickv:cluster": context.cluster.to_string(),
        "elastickv:key": context.key.to_string(),
        "elastickv:purpose": context.purpose.to_string(),
    })
}

fn problem(code: &str, message: &str) -> Option<KmsProblem> {
    let is_about_time = ["Signature expired", "not yet current"].iter().any(|text| message.contains(text));
    Some(match code {
        "InvalidSignatureException" if is_about_time => KmsProblem::ClockSkew,
        "RequestExpired" => KmsProblem::ClockSkew,
        "InvalidSignatureException"
        | "UnrecognizedClientException"
        | "InvalidClientTokenId"
        | "ExpiredTokenException" => KmsProblem::CredentialsRejected,
        "AccessDeniedException" => KmsProblem::PermissionDenied,
        "NotFoundException" => KmsProblem::KeyNotFound,
        "KMSInvalidStateException" if message.contains("deletion") => KmsProblem::KeyDeleted,
        "DisabledException" | "KMSInvalidStateException" => KmsProblem::KeyDisabled,
        "InvalidKeyUsageException" => KmsProblem::WrongKeyType,
        "InvalidCiphertextException" | "IncorrectKeyException" => KmsProblem::ForeignCiphertext,
        "ThrottlingException" | "LimitExceededException" => KmsProblem::Throttled,
        _ => return None,
    })
}

impl KmsClient for AwsKms {
    fn encrypt<'a>(
        &'a self,
        plaintext: &'a [u8],
        context: WrapContext,
    ) -> BoxFuture<'a, KmsResult<Encrypted>> {
        Box::pin(async move {
            let reply =
                self.call("Encrypt", "Plaintext", &BASE64_STANDARD.encode(plaintext), context).await?;
            let ciphertext = reply.required("/CiphertextBlob")?.to_owned();
            Ok(Encrypted { ciphertext, key_id: reply.required("/KeyId")?.to_owned() })
        })
    }

    fn decrypt<'a>(
        &'a self,
        ciphertext: &'a str,
        context: WrapContext,
    ) -> BoxFuture<'a, KmsResult<Plaintext>> {
        Box::pin(async move {
            let reply = self.call("Decrypt", "CiphertextBlob", ciphertext, context).await?;
            reply.decode("/Plaintext", &BASE64_STANDARD)
        })
    }
}

/// An IAM policy. The resource of a policy cannot be an alias, so an alias becomes a condition.
pub(super) fn policy(arn: &str) -> String {
    let actions = ["kms:Encrypt", "kms:Decrypt"];
    let statement = match arn.split_once(":alias/") {
        None => json!({ "Effect": "Allow", "Action": actions, "Resource": arn }),
        Some((account, alias)) => json!({
            "Effect": "Allow",
            "Action": actions,
            "Resource": format!("{account}:key/*"),
            "Condition": { "ForAnyValue:StringEquals": { "kms:ResourceAliases": format!("alias/{alias}") } },
        }),
    };
    format!("{:#}\n", json!({ "Version": "2012-10-17", "Statement": [statement] }))
}
