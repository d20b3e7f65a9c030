//! Where a repository is, and how to connect to it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::files::{Files, SystemFiles};
use elastickv_sys::private_files;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore, RetryConfig};
use url::Url;

use crate::repository::HEADER;
use crate::{BackupError, ErrorKind, Result};

const FORMS: &str =
    "use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, file:///PATH or a directory";
const S3_OPTIONS: [&str; 2] = ["endpoint", "region"];
const MAX_URL_BYTES: usize = 1024;
/// The default of the library, 30 seconds, is too short for many parallel uploads on a slow link.
const REQUEST_TIMEOUT: &str = "120s";

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Location {
    /// Every machine finds the same objects at this URL.
    Shared(Url),
    /// A directory of this machine.
    Directory(PathBuf),
}

/// The text is never quoted, because it may contain a secret.
fn invalid(reason: impl fmt::Display) -> BackupError {
    ErrorKind::BadTarget.with(format!("invalid location of backups: {reason}"))
}

impl FromStr for Location {
    type Err = BackupError;

    fn from_str(text: &str) -> Result<Self> {
        if text.is_empty() || text.len() > MAX_URL_BYTES {
            return Err(invalid(FORMS));
        }
        // Anything that looks like a URL is one. A mistyped URL must not become the name of a directory.
        let is_scheme = |name: &str| name.chars().all(|char| char.is_ascii_alphanumeric() || char == '+');
        match text.split_once(':') {
            Some((scheme, rest)) if rest.starts_with('/') && !scheme.contains('/') => parse_url(text),
            Some((scheme, _)) if is_scheme(scheme) && scheme.starts_with(char::is_alphabetic) => {
                Err(invalid(FORMS))
            }
            _ => Ok(Self::Directory(text.into())),
        }
    }
}

fn parse_url(text: &str) -> Result<Location> {
    let url = Url::parse(text.trim_end_matches('/')).map_err(|error| invalid(format!("{error}; {FORMS}")))?;
    let options: &[&str] = match url.scheme() {
        "s3" | "gs" | "az" if url.host_str().is_none_or(str::is_empty) => {
            return Err(invalid(format!("it names no bucket; {FORMS}")));
        }
        "s3" => &S3_OPTIONS,
        "gs" | "az" => &[],
        "file" if url.to_file_path().is_ok() => &[],
        "file" => return Err(invalid("a file URL needs three slashes and an absolute path")),
        other => return Err(invalid(format!("the scheme {other} is unknown; {FORMS}"))),
    };
    let has_login = |url: &Url| !url.username().is_empty() || url.password().is_some();
    if has_login(&url)
        || url.fragment().is_some()
        || url.query_pairs().any(|(name, _)| !options.contains(&&*name))
    {
        return Err(invalid(
            "only s3:// has options, endpoint and region. Credentials come from the environment, never from the URL",
        ));
    }
    let is_endpoint = |url: Url| matches!(url.scheme(), "http" | "https") && !has_login(&url);
    if option(&url, "endpoint").is_some_and(|endpoint| !Url::parse(&endpoint).is_ok_and(is_endpoint)) {
        return Err(invalid("the endpoint must be https://HOST:PORT or http://HOST:PORT"));
    }
    Ok(Location::Shared(url))
}

fn option(url: &Url, wanted: &str) -> Option<String> {
    url.query_pairs().find(|(name, _)| name == wanted).map(|(_, value)| value.into_owned())
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shared(url) => url.fmt(f),
            Self::Directory(path) => path.display().fmt(f),
        }
    }
}

impl Location {
    fn directory(&self) -> Option<PathBuf> {
        match self {
            Self::Shared(url) => url.to_file_path().ok().filter(|_| url.scheme() == "file"),
            Self::Directory(path) => Some(path.clone()),
        }
    }

    /// For an S3 target: the bucket, and the key of a backup's header in it.
    pub fn s3_header(&self, id: &str) -> Option<(&str, String)> {
        let Self::Shared(url) = self else { return None };
        let key = object_store::path::Path::from_url_path(format!("{}/{id}/{HEADER}", url.path())).ok()?;
        Some((url.host_str().filter(|_| url.scheme() == "s3")?, key.into()))
    }

    /// Creates the directory, if this location is one. A bucket must already exist.
    pub fn create(&self) -> Result<()> {
        let created = self.directory().map_or(Ok(()), |dir| SystemFiles.create_dir_all(&dir));
        created.map_err(|error| ErrorKind::TargetDenied.with(format!("cannot create {self}: {error}")))
    }

    /// The preview of [`Self::create`]. Returns false if the location is a directory that does not exist yet.
    pub fn check_writable(&self) -> Result<bool> {
        let Some(dir) = self.directory() else { return Ok(true) };
        private_files::check_writable_directory(&dir)
            .map_err(|error| ErrorKind::TargetDenied.with(format!("cannot write to {self}: {error}")))?;
        Ok(SystemFiles.list(&dir).is_ok())
    }

    pub(crate) fn connect(&self) -> Result<Arc<dyn ObjectStore>> {
        match (self, self.directory()) {
            (Self::Shared(url), None) => connect(url).map_err(|error| invalid(format!("{self}: {error}"))),
            (_, dir) => self.open_directory(&dir.unwrap_or_default()),
        }
    }

    fn open_directory(&self, dir: &Path) -> Result<Arc<dyn ObjectStore>> {
        if let Err(error) = SystemFiles.list(dir) {
            let is_denied = error.kind() == std::io::ErrorKind::PermissionDenied;
            let kind = if is_denied { ErrorKind::TargetDenied } else { ErrorKind::TargetMissing };
            return Err(kind.with(format!("cannot open the directory {self}: {error}")));
        }
        let store =
            LocalFileSystem::new_with_prefix(dir).map_err(|error| invalid(format!("{self}: {error}")))?;
        Ok(Arc::new(store.with_fsync(true).with_automatic_cleanup(true)))
    }
}

fn connect(url: &Url) -> object_store::Result<Arc<dyn ObjectStore>> {
    let bucket = url.host_str().unwrap_or_default();
    let prefix = object_store::path::Path::from_url_path(url.path())?;
    // The callers repeat failed requests, and report the failures meanwhile.
    let retry =
        RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(10), ..RetryConfig::default() };
    Ok(match url.scheme() {
        "gs" => {
            let builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket).with_retry(retry);
            let builder =
                builder.with_config(GoogleConfigKey::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
            Arc::new(PrefixStore::new(builder.build()?, prefix))
        }
        "az" => {
            let builder = MicrosoftAzureBuilder::from_env().with_container_name(bucket).with_retry(retry);
            let builder =
                builder.with_config(AzureConfigKey::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
            Arc::new(PrefixStore::new(builder.build()?, prefix))
        }
        _ => Arc::new(PrefixStore::new(s3(url).with_bucket_name(bucket).with_retry(retry).build()?, prefix)),
    })
}

fn s3(url: &Url) -> AmazonS3Builder {
    let mut builder = AmazonS3Builder::from_env()
        .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
    if let Some(region) = option(url, "region") {
        builder = builder.with_region(region);
    }
    if let Some(endpoint) = option(url, "endpoint") {
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    // Only an endpoint that the operator has written with http:// is reached without TLS.
    builder.with_allow_http(true)
}
