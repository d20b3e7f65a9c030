//! `cluster init`: writes all files of a new cluster. It either writes all of them, or none.

use std::io::ErrorKind;
use std::path::Path;

use elastickv_kek::KekUri;
use elastickv_repository::{MAX_RECOVERY_KEYS, RecoveryKey, RecoverySecret};
use elastickv_sys::files::{Files, SystemFiles};
use elastickv_sys::private_files;
use elastickv_sys::random::SystemRandom;

use super::args::InitArgs;
use super::bundles::{ACCESS_FILE, CERTIFICATE_DAYS, ClusterPlan, KEK_FILE, RECOVERY_KEY_FILE, SEALED_KEK};
use super::reports::InitReport;
use crate::args::ContextName;
use crate::certs::args::{CaArgs, ClientCertificateArgs};
use crate::client::Session;
use crate::client::contexts::{ContextDocument, ContextEntry, Environment};
use crate::error::{CliError, Code};
use crate::kms::args::KekCheckArgs;
use crate::report::CommandOutput;
use crate::runner::{CommandResult, file_error};
use crate::settings_file::{self, SettingsFile};
use crate::{certs, kms, local_files};

const AUTHORITY_DAYS: u32 = 3650;
const SETTINGS_FILE: &str = "settings.yaml";
const OPERATOR: &str = "operator";
const ACCESS: &str = "\
# These operators get in even if the cluster has no quorum. For applications, use `elastickv-admin user add`.
certificates:
  - { name: operator, roles: [read, write, monitor, operate, admin] }
";

pub(crate) async fn run(session: &Session, args: &InitArgs) -> CommandResult<InitReport> {
    let dir = args.dir.clone().unwrap_or_else(|| args.name.to_string().into());
    let context: ContextName =
        args.name.to_string().parse().map_err(|text| CliError::new(Code::BadName, text))?;
    let generated = args.generate_recovery_key.then(RecoverySecret::generate);
    let plan = plan(args, recovery_keys(args, generated.as_ref().map(|(public, _)| public))?)?;
    let existed = check_unused(&dir)?;
    private_files::check_writable_directory(&dir).map_err(file_error(dir.display()))?;
    let contexts = Environment::of_process().store()?;
    check_new_context(&contexts.load()?, &context)?;
    check_kek(session, args).await?;

    session.preview([
        format!("the certificates and the settings of the nodes are written to {}", dir.display()),
        format!("the context {context} is added"),
    ])?;
    let write = || {
        write_files(&plan, &dir, session.unix_ms())?;
        write_settings(&dir)?;
        if let Some((_, private)) = &generated {
            private_files::create(&dir.join(RECOVERY_KEY_FILE), private.as_bytes())
                .map_err(file_error(dir.display()))?;
        }
        let entry = context_entry(&plan, &dir)?;
        contexts.change(|document| {
            check_new_context(document, &context)?;
            document.contexts.insert(context.clone(), entry);
            // Replacing the default could send the next commands of the operator to the wrong cluster.
            Ok(*document.current.get_or_insert_with(|| context.clone()) == context)
        })
    };
    let context_is_default = write().inspect_err(|_| remove_files(&dir, existed))?;
    let report = InitReport {
        cluster_name: args.name.to_string(),
        dir: dir.display().to_string(),
        nodes: plan.nodes.iter().map(|node| plan.view(&dir, node)).collect(),
        kek_file: args.generate_kek.then(|| dir.join(KEK_FILE).display().to_string()),
        recovery_keys: plan.recovery_keys.iter().map(|key| key.name().to_string()).collect(),
        recovery_key_file: generated.map(|_| dir.join(RECOVERY_KEY_FILE).display().to_string()),
        context_is_default,
    };
    Ok(CommandOutput::changed(report, true))
}

fn recovery_keys(args: &InitArgs, generated: Option<&RecoveryKey>) -> Result<Vec<RecoveryKey>, CliError> {
    let invalid = |text: &str| CliError::new(Code::Usage, format!("invalid --recovery-key: {text}"));
    let given = args.recovery_key.iter().map(|text| text.parse().map_err(invalid));
    let keys = given.chain(generated.cloned().map(Ok)).collect::<Result<Vec<_>, _>>()?;
    if keys.len() > MAX_RECOVERY_KEYS {
        return Err(invalid(&format!("at most {MAX_RECOVERY_KEYS} keys are allowed")));
    }
    Ok(keys)
}

