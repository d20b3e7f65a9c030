//! Azure Key Vault: `wrapkey` and `unwrapkey` with an RSA key.
//!
//! RSA-OAEP cannot authenticate additional data. The one-time key (see `kms.rs`) authenticates the context instead.

use std::process::Stdio;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD_INDIFFERENT as BASE64_URL;
use elastickv_crypto::WrapContext;
use futures_util::future::BoxFuture;
use http::request::Builder;
use http::{HeaderValue, Request};
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::error::{KmsError, KmsProblem, KmsResult};
use super::http::{HttpClient, KmsReply, endpoint, post_json, sensitive, with_body};
use super::uri::is_segment;
use super::{Encrypted, KmsClient, KmsDescription, Plaintext, credential, read_credential, variable};

const API_VERSION: &str = "7.4";
const METADATA_ENDPOINT: &str = "http://169.254.169.254";
const JWT_ASSERTION: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

pub(super) struct AzureKeyVault {
    key_url: String,
    /// The audience of tokens, such as `https://vault.azure.net`.
    resource: String,
    http: HttpClient,
    token: OnceCell<HeaderValue>,
}

impl AzureKeyVault {
    /// The first part of `key` is a full host name, or the name of a vault in the public Azure cloud.
    pub fn new(key: &str) -> KmsResult<Self> {
        let (vault, path) = key.split_once('/').unwrap_or_default();
        let (vault, domain) = vault.split_once('.').unwrap_or((vault, "vault.azure.net"));
        let endpoint = endpoint(&["AZURE_KEYVAULT_ENDPOINT"])?;
        let endpoint = endpoint.unwrap_or_else(|| format!("https://{vault}.{domain}"));
        Ok(Self {
            key_url: format!("{endpoint}/{path}"),
            resource: format!("https://{domain}"),
            http: HttpClient::new("AZURE_CA_BUNDLE")?,
            token: OnceCell::new(),
        })
    }

    /// Tries these credentials in order: a client secret, a workload identity, a managed identity, the Azure CLI.
    async fn log_in(&self) -> KmsResult<HeaderValue> {
        let reply = if let Some(secret) = credential("AZURE_CLIENT_SECRET")? {
            self.request_token(&[("client_secret", &secret)], &secret).await?
        } else if let Some(path) = variable("AZURE_FEDERATED_TOKEN_FILE") {
            let jwt = read_credential(&path)?;
            self.request_token(&[("client_assertion_type", JWT_ASSERTION), ("client_assertion", &jwt)], &jwt)
                .await?
        } else if let (Some(url), Some(secret)) = (variable("IDENTITY_ENDPOINT"), variable("IDENTITY_HEADER"))
        {
            // App Service and Container Apps set these variables. The endpoint may use plain HTTP.
            let request =
                self.identity_request(&url, "2019-08-01").header("x-identity-header", sensitive(&secret)?);
            self.http.call(with_body(request, "")?, &[]).await?
        } else {
            return match self.request_managed_token().await.and_then(|reply| bearer(&reply)) {
                // After a temporary error, do not try the CLI, because the CLI may log in as a different identity.
                Err(error) if !error.problem.is_transient() => self.cli_token().await.map_err(|cli| {
                    error.problem.because(format!("{}; Azure CLI: {}", error.detail, cli.detail))
                }),
                result => result,
            };
        };
        bearer(&reply)
    }

    /// Gets a token from the Azure CLI. Errors do not quote the CLI's output, because it may contain a token.
    async fn cli_token(&self) -> KmsResult<HeaderValue> {
        let mut command = tokio::process::Command::new("az");
        command.args(["account", "get-access-token", "--query", "accessToken", "--output", "tsv"]);
        command.args(["--resource", &self.resource]);
        if let Some(tenant) = variable("AZURE_TENANT_ID") {
            command.args(["--tenant", &tenant]);
        }
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
        let output =
            output.map_err(|error| KmsProblem::NoCredentials.because(format!("cannot run az: {error}")))?;
        match String::from_utf8_lossy(&output.stdout).trim() {
            token if output.status.success() && !token.is_empty() => sensitive(&format!("Bearer {token}")),
            _ => Err(KmsProblem::NoCredentials.because("az returned no token; run `az login`")),
        }
    }

