//! The transit secrets engine of HashiCorp Vault and OpenBao.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use elastickv_crypto::WrapContext;
use futures_util::future::BoxFuture;
use http::request::Builder;
use http::{HeaderValue, Request, StatusCode};
use serde_json::json;
use tokio::sync::OnceCell;

use super::error::{KmsError, KmsProblem, KmsResult};
use super::http::{HttpClient, KmsReply, endpoint, post_json, sensitive, with_body};
use super::{Encrypted, KmsClient, KmsDescription, Plaintext, credential, read_credential, variable};

const KUBERNETES_TOKEN_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";
/// Only these key types support additional authenticated data, which the wrapping needs.
const AEAD_KEY_TYPES: [&str; 4] = ["aes256-gcm96", "aes128-gcm96", "chacha20-poly1305", "xchacha20-poly1305"];
const STATIC_TOKEN_ADVICE: &str =
    "nodes do not renew a static token: unless Vault Agent renews it, use AppRole or Kubernetes login";

struct VaultToken {
    header: HeaderValue,
    /// Whether the operator supplied the token. If so, the node cannot get a new token by logging in.
    is_static: bool,
}

impl VaultToken {
    fn new(token: &str, is_static: bool) -> KmsResult<Self> {
        Ok(Self { header: sensitive(token)?, is_static })
    }
}

pub(super) struct VaultTransit {
    address: String,
    mount: String,
    name: String,
    http: HttpClient,
    token: OnceCell<VaultToken>,
}

impl VaultTransit {
    pub fn new(key: &str) -> KmsResult<Self> {
        let (mount, name) = key.rsplit_once('/').unwrap_or_default();
        let address = endpoint(&["VAULT_ADDR"])?;
        Ok(Self {
            address: address.ok_or_else(|| KmsProblem::Settings.because("VAULT_ADDR is not set"))?,
            mount: mount.to_owned(),
            name: name.to_owned(),
            http: HttpClient::new("VAULT_CACERT")?,
            token: OnceCell::new(),
        })
    }

    fn path(&self, operation: &str) -> String {
        format!("{}/{operation}/{}", self.mount, self.name)
    }

    fn url(&self, path: &str) -> String {
        format!("{}/v1/{path}", self.address)
    }

    async fn authorized(&self, request: Builder) -> KmsResult<Builder> {
        let token = self.token.get_or_try_init(|| self.log_in()).await?;
        Ok(in_namespace(request).header("x-vault-token", &token.header))
    }

    fn has_static_token(&self) -> bool {
        self.token.get().is_some_and(|token| token.is_static)
    }

    async fn log_in(&self) -> KmsResult<VaultToken> {
        if let Some(token) = credential("VAULT_TOKEN")? {
            return VaultToken::new(&token, true);
        }
        let (method, secret, body) = if let Some(role) = credential("VAULT_ROLE_ID")? {
            let secret = credential("VAULT_SECRET_ID")?.unwrap_or_default();
            ("approle", secret.clone(), json!({ "role_id": role, "secret_id": secret }))
        } else if let Some(role) = variable("VAULT_KUBERNETES_ROLE") {
            let file = variable("VAULT_KUBERNETES_TOKEN_FILE");
            let jwt = read_credential(file.as_deref().unwrap_or(KUBERNETES_TOKEN_FILE))?;
            ("kubernetes", jwt.clone(), json!({ "role": role, "jwt": jwt }))
        } else {
            let detail = "set VAULT_TOKEN_FILE, VAULT_TOKEN, VAULT_ROLE_ID or VAULT_KUBERNETES_ROLE";
            let token =
                variable("HOME").and_then(|home| read_credential(&format!("{home}/.vault-token")).ok());
            return VaultToken::new(&token.ok_or_else(|| KmsProblem::NoCredentials.because(detail))?, true);
        };
        let path = format!("auth/{}/login", variable("VAULT_AUTH_MOUNT").as_deref().unwrap_or(method));
        let request = with_body(in_namespace(post_json(self.url(&path))), body)?;
        let reply = self.http.call(request, &[&secret]).await?;
        if !reply.status.is_success() {
            let problem =
                matches!(reply.status.as_u16(), 400 | 403).then_some(KmsProblem::CredentialsRejected);
            return Err(reply.error(&path, problem, reply.text("/errors/0")));
        }
        VaultToken::new(reply.required("/auth/client_token")?, false)
    }

    async fn get(&self, path: &str) -> KmsResult<KmsReply> {
        self.http.call(with_body(self.authorized(Request::get(self.url(path))).await?, "")?, &[]).await
    }

    async fn read(&self, path: &str) -> KmsResult<KmsReply> {
        let reply = self.get(path).await?;
        if reply.status.is_success() { Ok(reply) } else { Err(error(path, &reply)) }
    }

    async fn identity(&self) -> KmsResult<String> {
        let reply = self.read("auth/token/lookup-self").await?;
        let (name, data) =
            (reply.required("/data/display_name")?, reply.json.get("data").unwrap_or_default());
        let identity = format!("{name} with the policies {}", data["policies"]);
        Ok(match data["ttl"].as_u64() {
            Some(ttl @ 1..) if self.has_static_token() => {
                format!("{identity}; the token expires in {ttl}s, and {STATIC_TOKEN_ADVICE}")
            }
            _ => identity,
        })
    }

