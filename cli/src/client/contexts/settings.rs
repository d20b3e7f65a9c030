//! The effective settings, and the source of each.
//!
//! The order of precedence is: command line, environment, context, defaults. The settings `cluster-id` and `protected`
//! of a context always apply, even with `--endpoint`.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use elastickv_types::{ClusterId, PeerAddress};

use super::{ContextDocument, ContextEntry, ContextStore, did_you_mean};
use crate::args::sizes::RateLimit;
use crate::args::{
    CONTEXT_VARIABLE, ContextChoice, ContextName, CredentialArgs, DEFAULT_ENDPOINT, ENDPOINT_VARIABLE,
    GlobalArgs, endpoint,
};
use crate::error::{CliError, Code};

/// The relevant environment variables. An empty variable is treated as unset.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    pub endpoint: Option<String>,
    pub context: Option<String>,
    pub file: Option<PathBuf>,
}

impl Environment {
    pub fn of_process() -> Self {
        // Invalid UTF-8 bytes are replaced. The text is later rejected as an invalid name or address.
        let text = |name: &str| {
            let text = std::env::var_os(name)?.to_string_lossy().into_owned();
            Some(text).filter(|text| !text.trim().is_empty())
        };
        let directory =
            |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let home = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")));
        Self {
            endpoint: text(ENDPOINT_VARIABLE),
            context: text(CONTEXT_VARIABLE),
            file: home.map(|home| home.join("elastickv/admin.yaml")),
        }
    }

    pub fn store(&self) -> Result<ContextStore, CliError> {
        let text = "cannot locate the context file: neither XDG_CONFIG_HOME nor HOME is set";
        let path = self.file.clone().ok_or_else(|| CliError::new(Code::BadContextFile, text))?;
        Ok(ContextStore { path })
    }

