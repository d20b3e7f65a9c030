//! Reads settings from flags, environment variables, the configuration file and defaults, in this order of
//! precedence.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::path::Path;
use std::str::FromStr;

use clap::ArgMatches;
use clap::parser::ValueSource;
use elastickv_proto::v1;
use elastickv_sys::files::{Files, SystemFiles};

use super::ConfigError;
use crate::exit::StopReason;

const MAX_FILE_BYTES: u64 = 1 << 20;

macro_rules! names {
    ($($variant:ident $text:literal $default:expr,)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum SettingName { $($variant,)* }

        impl SettingName {
            const ALL: &[SettingName] = &[$(SettingName::$variant,)*];

            /// The name in configuration files. The flag is `--` followed by this name.
            pub fn as_str(self) -> &'static str {
                match self { $(SettingName::$variant => $text,)* }
            }

            fn default(self) -> Option<&'static str> {
                match self { $(SettingName::$variant => $default,)* }
            }
        }
    };
}

names! {
    NodeName "node-name" None,
    DataDir "data-dir" None,
    ClusterName "cluster-name" None,
    Listen "listen" Some("127.0.0.1:50051"),
    Advertise "advertise" None,
    Locality "locality" None,
    HttpListen "http-listen" Some("off"),
    RedisListen "redis-listen" Some("off"),
    RedisAdvertise "redis-advertise" None,
    RedisClusterListen "redis-cluster-listen" Some("off"),
    RedisClusterAdvertise "redis-cluster-advertise" None,
    RedisScripts "redis-scripts" Some("on"),
    DynamodbListen "dynamodb-listen" Some("off"),
    SqsListen "sqs-listen" Some("off"),
    S3Listen "s3-listen" Some("off"),
    S3Domain "s3-domain" None,
    TlsCert "tls-cert" None,
    TlsKey "tls-key" None,
    TlsCa "tls-ca" None,
    AccessFile "access-file" None,
    Bootstrap "bootstrap" Some("false"),
    BootstrapMembers "bootstrap-members" None,
    Join "join" Some("false"),
    AllowInsecure "allow-insecure" Some("false"),
    LogFormat "log-format" Some("text"),
    LogLevel "log-level" Some("info"),
    SlowRequest "slow-request" Some("1s"),
    HeartbeatInterval "heartbeat-interval" Some("150ms"),
    ElectionTimeout "election-timeout" Some("1s"),
    ReadLease "read-lease" Some("200ms"),
    SnapshotEntries "snapshot-entries" Some("500000"),
    SnapshotLogSize "snapshot-log-size" Some("256MiB"),
    SnapshotCopyLimit "snapshot-copy-limit" Some("64MiB"),
    KeepLogEntries "keep-log-entries" Some("50000"),
    StorageReserve "storage-reserve" Some("256MiB"),
    GcRetention "gc-retention" Some("10m"),
    GcRate "gc-rate" Some("50000"),
    RequestTimeout "request-timeout" Some("5s"),
    MaxConnections "max-connections" Some("10000"),
    Memory "memory" Some("50%"),
    WorkerThreads "worker-threads" None,
    EncryptionEnabled "encryption-enabled" Some("false"),
    RequireEncryption "require-encryption" Some("false"),
    Kek "kek" None,
    KekPrevious "kek-previous" None,
    NoCompression "no-compression" Some("false"),
    RotateOnStartup "rotate-on-startup" Some("false"),
    AcceptExhaustedEpoch "accept-exhausted-epoch" Some("false"),
}

impl Display for SettingName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[derive(Clone, Debug)]
pub struct ServerSettings {
    /// The value of each setting, and the name of its source.
    values: BTreeMap<SettingName, (String, &'static str)>,
}

impl ServerSettings {
    /// Each setting has a command-line argument of the same name.
    pub fn gather(file: Option<&Path>, given: &ArgMatches) -> Result<Self, StopReason> {
        let mut settings = Self::defaults();
        if let Some(path) = file {
            settings.read_file(path)?;
        }
        for name in SettingName::ALL.iter().copied() {
            let id = name.as_str().replace('-', "_");
            let source = match given.value_source(&id) {
                Some(ValueSource::CommandLine) => "flag",
                Some(ValueSource::EnvVariable) => "environment",
                _ => continue,
            };
            let value = given.get_raw(&id).and_then(|mut values| values.next()).unwrap_or_default();
            // If an environment variable sets a boolean to `false`, the value from the configuration file is kept.
            if name.default() != Some("false") || value != "false" {
                settings.values.insert(name, (value.to_string_lossy().into_owned(), source));
            }
        }
        // Do not make a relative path absolute. The operator may have passed the secret key instead of a path. The node
        // rejects a relative path without printing it. An absolute path would appear in error messages.
        if let Some(path) = given.get_one::<String>("kek_file") {
            settings.values.insert(SettingName::Kek, (format!("file:{path}"), "flag"));
        }
        Ok(settings)
    }

