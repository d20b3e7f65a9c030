//! `context add`

use std::path::PathBuf;

use elastickv_types::ClusterId;

use super::args::AddArgs;
use super::reports::{ContextChangeReport, ContextStep};
use crate::client::Session;
use crate::client::contexts::{ContextEntry, ContextSettings, Environment, SettingSource};
use crate::error::{CliError, Code};
use crate::report::CommandOutput;
use crate::runner::CommandResult;

pub(crate) async fn run(
    session: &Session,
    settings: &ContextSettings,
    environment: &Environment,
    args: &AddArgs,
) -> CommandResult<ContextChangeReport> {
    let store = environment.store()?;
    let cluster_id = if args.pin { Some(query_cluster_id(session).await?) } else { args.cluster_id };
    let given = entry(settings, args, cluster_id)?;
    let (step, changed) = store.change(|document| {
        let saved = document.contexts.get(&args.name);
        let (step, entry) = match saved {
            Some(_) if !args.replace => {
                let hint =
                    format!("elastickv-admin context show {}   # then add --replace to change it", args.name);
                let text = format!("context {} already exists", args.name);
                return Err(CliError::new(Code::ContextExists, text).hint(hint));
            }
            Some(saved) => (ContextStep::Replaced, merge(given, saved.clone(), settings, args)),
            None if !settings.is_named() => {
                let hint = format!("{{cli}} context add {} --endpoint HOST:PORT", args.name);
                return Err(CliError::new(Code::Usage, "a context needs an endpoint").hint(hint));
            }
            None => (ContextStep::Added, given),
        };
        session.preview([format!("the context {} is saved in {}", args.name, store.path.display())])?;
        let chosen = args.chosen && document.current.as_ref() != Some(&args.name);
        let changed = saved != Some(&entry) || chosen;
        if args.chosen {
            document.current = Some(args.name.clone());
        }
        document.contexts.insert(args.name.clone(), entry);
        Ok((step, changed))
    })?;
    let mut report = ContextChangeReport::of(step, &args.name, &store.path);
    report.cluster_id = cluster_id.map(|id| id.to_string());
    Ok(CommandOutput::changed(report, changed))
}

async fn query_cluster_id(session: &Session) -> Result<ClusterId, CliError> {
    session.progress().say("asking the cluster for its id");
    let id = session.survey().await?.cluster_id;
    id.parse()
        .map_err(|_| CliError::new(Code::NotReady, "the nodes that answer do not belong to a cluster yet"))
}

/// Combines the given settings with the saved settings. A protected context stays protected by default.
fn merge(
    given: ContextEntry,
    saved: ContextEntry,
    settings: &ContextSettings,
    args: &AddArgs,
) -> ContextEntry {
    // Environment variables are meant for a single shell, so they are not saved.
    let typed = settings.endpoints.source == SettingSource::CommandLine;
    let keeps_token = given.tls_cert.is_none() && given.token_file.is_none() && given.token_command.is_none();
    ContextEntry {
        endpoints: if typed { given.endpoints } else { saved.endpoints },
        token_file: given.token_file.or(saved.token_file.filter(|_| keeps_token)),
        token_command: given.token_command.or(saved.token_command.filter(|_| keeps_token)),
        tls_ca: given.tls_ca.or(saved.tls_ca),
        tls_cert: given.tls_cert.or(saved.tls_cert),
        tls_key: given.tls_key.or(saved.tls_key),
        tls_server_name: given.tls_server_name.or(saved.tls_server_name),
        cluster_id: given.cluster_id.or(saved.cluster_id),
        protected: given.protected || saved.protected && !args.unprotected,
        rewrite_rate: given.rewrite_rate.or(saved.rewrite_rate),
    }
}

/// Stores absolute paths, so that the context can be used in any directory.
fn entry(
    settings: &ContextSettings,
    args: &AddArgs,
    cluster_id: Option<ClusterId>,
) -> Result<ContextEntry, CliError> {
    let absolute_path = |path: &Option<PathBuf>| {
        let Some(path) = path else { return Ok(None) };
        let invalid = |error| CliError::new(Code::BadCredentials, format!("{}: {error}", path.display()));
        std::path::absolute(path).map(Some).map_err(invalid)
    };
    Ok(ContextEntry {
        endpoints: settings.endpoints.value.clone(),
        tls_ca: absolute_path(&settings.tls_ca.value)?,
        tls_cert: absolute_path(&settings.tls_cert.value)?,
        tls_key: absolute_path(&settings.tls_key.value)?,
        tls_server_name: settings.tls_server_name.value.clone(),
        token_file: absolute_path(&settings.token_file.value)?,
        token_command: settings.token_command.value.clone(),
        cluster_id,
        protected: args.protected,
        rewrite_rate: args.rewrite_rate,
    })
}