    fn identity_request(&self, url: &str, api_version: &str) -> Builder {
        let client = variable("AZURE_CLIENT_ID");
        let mut query = vec![("api-version", api_version), ("resource", &self.resource)];
        query.extend(client.as_deref().map(|client| ("client_id", client)));
        Request::get(format!("{url}?{}", form(&query)))
    }

    async fn request_token(&self, proof: &[(&str, &str)], secret: &str) -> KmsResult<KmsReply> {
        let required =
            |name| variable(name).ok_or_else(|| KmsProblem::Settings.because(format!("{name} is not set")));
        let (tenant, client) = (required("AZURE_TENANT_ID")?, required("AZURE_CLIENT_ID")?);
        let authority = endpoint(&["AZURE_AUTHORITY_HOST"])?;
        let authority = authority.as_deref().unwrap_or("https://login.microsoftonline.com");
        let scope = format!("{}/.default", self.resource);
        let fields = [("grant_type", "client_credentials"), ("client_id", &client), ("scope", &scope)];
        let request = Request::post(format!("{authority}/{tenant}/oauth2/v2.0/token"))
            .header("content-type", "application/x-www-form-urlencoded");
        let encoded_secret: String = form_urlencoded::byte_serialize(secret.as_bytes()).collect();
        self.http
            .call(with_body(request, form(&[&fields, proof].concat()))?, &[secret, &encoded_secret])
            .await
    }

    async fn request_managed_token(&self) -> KmsResult<KmsReply> {
        let host = variable("AZURE_POD_IDENTITY_AUTHORITY_HOST");
        let host = host.as_deref().unwrap_or(METADATA_ENDPOINT);
        let request = self.identity_request(&format!("{host}/metadata/identity/oauth2/token"), "2018-02-01");
        self.http.call(with_body(request.header("metadata", "true"), "")?, &[]).await.map_err(|error| {
            let places = "AZURE_CLIENT_SECRET and AZURE_FEDERATED_TOKEN_FILE are not set";
            error.problem.because(format!("{places}; managed identity: {}", error.detail))
        })
    }

    /// If `version` is empty, Azure uses the newest version of the key.
    async fn call(&self, operation: &str, version: &str, value: &str) -> KmsResult<KmsReply> {
        let url = format!("{}/{version}/{operation}?api-version={API_VERSION}", self.key_url);
        let body = json!({ "alg": "RSA-OAEP-256", "value": value });
        self.send(operation, post_json(url), &body.to_string(), &[value]).await
    }

    async fn send(
        &self,
        operation: &str,
        request: Builder,
        body: &str,
        secrets: &[&str],
    ) -> KmsResult<KmsReply> {
        let token = self.token.get_or_try_init(|| self.log_in()).await?;
        let reply = self.http.call(with_body(request.header("authorization", token), body)?, secrets).await?;
        if reply.status.is_success() {
            return Ok(reply);
        }
        let (code, message) = (reply.text("/error/code"), reply.text("/error/message"));
        let problem = match (operation, code, reply.text("/error/innererror/code")) {
            // The token comes from another tenant.
            _ if message.starts_with("AKV10032") => Some(KmsProblem::WrongAccount),
            (_, _, "KeyDisabled") => Some(KmsProblem::KeyDisabled),
            (_, _, "KeyOperationForbidden") | ("wrapkey", "BadParameter", _) => {
                Some(KmsProblem::WrongKeyType)
            }
            ("unwrapkey", "BadParameter", _) => Some(KmsProblem::ForeignCiphertext),
            _ => None,
        };
        Err(reply.error(operation, problem, &format!("{code} {message}")))
    }

