//! The access file: authenticated callers and their roles.
//!
//! ```yaml
//! certificates:
//!   - { name: alice, roles: [read, write] }
//! tokens:
//!   - { name: backup, sha256: "…64 hex digits…", roles: [operate, admin], expires: 2030-01-01T00:00:00Z }
//! access_keys:
//!   - { name: orders, secret_file: orders.secret, roles: [read, write] }
//! refused_nodes: [n7]
//! ```
//!
//! A certificate is identified by the common name of its subject. For tokens, the file contains only SHA-256 hashes. A
//! token consists of 32 random bytes and cannot be guessed, so no slow hash is needed. No role includes another role.
//! For example, `admin` can manage keys but cannot read data.
//!
//! Clients of AWS protocols sign their requests with an access key. A node needs the secret to check a signature. So
//! each secret has its own file, which other users must not be able to read.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_access::{AccessKey, Identity, Roles};
use elastickv_sys::private_files::{self, OthersAccess};
use elastickv_types::NodeName;
use jiff::Timestamp;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

const MAX_FILE_BYTES: u64 = 1 << 20;
const MAX_NAME_BYTES: usize = 64;
/// An observer of one signed request could try many short secrets.
const MIN_SECRET_BYTES: usize = 32;
const MAX_SECRET_BYTES: u64 = 1024;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AccessFileContent {
    #[serde(default)]
    certificates: Vec<CertificateEntry>,
    #[serde(default)]
    tokens: Vec<TokenEntry>,
    #[serde(default)]
    access_keys: Vec<AccessKeyEntry>,
    /// Nodes that are rejected even with a valid certificate, for example because they were compromised.
    #[serde(default)]
    refused_nodes: BTreeSet<String>,
}

