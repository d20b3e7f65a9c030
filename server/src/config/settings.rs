//! Reads settings from flags, environment variables, the configuration file and defaults, in this order of
//! precedence.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, value_parser};
use elastickv_proto::v1;
use elastickv_sys::files::{Files, SystemFiles};

use super::{ConfigError, SettingName};
use crate::exit::StopReason;

const MAX_FILE_BYTES: u64 = 1 << 20;
const CONFIG_FLAG: &str = "config";
/// The same as `--kek file:PATH`.
const KEK_FILE_FLAG: &str = "kekFile";

/// The settings that the command line and the environment contain.
#[derive(Debug)]
pub struct SettingFlags(ArgMatches);

impl Args for SettingFlags {
    fn augment_args(command: Command) -> Command {
        let config = Arg::new(CONFIG_FLAG)
            .long(CONFIG_FLAG)
            .env("ELASTICKV_CONFIG")
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .help("Configuration file (YAML, with the same names as the flags). Relative paths in it start at its directory");
        let kek_file = Arg::new(KEK_FILE_FLAG)
            .long(KEK_FILE_FLAG)
            .value_name("PATH")
            .conflicts_with(SettingName::Kek.as_str())
            .hide(true);
        SettingName::ALL.iter().fold(command, |command, name| match name {
            SettingName::DataDir => command.arg(name.flag().value_parser(value_parser!(PathBuf))),
            // The help lists --config after the flags that a first start needs.
            SettingName::Join => command.arg(name.flag()).arg(&config),
            SettingName::Kek => command.arg(name.flag().alias("kekUri")).arg(&kek_file),
            _ => command.arg(name.flag()),
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for SettingFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.clone_from(matches);
        Ok(())
    }
}

#[derive(Clone, Debug)]
pub struct ServerSettings {
    /// The value of each setting, and the name of its source.
    values: BTreeMap<SettingName, (String, &'static str)>,
    file: Option<PathBuf>,
}

impl ServerSettings {
    pub fn gather(SettingFlags(given): &SettingFlags) -> Result<Self, StopReason> {
        let mut settings = Self::defaults();
        if let Some(path) = given.get_one::<PathBuf>(CONFIG_FLAG) {
            settings.read_file(path)?;
        }
        for name in SettingName::ALL.iter().copied() {
            let id = name.as_str();
            let source = match given.value_source(id) {
                Some(ValueSource::CommandLine) => "flag",
                Some(ValueSource::EnvVariable) => "environment",
                _ => continue,
            };
            let value = given.get_raw(id).and_then(|mut values| values.next()).unwrap_or_default();
            // If an environment variable sets a boolean to `false`, the value from the configuration file is kept.
            if name.default() != Some("false") || value != "false" {
                settings.values.insert(name, (value.to_string_lossy().into_owned(), source));
            }
        }
        // Do not make a relative path absolute. The operator may have passed the secret key instead of a path. The node
        // rejects a relative path without printing it. An absolute path would appear in error messages.
        if let Some(path) = given.get_one::<String>(KEK_FILE_FLAG) {
            settings.values.insert(SettingName::Kek, (format!("file:{path}"), "flag"));
        }
        Ok(settings)
    }

    /// The settings with the current content of the configuration file.
    pub fn read_again(&self) -> Result<Self, StopReason> {
        let mut settings = Self::defaults();
        self.file.iter().try_for_each(|path| settings.read_file(path))?;
        settings.values.extend(
            self.values
                .clone()
                .into_iter()
                .filter(|(_, (_, source))| matches!(*source, "flag" | "environment")),
        );
        Ok(settings)
    }

    fn defaults() -> Self {
        let default = |name: &SettingName| Some((*name, (name.default()?.to_owned(), "default")));
        Self { values: SettingName::ALL.iter().filter_map(default).collect(), file: None }
    }

    /// The defaults, overridden by these flags.
    pub fn of(pairs: &[(SettingName, &str)]) -> Self {
        let mut settings = Self::defaults();
        settings.values.extend(pairs.iter().map(|(name, value)| (*name, ((*value).to_owned(), "flag"))));
        settings
    }

    fn read_file(&mut self, path: &Path) -> Result<(), StopReason> {
        self.file = Some(path.to_owned());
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
    use SettingName::{
        AccessFile, ClientTlsCert, ClientTlsKey, DataDir, Kek, KekPrevious, KmsEnvFile, TlsCa, TlsCert,
        TlsKey,
    };
    let (scheme, path) = match (name, text.strip_prefix("file:./")) {
        (DataDir | TlsCert | TlsKey | TlsCa | ClientTlsCert | ClientTlsKey | AccessFile | KmsEnvFile, _)
            if !text.is_empty() =>
        {
            ("", text.as_str())
        }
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
