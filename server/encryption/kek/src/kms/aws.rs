//! AWS KMS: `Encrypt` and `Decrypt` with a symmetric key.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use elastickv_crypto::WrapContext;
use futures_util::future::{BoxFuture, join};
use http::Request;
use http::request::Builder;
use reqsign_aws_v4::{Credential, DefaultCredentialProvider, RequestSigner};
use reqsign_core::Signer;
use serde_json::{Value, json};

use super::error::{KmsProblem, KmsResult};
use super::http::{HttpClient, KmsReply, endpoint, with_body};
use super::{Encrypted, KmsClient, KmsDescription, Plaintext, signing};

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
        let endpoint = service_endpoint("kms", "AWS_ENDPOINT_URL_KMS", arn)?;
        let http = HttpClient::new("AWS_CA_BUNDLE")?;
        let (credentials, signer) =
            (DefaultCredentialProvider::new(), RequestSigner::new("kms", region(arn)));
        let signer = Signer::new(signing::context(&http), credentials, signer);
        Ok(Self { arn: arn.to_owned(), endpoint, http, signer })
    }

    /// The request always names the key. Otherwise `Decrypt` would accept a ciphertext from any key of the caller.
    async fn call(&self, action: &str, field: &str, data: &str, context: WrapContext) -> KmsResult<KmsReply> {
        let body =
            json!({ "KeyId": self.arn, field: data, "EncryptionContext": encryption_context(context) });
        self.call_action(action, body, &[data]).await
    }

    async fn send(
        &self,
        signer: &Signer<Credential>,
        request: Builder,
        body: &str,
        secrets: &[&str],
    ) -> KmsResult<KmsReply> {
        let request = request.header("x-amz-content-sha256", hex::encode(digest(&SHA256, body.as_bytes())));
        let request = signing::sign(signer, with_body(request, body)?, CREDENTIAL_PLACES).await?;
        self.http.call(request, secrets).await
    }

    async fn call_action(&self, action: &str, body: Value, secrets: &[&str]) -> KmsResult<KmsReply> {
        let request = Request::post(format!("{}/", self.endpoint))
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", format!("TrentService.{action}"));
        let reply = self.send(&self.signer, request, &body.to_string(), secrets).await?;
        if reply.status.is_success() {
            return Ok(reply);
        }
        let code = reply.text("/__type").rsplit('#').next().unwrap_or_default();
        // Keep only the first line, because further lines may quote the signed request.
        let message = [reply.text("/message"), reply.text("/Message")].concat();
        let message = message.lines().next().unwrap_or_default();
        Err(reply.error(
            &format!("kms:{action}"),
            problem(&self.arn, code, message),
            &format!("{code} {message}"),
        ))
    }

    /// Asks AWS for the ARN of the caller. This call needs no permission.
    async fn identity(&self) -> KmsResult<String> {
        let signer = self.signer.clone().with_request_signer(RequestSigner::new("sts", region(&self.arn)));
        let request =
            Request::post(format!("{}/", service_endpoint("sts", "AWS_ENDPOINT_URL_STS", &self.arn)?))
                .header("content-type", "application/x-www-form-urlencoded")
                .header("accept", "application/json");
        let reply = self.send(&signer, request, "Action=GetCallerIdentity&Version=2011-06-15", &[]).await?;
        if !reply.status.is_success() {
            return Err(reply.error("sts:GetCallerIdentity", None, reply.text("/Error/Code")));
        }
        Ok(reply.required("/GetCallerIdentityResponse/GetCallerIdentityResult/Arn")?.to_owned())
    }

    async fn key_state(&self) -> KmsResult<String> {
        let reply = self.call_action("DescribeKey", json!({ "KeyId": self.arn }), &[]).await?;
        Ok(format!("{}, {}", reply.required("/KeyMetadata/KeyState")?, reply.text("/KeyMetadata/KeySpec")))
    }
}

fn region(arn: &str) -> &str {
    arn.split(':').nth(3).unwrap_or_default()
}

fn account(arn: &str) -> Option<&str> {
    arn.split(':').nth(4)
}

fn service_endpoint(service: &str, variable: &str, arn: &str) -> KmsResult<String> {
    let domain = if arn.starts_with("arn:aws-cn:") { "amazonaws.com.cn" } else { "amazonaws.com" };
    let endpoint = endpoint(&[variable, "AWS_ENDPOINT_URL"])?;
    Ok(endpoint.unwrap_or_else(|| format!("https://{service}.{}.{domain}", region(arn))))
}

/// CloudTrail logs these fields, and IAM policies can use them in conditions.
fn encryption_context(context: WrapContext) -> Value {
    json!({
        "elastickv:cluster": context.cluster.to_string(),
        "elastickv:key": context.key.to_string(),
        "elastickv:purpose": context.purpose.to_string(),
    })
}

fn problem(arn: &str, code: &str, message: &str) -> Option<KmsProblem> {
    let caller = message.strip_prefix("User: ").filter(|caller| caller.starts_with("arn:"));
    let is_other_account = caller.is_some_and(|caller| account(caller) != account(arn));
    let is_about_time = ["Signature expired", "not yet current"].iter().any(|text| message.contains(text));
    Some(match code {
        "InvalidSignatureException" if is_about_time => KmsProblem::ClockSkew,
        "InvalidSignatureException" if message.contains("valid region") => KmsProblem::WrongRegion,
        "RequestExpired" => KmsProblem::ClockSkew,
        "InvalidSignatureException"
        | "UnrecognizedClientException"
        | "InvalidClientTokenId"
        | "ExpiredTokenException" => KmsProblem::CredentialsRejected,
        // An operator may use a key from another account on purpose. If the message mentions an "identity-based"
        // policy, the account is correct, and the caller only lacks a permission.
        "AccessDeniedException" if is_other_account && !message.contains("identity-based") => {
            KmsProblem::WrongAccount
        }
        "AccessDeniedException" => KmsProblem::PermissionDenied,
        "NotFoundException" => KmsProblem::KeyNotFound,
        "KMSInvalidStateException" if message.contains("deletion") => KmsProblem::KeyDeleted,
        "KMSInvalidStateException" if message.contains("pending import") => KmsProblem::KeyDisabled,
        // An outage of a custom key store has this code too.
        "KMSInvalidStateException" => KmsProblem::Unreachable,
        "DisabledException" => KmsProblem::KeyDisabled,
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

    fn describe(&self) -> BoxFuture<'_, KmsDescription> {
        Box::pin(async move {
            let (identity, key_state) = join(self.identity(), self.key_state()).await;
            KmsDescription::new(identity, key_state)
        })
    }
}

/// Returns an IAM policy. IAM does not accept an alias as `Resource`, so an alias is put into a `Condition`.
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