impl AccessFileContent {
    fn entries(&self) -> impl Iterator<Item = (&String, &Roles)> {
        let certificates = self.certificates.iter().map(|entry| (&entry.name, &entry.roles));
        let tokens = self.tokens.iter().map(|entry| (&entry.name, &entry.roles));
        certificates.chain(tokens).chain(self.access_keys.iter().map(|entry| (&entry.name, &entry.roles)))
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CertificateEntry {
    name: String,
    roles: Roles,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenEntry {
    name: String,
    sha256: TokenHash,
    roles: Roles,
    expires: Option<Timestamp>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AccessKeyEntry {
    /// Clients use the name as their access key id.
    name: String,
    /// A relative path starts at the directory of the access file.
    secret_file: PathBuf,
    roles: Roles,
    expires: Option<Timestamp>,
}

impl AccessKeyEntry {
    /// Errors do not show the path, because the operator may have written the secret in its place.
    fn load(&self, dir: &Path) -> Result<AccessKey, String> {
        let Self { name, secret_file, roles, .. } = self;
        if name.contains(' ') {
            return Err(format!("the name of the access key {name:?} must not contain spaces"));
        }
        let content = private_files::read(&dir.join(secret_file), OthersAccess::Nothing, MAX_SECRET_BYTES)
            .map(Zeroizing::new)
            .map_err(|error| format!("cannot read the secret_file of {name}: {error}"))?;
        let secret = Arc::new(Zeroizing::new(content.trim_ascii().to_vec()));
        if secret.len() < MIN_SECRET_BYTES {
            return Err(format!("the secret of {name} must have at least {MIN_SECRET_BYTES} characters"));
        }
        Ok(AccessKey { identity: Identity::AccessKey(name.as_str().into(), roles.clone()), secret })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(try_from = "String")]
struct TokenHash([u8; 32]);

impl TryFrom<String> for TokenHash {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let mut hash = [0; 32];
        // The error must not contain the value, because it may be a token.
        hex::decode_to_slice(&text, &mut hash).map_err(|_| "sha256 must have 64 hexadecimal digits")?;
        Ok(Self(hash))
    }
}

#[derive(derive_more::Debug)]
pub struct AccessFile {
    file: AccessFileContent,
    access_keys: Vec<AccessKey>,
    /// A hash of the file and of all secrets. It shows whether anything has changed.
    #[debug(skip)]
    pub digest: [u8; 32],
}

impl AccessFile {
    pub fn load(path: &Path) -> Result<Self, String> {
        let unusable = |reason: String| format!("cannot use the access file {}: {reason}", path.display());
        let bytes = private_files::read(path, OthersAccess::Read, MAX_FILE_BYTES)
            .map_err(|error| unusable(error.to_string()))?;
        Self::parse(&bytes, path.parent().unwrap_or(path)).map_err(unusable)
    }

    fn parse(bytes: &[u8], dir: &Path) -> Result<Self, String> {
        check_sections(bytes)?;
        let file: AccessFileContent =
            serde_yaml::from_slice(bytes).map_err(|error| describe_yaml_error(&error))?;
        let mut names = BTreeSet::new();
        for (name, roles) in file.entries() {
            check_name(name)?;
            if roles.is_empty() {
                return Err(format!("{name} has no roles"));
            }
            if !names.insert(name) {
                return Err(format!("{name} is listed more than once"));
            }
        }
        file.refused_nodes.iter().try_for_each(|name| check_name(name))?;
        let hashes: BTreeSet<_> = file.tokens.iter().map(|token| token.sha256.0).collect();
        if hashes.len() != file.tokens.len() {
            return Err("two tokens are identical".to_owned());
        }
        let access_keys: Vec<_> =
            file.access_keys.iter().map(|key| key.load(dir)).collect::<Result<_, _>>()?;
        let secrets = access_keys.iter().map(|key| Sha256::digest(key.secret.as_slice()));
        let digest = secrets.fold(Sha256::new_with_prefix(bytes), Sha256::chain_update).finalize().into();
        Ok(Self { file, access_keys, digest })
    }

    /// The name and the roles of each caller.
    pub fn entries(&self) -> impl Iterator<Item = (&String, &Roles)> {
        self.file.entries()
    }

    /// The name of each token and access key that has an end, and that end in Unix milliseconds.
    pub fn expiries(&self) -> impl Iterator<Item = (&str, u64)> {
        let tokens = self.file.tokens.iter().map(|entry| (entry.name.as_str(), entry.expires));
        let keys = self.file.access_keys.iter().map(|entry| (entry.name.as_str(), entry.expires));
        tokens
            .chain(keys)
            .filter_map(|(name, end)| Some((name, end?.as_millisecond().try_into().unwrap_or(0))))
    }

    /// The highest time stands for no end.
    pub fn end_of(&self, name: &str) -> u64 {
        self.expiries().find(|(listed, _)| *listed == name).map_or(u64::MAX, |(_, end_ms)| end_ms)
    }

    /// The secret of each access key, with its file.
    pub fn secrets(&self) -> impl Iterator<Item = (&PathBuf, &[u8])> {
        self.file
            .access_keys
            .iter()
            .zip(&self.access_keys)
            .map(|(entry, key)| (&entry.secret_file, key.secret.as_slice()))
    }

    pub fn access_key(&self, id: &str) -> Option<&AccessKey> {
        self.access_keys.iter().find(|key| key.identity.name() == Some(id))
    }

    pub fn certificate(&self, common_name: &str) -> Option<&Roles> {
        self.file.certificates.iter().find(|entry| entry.name == common_name).map(|entry| &entry.roles)
    }

    pub fn refuses(&self, node: &NodeName) -> bool {
        self.file.refused_nodes.contains(node.as_str())
    }

    /// Finds a token. Compares all hashes in constant time.
    pub fn token(&self, presented: &str) -> Option<(&str, &Roles)> {
        let hash = Sha256::digest(presented.as_bytes());
        let mut found = None;
        for token in &self.file.tokens {
            if bool::from(token.sha256.0.as_slice().ct_eq(hash.as_slice())) {
                found = Some((token.name.as_str(), &token.roles));
            }
        }
        found
    }
}

/// The YAML library would report a repeated section at the start of the file.
fn check_sections(bytes: &[u8]) -> Result<(), String> {
    for section in ["certificates:", "tokens:", "access_keys:", "refused_nodes:"] {
        let lines = (1..).zip(bytes.split(|byte| *byte == b'\n'));
        let mut starts = lines.filter(|(_, line)| line.starts_with(section.as_bytes()));
        if let (Some((first, _)), Some((second, _))) = (starts.next(), starts.next()) {
            return Err(format!(
                "line {second}: `{section}` is repeated; delete this line, and move its entries below line {first}"
            ));
        }
    }
    Ok(())
}

/// Describes an error in the file without using the message of the YAML library. That message could quote a secret
/// token that the operator pasted into the file.
fn describe_yaml_error(error: &serde_yaml::Error) -> String {
    let at = error.location().map_or_default(|at| format!("line {}, column {}: ", at.line(), at.column()));
    format!(
        "{at}invalid content; expected `certificates`, `tokens` and `access_keys`, which are lists of \
         {{ name, roles }}, and `refused_nodes`, a list of names; each token also needs `sha256` with \
         64 hexadecimal digits, and each access key needs `secret_file`; both can have `expires`, such as 2030-01-01T00:00:00Z; \
         the roles are read, write, monitor, operate and admin; no key may be repeated"
    )
}

/// Restricts the characters of names, because they appear in logs and in the history.
fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '@' | ' ');
    if !name.is_empty() && name.len() <= MAX_NAME_BYTES && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!("invalid name {name:?}: use at most {MAX_NAME_BYTES} letters, digits, spaces and . _ - @"))
}

#[cfg(test)]
mod tests {
    use elastickv_access::Role;