    fn defaults() -> Self {
        let default = |name: &SettingName| Some((*name, (name.default()?.to_owned(), "default")));
        Self { values: SettingName::ALL.iter().filter_map(default).collect() }
    }

    /// The defaults, overridden by these flags.
    pub fn of(pairs: &[(SettingName, &str)]) -> Self {
        let mut settings = Self::defaults();
        settings.values.extend(pairs.iter().map(|(name, value)| (*name, ((*value).to_owned(), "flag"))));
        settings
    }

    fn read_file(&mut self, path: &Path) -> Result<(), StopReason> {
        let shown = path.display();
        let bytes = SystemFiles.read(path, MAX_FILE_BYTES).map_err(|error| {
            StopReason::usage(format!("cannot read the configuration file {shown}: {error}"))
        })?;
        let entries: BTreeMap<String, serde_yaml::Value> = serde_yaml::from_slice(&bytes)
            .map_err(|error| StopReason::usage(format!("invalid configuration file {shown}: {error}")))?;
        for (key, value) in entries {
            let name = SettingName::ALL.iter().find(|name| name.as_str() == key).ok_or_else(|| {
                let names: Vec<_> = SettingName::ALL.iter().map(|name| name.as_str()).collect();
                StopReason::usage(format!(
                    "unknown setting {key:?} in the configuration file {shown}; valid settings are {}",
                    names.join(", ")
                ))
            })?;
            let text = scalar(&value).ok_or_else(|| {
                StopReason::usage(format!("{key} in the configuration file {shown} must be a single value"))
            })?;
            self.values.insert(*name, (resolve_path(*name, text, path), "file"));
        }
        Ok(())
    }

    pub fn get(&self, name: SettingName) -> Option<&str> {
        self.values.get(&name).map(|(text, _)| text.as_str())
    }

    pub fn text(&self, name: SettingName) -> &str {
        self.get(name).unwrap_or_default()
    }

    pub fn is_on(&self, name: SettingName) -> bool {
        self.text(name) == "true"
    }

    pub fn parse_as<T, E: Display>(
        &self,
        name: SettingName,
        read: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<T, ConfigError> {
        read(self.text(name)).map_err(|error| self.invalid(name, error))
    }

    pub fn invalid(&self, name: SettingName, reason: impl ToString) -> ConfigError {
        ConfigError::Invalid { name, value: self.text(name).to_owned(), reason: reason.to_string() }
    }

    /// Returns `None` if the value is `off`.
    pub fn unless_off<T, E: Display>(
        &self,
        name: SettingName,
        read: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, ConfigError> {
        (self.text(name) != "off").then(|| self.parse_as(name, read)).transpose()
    }

    pub fn parse<T: FromStr<Err: Display>>(&self, name: SettingName) -> Result<T, ConfigError> {
        self.parse_as(name, str::parse)
    }

    pub fn optional<T: FromStr<Err: Display>>(&self, name: SettingName) -> Result<Option<T>, ConfigError> {
        self.get(name).map(|_| self.parse(name)).transpose()
    }

    pub fn required<T: FromStr<Err: Display>>(&self, name: SettingName) -> Result<T, ConfigError> {
        self.optional(name)?.ok_or(ConfigError::Missing(name))
    }

    /// The settings for a support bundle, without the locations of KEKs.
    pub fn for_support(&self) -> Vec<v1::Setting> {
        let setting = |(name, (value, source)): (&SettingName, &(String, &str))| {
            let left_out = matches!(name, SettingName::Kek | SettingName::KekPrevious);
            let value = if left_out { String::new() } else { value.clone() };
            v1::Setting { name: name.to_string(), value, source: source.to_string(), left_out }
        };
        self.values.iter().map(setting).collect()
    }
}

impl Display for ServerSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<24} {:<12} VALUE", "SETTING", "FROM")?;
        for (name, (value, source)) in &self.values {
            writeln!(f, "{name:<24} {source:<12} {value}")?;
        }
        Ok(())
    }
}

/// Makes a relative path start at the directory of the configuration file, so that this directory can be moved.
fn resolve_path(name: SettingName, text: String, file: &Path) -> String {
    use SettingName::{AccessFile, DataDir, Kek, KekPrevious, TlsCa, TlsCert, TlsKey};
    let (scheme, path) = match (name, text.strip_prefix("file:./")) {
        (DataDir | TlsCert | TlsKey | TlsCa | AccessFile, _) if !text.is_empty() => ("", text.as_str()),
        // Without the dot, the text could be the key itself, and an error must not show it as a part of a path.
        (Kek | KekPrevious, Some(path)) => ("file:", path),
        _ => return text,
    };
    let resolved = std::path::absolute(file.with_file_name("").join(path));
    resolved.map_or_else(|_| text.clone(), |path| format!("{scheme}{}", path.display()))
}

fn scalar(value: &serde_yaml::Value) -> Option<String> {
    match value {
        serde_yaml::Value::String(text) => Some(text.clone()),
        serde_yaml::Value::Bool(on) => Some(on.to_string()),
        serde_yaml::Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}