fn plan(args: &InitArgs, recovery_keys: Vec<RecoveryKey>) -> Result<ClusterPlan, CliError> {
    let mut plan = ClusterPlan {
        name: args.name.clone(),
        kek: args.kek.as_deref().or(args.kek_in.as_deref()).unwrap_or(SEALED_KEK).to_owned(),
        generated_kek: args.generate_kek,
        recovery_keys,
        data_dir: args.data_dir.clone(),
        also_hosts: args.also_host.clone(),
        redis_port: args.redis_port,
        redis_cluster_port: if args.redis_port == 0 { 0 } else { args.redis_cluster_port },
        dynamodb_port: args.dynamodb_port,
        sqs_port: args.sqs_port,
        s3_port: args.s3_port,
        http_port: args.http_port,
        nodes: Vec::new(),
    };
    if !args.zones.is_empty() && args.zones.len() != args.nodes.len() {
        return Err(CliError::new(Code::Usage, "the numbers of zones and nodes differ")
            .hint("give --zones one zone for each node"));
    }
    args.nodes
        .iter()
        .enumerate()
        .try_for_each(|(number, node)| plan.add(node, args.zones.get(number)).map(drop))?;
    if args.generate_kek && plan.kek == SEALED_KEK && plan.nodes.iter().any(|node| node.is_local()) {
        return Err(CliError::new(
            Code::Usage,
            "nodes on this machine need --kek-in with a directory, or with bundle",
        )
        .hint("for a trial, add --kek-in bundle; a stolen disk then reveals everything"));
    }
    Ok(plan)
}

/// Returns whether the directory exists.
fn check_unused(dir: &Path) -> Result<bool, CliError> {
    match SystemFiles.list(dir).as_deref() {
        Ok([]) => Ok(true),
        Ok([name, ..]) => Err(CliError::new(
            Code::DirectoryNotEmpty,
            format!("{} is not empty: it contains {name}", dir.display()),
        )),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(CliError::new(Code::LocalFile, format!("{}: {error}", dir.display()))),
    }
}

fn check_new_context(document: &ContextDocument, name: &ContextName) -> Result<(), CliError> {
    if !document.contexts.contains_key(name) {
        return Ok(());
    }
    Err(CliError::new(Code::ContextExists, format!("context {name} already exists"))
        .hint(format!("choose another name for the cluster, or run: elastickv-admin context remove {name}")))
}

async fn check_kek(session: &Session, args: &InitArgs) -> Result<(), CliError> {
    let Some(uri) = args.kek.clone() else { return Ok(()) };
    uri.parse::<KekUri>()?;
    if args.no_kek_check {
        return Ok(());
    }
    let checked = kms::check::run(session, &KekCheckArgs { uri }).await;
    checked.and_then(|output| output.problem.map_or(Ok(()), Err)).map_err(|error| {
        error
            .state("nothing was written")
            .hint("correct --kek; if only the nodes can reach the KEK, add --no-kek-check")
    })
}

pub fn write_files(plan: &ClusterPlan, dir: &Path, now_ms: u64) -> Result<(), CliError> {
    local_files::create_private_directory(dir).map_err(file_error(dir.display()))?;
    let authority = CaArgs {
        consent: Default::default(),
        dir: dir.to_owned(),
        name: format!("elastickv {}", plan.name),
        days: AUTHORITY_DAYS,
    };
    certs::issue::authority(&authority, now_ms)?;
    let operator = ClientCertificateArgs {
        consent: Default::default(),
        name: OPERATOR.to_owned(),
        dir: dir.to_owned(),
        days: CERTIFICATE_DAYS,
    };
    certs::issue::client(&operator, now_ms)?;
    private_files::create(&dir.join(ACCESS_FILE), ACCESS.as_bytes()).map_err(file_error(dir.display()))?;
    if plan.generated_kek {
        elastickv_kek::file::generate(&dir.join(KEK_FILE), &*SystemRandom::shared())?;
    }
    plan.nodes.iter().try_for_each(|node| plan.write_bundle(dir, node, true, now_ms))?;
    plan.save(dir)
}

fn write_settings(dir: &Path) -> Result<(), CliError> {
    let schema = format!("{:#}\n", SettingsFile::schema().as_value());
    for (name, text) in [(SETTINGS_FILE, settings_file::TEMPLATE), (settings_file::SCHEMA_FILE, &schema)] {
        private_files::create(&dir.join(name), text.as_bytes()).map_err(file_error(dir.display()))?;
    }
    Ok(())
}

pub fn context_entry(plan: &ClusterPlan, dir: &Path) -> Result<ContextEntry, CliError> {
    let dir = std::path::absolute(dir).map_err(file_error(dir.display()))?;
    Ok(ContextEntry {
        endpoints: plan.nodes.iter().map(|node| node.address.clone()).collect(),
        tls_ca: Some(dir.join("ca.crt")),
        tls_cert: Some(dir.join(format!("{OPERATOR}.crt"))),
        tls_key: Some(dir.join(format!("{OPERATOR}.key"))),
        ..ContextEntry::default()
    })
}

/// The directory was empty. The first error is the one to report, so later errors are ignored.
fn remove_files(dir: &Path, keeps_directory: bool) {
    if !keeps_directory {
        return drop(local_files::remove_directory(dir));
    }
    for path in SystemFiles.list(dir).into_iter().flatten().map(|name| dir.join(name)) {
        drop(local_files::remove(&path).or_else(|_| local_files::remove_directory(&path)));
    }
}