    /// Reads the principal and the tenant from the claims of the token, which is a JWT.
    fn identity(&self) -> Option<String> {
        let claims = BASE64_URL.decode(self.token.get()?.to_str().ok()?.split('.').nth(1)?).ok()?;
        let claims: Value = serde_json::from_slice(&claims).ok()?;
        Some(format!("principal {} in tenant {}", claims.get("oid")?.as_str()?, claims.get("tid")?.as_str()?))
    }

    async fn key_state(&self) -> KmsResult<String> {
        let request = Request::get(format!("{}/?api-version={API_VERSION}", self.key_url));
        let reply = self.send("get", request, "", &[]).await?;
        let state = if reply.json.pointer("/attributes/enabled") == Some(&true.into()) {
            "enabled"
        } else {
            "disabled"
        };
        Ok(format!("{state}, {}", reply.required("/key/kty")?))
    }
}

/// Builds the `authorization` header from the reply of a token service.
fn bearer(reply: &KmsReply) -> KmsResult<HeaderValue> {
    if !reply.status.is_success() {
        let problem = match reply.status.as_u16() {
            400..=403 => Some(KmsProblem::CredentialsRejected),
            // The metadata service returns 404 or 410 while it is being updated.
            404 | 410 if reply.json.is_object() => Some(KmsProblem::Unreachable),
            404 => Some(KmsProblem::NoCredentials),
            _ => None,
        };
        // App Service puts its error text into `message`.
        let message = format!("{} {}", reply.text("/error_description"), reply.text("/message"));
        return Err(reply.error("login", problem, &message));
    }
    sensitive(&format!("Bearer {}", reply.required("/access_token")?))
}

fn form(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
}

impl KmsClient for AzureKeyVault {
    /// The ciphertext has the form `KEY_ID VALUE`. `KEY_ID` ends with the key version, which `unwrapkey` needs.
    fn encrypt<'a>(&'a self, plaintext: &'a [u8], _: WrapContext) -> BoxFuture<'a, KmsResult<Encrypted>> {
        Box::pin(async move {
            let reply = self.call("wrapkey", "", &BASE64_URL.encode(plaintext)).await?;
            let key_id = reply.required("/kid")?.to_owned();
            Ok(Encrypted { ciphertext: format!("{key_id} {}", reply.required("/value")?), key_id })
        })
    }

    fn decrypt<'a>(&'a self, ciphertext: &'a str, _: WrapContext) -> BoxFuture<'a, KmsResult<Plaintext>> {
        Box::pin(async move {
            let foreign = || KmsProblem::ForeignCiphertext.because("it names another key");
            let (key_id, value) = ciphertext.split_once(' ').ok_or_else(foreign)?;
            let (key, version) =
                key_id.rsplit_once('/').filter(|(_, version)| is_segment(version)).ok_or_else(foreign)?;
            // Compare only the key names, not the vaults. The key may have been restored into another vault.
            let name = |url: &str| url.rsplit('/').next().map(str::to_ascii_lowercase);
            if name(key) != name(&self.key_url) {
                return Err(foreign());
            }
            self.call("unwrapkey", version, value).await?.decode("/value", &BASE64_URL)
        })
    }

    fn describe(&self) -> BoxFuture<'_, KmsDescription> {
        Box::pin(async move {
            // Call `key_state` first, because it logs in. `identity` needs the token from that login.
            let key_state = self.key_state().await.map_err(KmsError::cause);
            let identity = self
                .identity()
                .ok_or_else(|| "there is no access token, or it does not contain the identity".to_owned());
            KmsDescription { identity, key_state }
        })
    }
}

pub(super) fn policy(key: &str) -> String {
    let (vault, path) = key.split_once('/').unwrap_or_default();
    let vault = vault.split('.').next().unwrap_or_default();
    format!(
        "az role assignment create --role 'Key Vault Crypto Service Encryption User' --assignee PRINCIPAL \\\n    \
         --scope \"$(az keyvault show --name {vault} --query id --output tsv)/{path}\"\n"
    )
}