    async fn key_state(&self) -> KmsResult<String> {
        let reply = self.read(&self.path("keys")).await?;
        let (key_type, data) = (reply.required("/data/type")?, reply.json.get("data").unwrap_or_default());
        let deletion = if data["deletion_allowed"] == true { "allowed" } else { "not allowed" };
        Ok(format!("version {}, {key_type}, deletion {deletion}", data["latest_version"]))
    }

    /// Checks that the key exists and has a suitable type. If the key is missing, Vault's `encrypt` can create it. That
    /// would hide a typo in the URI.
    ///
    /// If Vault forbids reading the key, the check passes. A token that cannot read keys probably cannot create them.
    async fn check_key(&self) -> KmsResult<()> {
        let path = self.path("keys");
        let reply = self.get(&path).await?;
        match reply.status {
            StatusCode::FORBIDDEN => Ok(()),
            StatusCode::OK if AEAD_KEY_TYPES.contains(&reply.required("/data/type")?) => Ok(()),
            StatusCode::OK => {
                Err(reply.error(&path, Some(KmsProblem::WrongKeyType), reply.text("/data/type")))
            }
            _ => Err(error(&path, &reply)),
        }
    }

    async fn call(
        &self,
        operation: &str,
        field: &str,
        data: &str,
        context: WrapContext,
    ) -> KmsResult<KmsReply> {
        let path = self.path(operation);
        let body = json!({ field: data, "associated_data": BASE64_STANDARD.encode(context.aad()) });
        let request = with_body(self.authorized(post_json(self.url(&path))).await?, body)?;
        let reply = self.http.call(request, &[data]).await?;
        if reply.status.is_success() {
            return Ok(reply);
        }
        let mut error = error(&path, &reply);
        if error.problem == KmsProblem::KeyDisabled {
            error.detail += "; lower min_decryption_version";
        }
        // Older Vault servers return the same error for an expired token and for a missing permission.
        if reply.status == StatusCode::FORBIDDEN && self.has_static_token() {
            error.detail += &format!("; the token may have expired, because {STATIC_TOKEN_ADVICE}");
        }
        Err(error)
    }
}

fn in_namespace(request: Builder) -> Builder {
    match variable("VAULT_NAMESPACE") {
        Some(namespace) => request.header("x-vault-namespace", namespace),
        None => request,
    }
}

/// Vault has no error codes, so the message determines the problem.
fn error(path: &str, reply: &KmsReply) -> KmsError {
    const PROBLEMS: [(&str, KmsProblem); 9] = [
        ("invalid token", KmsProblem::CredentialsRejected),
        ("key not found", KmsProblem::KeyNotFound),
        ("too old", KmsProblem::KeyDisabled),
        ("not supported for key type", KmsProblem::WrongKeyType),
        ("non-AEAD", KmsProblem::WrongKeyType),
        ("for key derivation", KmsProblem::WrongKeyType),
        ("message authentication failed", KmsProblem::ForeignCiphertext),
        ("invalid ciphertext", KmsProblem::ForeignCiphertext),
        ("invalid key version", KmsProblem::ForeignCiphertext),
    ];
    let message = reply.text("/errors/0");
    let problem = PROBLEMS.iter().find(|(text, _)| message.contains(text));
    reply.error(path, problem.map(|(_, problem)| *problem), message)
}

impl KmsClient for VaultTransit {
    fn encrypt<'a>(
        &'a self,
        plaintext: &'a [u8],
        context: WrapContext,
    ) -> BoxFuture<'a, KmsResult<Encrypted>> {
        Box::pin(async move {
            self.check_key().await?;
            let reply =
                self.call("encrypt", "plaintext", &BASE64_STANDARD.encode(plaintext), context).await?;
            // The ciphertext has the form `vault:v3:…`.
            let ciphertext = reply.required("/data/ciphertext")?.to_owned();
            let version = ciphertext.split(':').nth(1).unwrap_or_default();
            Ok(Encrypted { key_id: format!("{}/{}:{version}", self.mount, self.name), ciphertext })
        })
    }

    fn decrypt<'a>(
        &'a self,
        ciphertext: &'a str,
        context: WrapContext,
    ) -> BoxFuture<'a, KmsResult<Plaintext>> {
        Box::pin(async move {
            let reply = self.call("decrypt", "ciphertext", ciphertext, context).await?;
            reply.decode("/data/plaintext", &BASE64_STANDARD)
        })
    }

    fn describe(&self) -> BoxFuture<'_, KmsDescription> {
        Box::pin(async move { KmsDescription::new(self.identity().await, self.key_state().await) })
    }
}

pub(super) fn policy(key: &str) -> String {
    let (mount, name) = key.rsplit_once('/').unwrap_or_default();
    let rule = |(operation, capability)| {
        format!("path \"{mount}/{operation}/{name}\" {{ capabilities = [\"{capability}\"] }}\n")
    };
    [("keys", "read"), ("encrypt", "update"), ("decrypt", "update")].map(rule).concat()
}
