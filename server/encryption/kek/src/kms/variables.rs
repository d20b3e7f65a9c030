//! The settings and credentials of a KMS are environment variables. A file can override them while the process runs.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_sys::private_files::{self, OthersAccess};
use reqsign_core::{Env, OsEnv};
use zeroize::Zeroizing;

use super::{KmsService, read_credential};

const MAX_FILE_BYTES: u64 = 1 << 20;

tokio::task_local! {
    /// The variables of the KEK that this task works for. A test of new variables must not disturb the KEK in use.
    pub(super) static OVERRIDES: Option<Arc<KmsVariables>>;
}

fn overrides() -> Option<Arc<KmsVariables>> {
    OVERRIDES.try_with(Clone::clone).ok().flatten()
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("KmsVariables({file:?})")]
pub struct KmsVariables {
    file: PathBuf,
    values: BTreeMap<String, Zeroizing<String>>,
}

/// A credential that does not expire within hours, so a thief can use it.
#[derive(derive_more::Debug)]
#[debug("StaticCredential({file:?})")]
pub struct StaticCredential {
    /// `None` if it comes from the environment or from another program.
    pub file: Option<PathBuf>,
    pub secret: Zeroizing<String>,
}

impl KmsVariables {
    /// Reads lines of the form `NAME=VALUE`. An error quotes none of them.
    pub fn read(file: &Path) -> Result<Self, String> {
        let failed = |reason: String| format!("cannot use {}: {reason}", file.display());
        let bytes = private_files::read(file, OthersAccess::Nothing, MAX_FILE_BYTES);
        let bytes = Zeroizing::new(bytes.map_err(|error| failed(error.to_string()))?);
        let mut values = BTreeMap::new();
        for (number, line) in (1..).zip(String::from_utf8_lossy(&bytes).lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let pair = line.split_once('=').filter(|(name, _)| !name.contains(' '));
            let (name, value) = pair.ok_or_else(|| failed(format!("line {number} is not NAME=VALUE")))?;
            values.insert(name.to_owned(), value.trim_matches(['"', '\'']).to_owned().into());
        }
        Ok(Self { file: file.to_owned(), values })
    }
}

/// Also returns the file that has the variable.
fn lookup(name: &str) -> Option<(String, Option<PathBuf>)> {
    let overrides = overrides();
    let in_file =
        overrides.as_ref().and_then(|all| Some((all.values.get(name)?.to_string(), Some(all.file.clone()))));
    in_file.or_else(|| Some((std::env::var(name).ok()?, None))).filter(|(value, _)| !value.is_empty())
}

/// An empty variable counts as not set.
pub(super) fn variable(name: &str) -> Option<String> {
    lookup(name).map(|(value, _)| value)
}

#[derive(Debug)]
pub(super) struct AllVariables;

impl Env for AllVariables {
    fn var(&self, name: &str) -> Option<String> {
        variable(name)
    }

    fn vars(&self) -> HashMap<String, String> {
        let mut all = OsEnv.vars();
        for (name, value) in overrides().iter().flat_map(|overrides| &overrides.values) {
            all.insert(name.clone(), value.to_string());
        }
        all
    }

    fn home_dir(&self) -> Option<PathBuf> {
        OsEnv.home_dir()
    }
}

impl KmsService {
    /// The credentials that this process has for the service. Reads files.
    pub fn static_credentials(self, variables: Option<Arc<KmsVariables>>) -> Vec<StaticCredential> {
        OVERRIDES.sync_scope(variables, || self.find_credentials())
    }

    fn find_credentials(self) -> Vec<StaticCredential> {
        let at = |path: String| {
            Some(StaticCredential { secret: read_credential(&path).ok()?.into(), file: Some(path.into()) })
        };
        let file = |name: &str| at(variable(name)?);
        let in_home = |name: &str| at(format!("{}/{name}", variable("HOME")?));
        let value =
            |name: &str| lookup(name).map(|(secret, file)| StaticCredential { file, secret: secret.into() });
        let either = |name: &str| file(&format!("{name}_FILE")).or_else(|| value(name));
        let aws_key = |profile: StaticCredential| {
            if profile.secret.contains("aws_secret_access_key") {
                return Some(profile);
            }
            let has_helper =
                ["credential_process", "sso_"].iter().any(|setting| profile.secret.contains(setting));
            has_helper.then_some(StaticCredential { file: None, ..profile })
        };
        let found = match self {
            Self::Aws => vec![
                value("AWS_SECRET_ACCESS_KEY"),
                file("AWS_SHARED_CREDENTIALS_FILE").or_else(|| in_home(".aws/credentials")).and_then(aws_key),
                file("AWS_CONFIG_FILE").or_else(|| in_home(".aws/config")).and_then(aws_key),
            ],
            Self::Gcp => vec![
                file("GOOGLE_APPLICATION_CREDENTIALS")
                    .or_else(|| in_home(".config/gcloud/application_default_credentials.json"))
                    .filter(|account| !account.secret.contains("\"external_account\"")),
            ],
            Self::Vault => vec![
                either("VAULT_TOKEN"),
                either("VAULT_SECRET_ID").or_else(|| either("VAULT_ROLE_ID")),
                in_home(".vault-token"),
            ],
            Self::Azure => vec![
                either("AZURE_CLIENT_SECRET"),
                in_home(".azure/msal_token_cache.json"),
                in_home(".azure/service_principal_entries.json"),
            ],
            Self::Pkcs11 => Vec::new(),
        };
        found.into_iter().flatten().collect()
    }
}