    /// The content of the context file. A missing file counts as empty.
    pub fn contexts(&self) -> Result<ContextDocument, CliError> {
        match &self.file {
            Some(path) => ContextStore { path: path.clone() }.load(),
            None => Ok(ContextDocument::default()),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum SettingSource {
    CommandLine,
    Environment(&'static str),
    File,
    Context(ContextName),
    #[default]
    Usual,
}

impl fmt::Display for SettingSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SettingSource::CommandLine => f.write_str("command line"),
            SettingSource::Environment(name) => write!(f, "environment ({name})"),
            SettingSource::File => f.write_str("context file"),
            SettingSource::Context(name) => write!(f, "context {name}"),
            SettingSource::Usual => f.write_str("default"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Setting<T> {
    pub value: T,
    pub source: SettingSource,
}

/// All settings that a context can contain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ContextSettings {
    pub context: Setting<Option<ContextName>>,
    pub endpoints: Setting<Vec<PeerAddress>>,
    pub tls_ca: Setting<Option<PathBuf>>,
    pub tls_cert: Setting<Option<PathBuf>>,
    pub tls_key: Setting<Option<PathBuf>>,
    pub tls_server_name: Setting<Option<String>>,
    pub token_file: Setting<Option<PathBuf>>,
    pub token_command: Setting<Option<String>>,
    pub cluster_id: Setting<Option<ClusterId>>,
    pub protected: Setting<bool>,
    pub rewrite_rate: Setting<Option<RateLimit>>,
}

impl ContextSettings {
    pub fn without_context(global: &GlobalArgs, environment: &Environment) -> Result<Self, CliError> {
        Self::combine(Setting::default(), &ContextEntry::default(), global, environment)
    }

    /// `named` is the context that the command received as an argument.
    pub fn resolve(
        global: &GlobalArgs,
        environment: &Environment,
        named: Option<&ContextName>,
    ) -> Result<Self, CliError> {
        let typed = named.cloned().map(ContextChoice::Named).or_else(|| global.context.clone());
        let (choice, source) = match (typed, &environment.context) {
            (Some(choice), _) => (Some(choice), SettingSource::CommandLine),
            (None, Some(text)) => {
                let invalid = |cause| CliError::new(Code::Usage, format!("{CONTEXT_VARIABLE}: {cause}"));
                (Some(text.trim().parse().map_err(invalid)?), SettingSource::Environment(CONTEXT_VARIABLE))
            }
            (None, None) => (None, SettingSource::File),
        };
        let name = match choice {
            Some(ContextChoice::None) => {
                let context = Setting { value: None, source };
                return Self::combine(context, &ContextEntry::default(), global, environment);
            }
            Some(ContextChoice::Named(name)) => Some(name),
            None => None,
        };
        let document = environment.contexts()?;
        let name = name.or_else(|| document.current.clone());
        let Some(name) = name else { return Self::without_context(global, environment) };
        let entry = document.contexts.get(&name).ok_or_else(|| unknown(&name, &document))?;
        Self::combine(Setting { value: Some(name), source }, entry, global, environment)
    }

    fn combine(
        context: Setting<Option<ContextName>>,
        entry: &ContextEntry,
        global: &GlobalArgs,
        environment: &Environment,
    ) -> Result<Self, CliError> {
        let origin = context.value.clone().map_or(SettingSource::Usual, SettingSource::Context);
        let credential_args = &global.credential_args;
        // A server ignores the certificate if it also receives a token. So do not send the context's token if the user
        // passes `--tls-cert`, or another token.
        let CredentialArgs { tls_cert, token_file, token_command, .. } = credential_args;
        let uses_saved = tls_cert.is_none() && token_file.is_none() && token_command.is_none();
        let saved_file = entry.token_file.clone().filter(|_| uses_saved);
        let saved_command = entry.token_command.clone().filter(|_| uses_saved);
        Ok(Self {
            endpoints: endpoints(&global.endpoint, environment.endpoint.as_deref(), entry, &origin)?,
            tls_ca: setting(&credential_args.tls_ca, &entry.tls_ca, &origin),
            tls_cert: setting(&credential_args.tls_cert, &entry.tls_cert, &origin),
            tls_key: setting(&credential_args.tls_key, &entry.tls_key, &origin),
            tls_server_name: setting(&credential_args.tls_server_name, &entry.tls_server_name, &origin),
            token_file: setting(token_file, &saved_file, &origin),
            token_command: setting(token_command, &saved_command, &origin),
            cluster_id: setting(&None, &entry.cluster_id, &origin),
            protected: Setting {
                value: entry.protected,
                source: if entry.protected { origin.clone() } else { SettingSource::Usual },
            },
            rewrite_rate: setting(&None, &entry.rewrite_rate, &origin),
            context,
        })
    }

    pub fn credential_args(&self) -> CredentialArgs {
        CredentialArgs {
            tls_ca: self.tls_ca.value.clone(),
            tls_cert: self.tls_cert.value.clone(),
            tls_key: self.tls_key.value.clone(),
            tls_server_name: self.tls_server_name.value.clone(),
            token_file: self.token_file.value.clone(),
            token_command: self.token_command.value.clone(),
        }
    }

    /// Whether the endpoints were set explicitly. False if the default endpoint is used.
    pub fn is_named(&self) -> bool {
        self.endpoints.source != SettingSource::Usual
    }
}

pub fn unknown(name: &ContextName, document: &ContextDocument) -> CliError {
    let text = format!("there is no context {name}{}", did_you_mean(name.as_str(), document.names()));
    CliError::new(Code::UnknownContext, text)
}

/// The value from the command line, or else the value from the context.
fn setting<T: Clone>(given: &Option<T>, saved: &Option<T>, origin: &SettingSource) -> Setting<Option<T>> {
    let source = match (given, saved) {
        (Some(_), _) => SettingSource::CommandLine,
        (None, Some(_)) => origin.clone(),
        (None, None) => SettingSource::Usual,
    };
    Setting { value: given.as_ref().or(saved.as_ref()).cloned(), source }
}

/// The endpoints, without duplicates.
fn endpoints(
    given: &[PeerAddress],
    variable: Option<&str>,
    entry: &ContextEntry,
    origin: &SettingSource,
) -> Result<Setting<Vec<PeerAddress>>, CliError> {
    let (mut value, source) = match (given, variable, entry.endpoints.as_slice()) {
        ([], Some(text), _) => (parse_endpoints(text)?, SettingSource::Environment(ENDPOINT_VARIABLE)),
        ([], None, []) => (parse_endpoints(DEFAULT_ENDPOINT)?, SettingSource::Usual),
        ([], None, of_entry) => (of_entry.to_vec(), origin.clone()),
        (given, _, _) => (given.to_vec(), SettingSource::CommandLine),
    };
    let mut seen = BTreeSet::new();
    value.retain(|endpoint| seen.insert(endpoint.clone()));
    Ok(Setting { value, source })
}

fn parse_endpoints(text: &str) -> Result<Vec<PeerAddress>, CliError> {
    let invalid = |cause: String| {
        CliError::new(Code::Usage, format!("{ENDPOINT_VARIABLE}: {cause}"))
            .hint(format!("export {ENDPOINT_VARIABLE}={DEFAULT_ENDPOINT}"))
    };
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let endpoints: Vec<PeerAddress> = parts.map(endpoint).collect::<Result<_, _>>().map_err(invalid)?;
    if endpoints.is_empty() { Err(invalid(format!("{text:?} contains no endpoint"))) } else { Ok(endpoints) }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;
    use crate::args::PROGRAM;

    const FILE: &str = "\
version: elastickv.contexts/v1
current: prod
contexts:
  prod:
    endpoints: [p:1]
    tls-ca: /prod/ca.crt
    token-file: /prod/token
    cluster-id: 07070707-0707-0707-0707-070707070707
    protected: true
    rewrite-rate: 5MiB/s
  dev:
    endpoints: [d:1]
";

    fn with_file(text: &str) -> (tempfile::TempDir, Environment) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.yaml");
        crate::local_files::replace(&path, text.as_bytes()).unwrap();
        (dir, Environment { file: Some(path), ..Environment::default() })
    }

    fn resolve(environment: &Environment, line: &str) -> Result<ContextSettings, CliError> {
        let words = [PROGRAM].into_iter().chain(line.split_whitespace());
        let matches = GlobalArgs::augment_args(Command::new(PROGRAM)).try_get_matches_from(words).unwrap();
        ContextSettings::resolve(&GlobalArgs::from_arg_matches(&matches).unwrap(), environment, None)
    }

    #[test]
    fn rejects_an_empty_or_invalid_endpoint_list_in_the_environment() {
        let (_dir, mut given) = with_file(FILE);
        for bad in [",", " , ", "a", "a:1,b"] {
            given.endpoint = Some(bad.to_owned());
            assert_eq!(resolve(&given, "").unwrap_err().code(), Code::Usage, "{bad:?}");
        }
    }

    #[test]
    fn settings_have_the_documented_precedence() {
        let (_dir, mut given) = with_file(FILE);
        let list = Some(" c:3, http://d:4,");
        for (context_variable, endpoint_variable, line, wanted, source) in [
            (None, None, "--context none", DEFAULT_ENDPOINT, "default"),
            (None, None, "", "p:1", "context prod"),
            (None, None, "--context dev", "d:1", "context dev"),
            (Some("dev"), None, "", "d:1", "context dev"),
            (Some("dev"), None, "--context prod", "p:1", "context prod"),
            (Some("dev"), list, "", "c:3,d:4", "environment (ELASTICKV_ENDPOINT)"),
            (Some("dev"), list, "--endpoint a:1,b:2,a:1", "a:1,b:2", "command line"),
        ] {
            given.context = context_variable.map(str::to_owned);
            given.endpoint = endpoint_variable.map(str::to_owned);
            let wanted: Vec<PeerAddress> = wanted.split(',').map(|one| one.parse().unwrap()).collect();
            let found = resolve(&given, line).unwrap().endpoints;
            assert_eq!((found.value, found.source.to_string()), (wanted, source.to_owned()), "{line}");
        }
    }

    #[test]
    fn the_pinned_id_and_the_protection_apply_even_with_other_connection_flags() {
        let (_dir, given) = with_file(FILE);
        let settings = resolve(&given, "--endpoint x:1 --tls-ca mine.crt").unwrap();
        assert_eq!(settings.context.value.unwrap().as_str(), "prod");
        assert_eq!(settings.context.source, SettingSource::File);
        assert_eq!(settings.tls_ca.value, Some("mine.crt".into()));
        assert_eq!(settings.token_file.value, Some("/prod/token".into()));
        let as_other = resolve(&given, "--tls-cert admin.crt --tls-key admin.key").unwrap();
        assert_eq!(as_other.token_file.value, None, "the given certificate replaces the token");
        let by_command = resolve(&given, "--token-command login").unwrap().credential_args();
        assert_eq!((by_command.token_file, by_command.token_command), (None, Some("login".into())));
        assert!(settings.protected.value && settings.cluster_id.value.is_some());
        assert_eq!(settings.rewrite_rate.value, Some(RateLimit(Some(5 << 20))));
    }

    #[test]
    fn an_invalid_file_is_ignored_if_the_context_is_none() {
        let (_dir, mut given) = with_file("nonsense: [");
        assert_eq!(resolve(&given, "").unwrap_err().code(), Code::BadContextFile);
        assert!(!resolve(&given, "--context none").unwrap().protected.value);
        given.context = Some("none".to_owned());
        assert_eq!(resolve(&given, "").unwrap().context.value, None);
    }

    #[test]
    fn unknown_contexts_are_errors() {
        let (_dir, mut given) = with_file(FILE);
        let error = resolve(&given, "--context prud").unwrap_err();
        assert_eq!((error.code(), error.exit().code()), (Code::UnknownContext, 2));
        assert!(error.message().ends_with("did you mean prod?"), "{}", error.message());
        given.context = Some("a b".to_owned());
        let error = resolve(&given, "").unwrap_err();
        assert!(error.message().starts_with("ELASTICKV_CONTEXT: "), "{}", error.message());
    }
}
