//! `user issuer …`

pub mod args;
pub mod reports;

use std::collections::HashMap;
use std::path::Path;

use elastickv_proto::v1;
use elastickv_proto::v1::change_issuer_request::{Change, Remove, Rotate};

use self::args::{ChangedIssuerArgs, IssuerCommand, PatternArgs, SetIssuerArgs};
use self::reports::{IssuerChangeReport, IssuerStep, IssuersReport, MappingView};
use super::{warn_if_unprotected, warn_of_unconfirmed};
use crate::client::{CallPlan, Session, rpc};
use crate::error::{CliError, Code, ExitStatus};
use crate::local_files;
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, CommandRunner};

const MAX_CA_BYTES: u64 = 1 << 20;

pub(super) async fn run(runner: CommandRunner<'_>, command: &IssuerCommand) -> ExitStatus {
    let session = runner.session;
    let (issuer, step, request) = match command {
        IssuerCommand::List => return runner.show(list(session)).await,
        IssuerCommand::Set(args) => (&args.issuer, IssuerStep::Set, settings(args).map(Change::Set)),
        IssuerCommand::Map(args) => {
            let mapping = |pattern| v1::TokenMapping {
                pattern: Some(pattern),
                user: args.user.clone().unwrap_or_default(),
                roles: args.role.clone(),
            };
            (&args.pattern.issuer, IssuerStep::Map, pattern(&args.pattern).map(mapping).map(Change::Map))
        }
        IssuerCommand::Unmap(args) => (&args.issuer, IssuerStep::Unmap, pattern(args).map(Change::Unmap)),
        IssuerCommand::Rotate(issuer) => (issuer, IssuerStep::Rotate, Ok(Change::Rotate(Rotate {}))),
        IssuerCommand::Remove(issuer) => (issuer, IssuerStep::Remove, Ok(Change::Remove(Remove {}))),
    };
    runner.show(async { change(session, issuer, step, request?).await }).await
}

fn settings(args: &SetIssuerArgs) -> Result<v1::IssuerSettings, CliError> {
    let ca = args.ca_file.as_deref().map(read_ca).transpose()?.unwrap_or_default();
    let max_session_seconds = args.max_session.as_secs().max(1).try_into().unwrap_or(u32::MAX);
    Ok(v1::IssuerSettings { url: args.url.clone(), ca, max_session_seconds })
}

pub(crate) fn read_ca(path: &Path) -> Result<String, CliError> {
    let unusable = |cause: String| CliError::new(Code::BadIssuer, format!("{}: {cause}", path.display()));
    let bytes = local_files::read_at_most(path, MAX_CA_BYTES).map_err(|error| unusable(error.to_string()))?;
    let ca = String::from_utf8_lossy(&bytes).into_owned();
    if !ca.contains("BEGIN CERTIFICATE") || ca.contains("PRIVATE KEY") {
        return Err(unusable("the file must contain only certificates, in PEM format".to_owned()));
    }
    Ok(ca)
}

fn pattern(args: &PatternArgs) -> Result<v1::TokenPattern, CliError> {
    let claims = HashMap::from_iter(args.claims.iter().cloned());
    if claims.len() < args.claims.len() {
        return Err(CliError::new(Code::BadIssuer, "a claim is given twice; use one mapping for each value"));
    }
    Ok(v1::TokenPattern { audience: args.audience.clone(), claims })
}

async fn list(session: &Session) -> CommandResult<IssuersReport> {
    let survey = find_leader(session, None).await?;
    let plan = CallPlan::read(leader_target(&survey));
    let issuers = session.call(plan, &v1::ListIssuersRequest {}, rpc::list_issuers).await?.message.issuers;
    let issuers = issuers.into_iter().map(Into::into).collect();
    Ok(CommandOutput::read(IssuersReport { cluster_name: survey.cluster_name, issuers }))
}

async fn change(
    session: &Session,
    args: &ChangedIssuerArgs,
    step: IssuerStep,
    change: Change,
) -> CommandResult<IssuerChangeReport> {
    let name = args.issuer.clone();
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    if session.is_dry_run() {
        session.describe_effects([effect(session, &name, &change).await?]);
    }
    session.set_unknown_outcome_hint("{cli} user issuer list".to_owned());
    let request = v1::ChangeIssuerRequest { name: name.clone(), change: Some(change) };
    let done =
        session.call(CallPlan::write(leader_target(&survey)), &request, rpc::change_issuer).await?.message;
    warn_of_unconfirmed(session, &done.unconfirmed_members);
    let has_secret = matches!(step, IssuerStep::Set | IssuerStep::Rotate);
    let plaintext = (has_secret && !done.encrypted).then_some("the secret of the temporary credentials");
    warn_if_unprotected(session, done.authenticates, plaintext);
    let report = IssuerChangeReport {
        cluster_name: survey.cluster_name,
        name,
        step,
        unchanged: !done.changed,
        issuer: done.issuer.map(Into::into),
    };
    Ok(CommandOutput::changed(report, done.changed))
}

async fn effect(session: &Session, name: &str, change: &Change) -> Result<String, CliError> {
    let exists = list(session).await?.report.issuers.iter().any(|issuer| issuer.name == name);
    Ok(match change {
        Change::Set(settings) if exists => format!("the issuer {name} has new settings for {}", settings.url),
        Change::Set(settings) => format!("the cluster trusts {} as the issuer {name}", settings.url),
        Change::Map(mapping) => {
            let mapping = MappingView::from(mapping.clone());
            format!("tokens of {name} with {} get {}", mapping.pattern(), mapping.target())
        }
        Change::Unmap(pattern) => {
            let mapping =
                MappingView::from(v1::TokenMapping { pattern: Some(pattern.clone()), ..Default::default() });
            format!("the mapping of {name} for {} is removed", mapping.pattern())
        }
        Change::Rotate(_) => format!("all temporary credentials for tokens of {name} stop working"),
        Change::Remove(_) => {
            format!("the issuer {name} is removed, and its tokens and temporary credentials stop working")
        }
    })
}