    use super::*;

    fn parse(text: &str) -> Result<AccessFile, String> {
        AccessFile::parse(text.as_bytes(), Path::new("/nonexistent"))
    }

    fn hash(token: &str) -> String {
        hex::encode(Sha256::digest(token.as_bytes()))
    }

    #[test]
    fn callers_are_found_by_certificate_and_token() {
        let text = format!(
            "certificates: [{{name: alice, roles: [read]}}]\n\
             tokens: [{{name: backup, sha256: {}, roles: [operate, admin]}}, {{name: ci, sha256: {}, roles: [write]}}]",
            hash("secret"),
            hash("other")
        );
        let access_file = parse(&text).unwrap();
        assert_eq!(access_file.certificate("alice"), Some(&Roles::from([Role::Read])));
        assert_eq!(access_file.certificate("backup"), None);
        let (name, roles) = access_file.token("secret").unwrap();
        assert_eq!((name, roles), ("backup", &Roles::from([Role::Operate, Role::Admin])));
        assert_eq!(access_file.token("other").map(|(name, _)| name), Some("ci"));
        for wrong in ["", "Secret", &hash("secret")] {
            assert!(access_file.token(wrong).is_none(), "{wrong:?}");
        }
    }

    #[test]
    fn a_token_can_have_an_end() {
        let entry = |end: &str| {
            format!("tokens: [{{name: ci, sha256: {}, roles: [read], expires: {end}}}]", hash("a"))
        };
        let access_file = parse(&entry("1970-01-01T01:00:05+01:00")).unwrap();
        assert_eq!([access_file.end_of("ci"), access_file.end_of("other")], [5000, u64::MAX]);
        assert!(parse(&entry("tomorrow")).unwrap_err().contains("`expires`"));
    }

    #[test]
    fn an_access_key_needs_a_long_secret_in_a_private_file() {
        let dir = tempfile::tempdir().unwrap();
        let load = |file: &str, others, secret: &str| {
            private_files::create_for(&dir.path().join(file), others, secret.as_bytes()).unwrap();
            let text = format!("access_keys: [{{name: app, secret_file: {file}, roles: [read]}}]");
            AccessFile::parse(text.as_bytes(), dir.path())
        };
        let secret = "hunter2".repeat(5);
        let access_file = load("good", OthersAccess::Nothing, &format!("{secret}\n")).unwrap();
        assert_eq!(access_file.access_key("app").unwrap().secret.as_slice(), secret.as_bytes());
        assert!(access_file.access_key("other").is_none() && access_file.token(&secret).is_none());
        assert!(load("public", OthersAccess::Read, &secret).unwrap_err().contains("chmod 600"));
        assert!(load("short", OthersAccess::Nothing, "hunter2").unwrap_err().contains("at least 32"));
        let pasted = parse("access_keys: [{name: app, secret_file: hunter2, roles: [read]}]").unwrap_err();
        assert!(pasted.contains("secret_file of app") && !pasted.contains("hunter2"), "{pasted}");
    }

    #[test]
    fn an_ambiguous_or_invalid_file_is_rejected_without_showing_secrets() {
        let refused = |text: &str| parse(text).unwrap_err();
        assert!(refused("certificates: [{name: a, roles: [root]}]").starts_with("line 1, column "));
        assert!(refused("certificates: [{name: a, roles: []}]").contains("no role"));
        assert!(
            refused("certificates: [{name: a, roles: [read]}, {name: a, roles: [write]}]")
                .contains("more than once")
        );
        assert!(refused("certificate: []").contains("expected `certificates`"));
        assert!(
            refused("tokens: []\ncertificates: []\ntokens: []").starts_with("line 3: `tokens:` is repeated")
        );
        assert!(refused("certificates: [{name: \"a\\nb\", roles: [read]}]").contains("invalid name"));
        let twice = format!(
            "tokens: [{{name: a, sha256: {0}, roles: [read]}}, {{name: b, sha256: {0}, roles: [write]}}]",
            hash("x")
        );
        assert!(refused(&twice).contains("identical"));
        for wrong in [
            "tokens: [{name: a, sha256: hunter2, roles: [read]}]",
            "tokens: [hunter2]",
            "tokens: hunter2",
            "hunter2: []",
            "hunter2",
            "tokens: [{name: a, hunter2: 7, roles: [read]}]",
            "tokens: [{name: a, sha256: 7, roles: [hunter2]}]",
            "refused_nodes: {hunter2: 7}",
            "tokens: [{name: a, sha256: &hunter2 *hunter2}]",
            "tokens: [hunter2",
        ] {
            let message = refused(wrong);
            assert!(
                message.contains("64 hexadecimal digits") && !message.contains("hunter2"),
                "{wrong}: {message}"
            );
        }
    }
}
