//! `context …`

mod add;
pub mod args;
pub mod reports;

use self::args::{ContextArgs, ContextCommand, ShowArgs};
use self::reports::{
    ContextChangeReport, ContextReport, ContextRow, ContextStep, ContextTestReport, ContextsReport,
    SettingView,
};
use crate::args::GlobalArgs;
use crate::client::Session;
use crate::client::contexts::{ContextSettings, Environment, unknown_context};
use crate::client::survey::member_names;
use crate::error::{CliError, Code, ExitStatus};
use crate::report::CommandOutput;
use crate::runner::leader::query_members;
use crate::runner::{CommandResult, CommandRunner};

pub(crate) async fn run(
    runner: CommandRunner<'_>,
    global: &GlobalArgs,
    command: &ContextCommand,
) -> ExitStatus {
    let environment = Environment::of_process();
    let CommandRunner { session, settings, .. } = runner;
    match command {
        ContextCommand::List => runner.show(async { list(&environment) }).await,
        ContextCommand::Use(args) => runner.show(async { set_default(session, &environment, args) }).await,
        ContextCommand::Add(args) => runner.show(add::run(session, settings, &environment, args)).await,
        ContextCommand::Remove(args) => runner.show(async { remove(session, &environment, args) }).await,
        ContextCommand::Show(args) => runner.show(async { show(global, &environment, args) }).await,
        ContextCommand::Test(_) => runner.show(test(session, settings)).await,
    }
}

fn list(environment: &Environment) -> CommandResult<ContextsReport> {
    let store = environment.store()?;
    let document = store.load()?;
    let row = |(name, entry)| ContextRow::of(name, entry, document.current.as_ref() == Some(name));
    Ok(CommandOutput::read(ContextsReport {
        file: store.path.display().to_string(),
        contexts: document.contexts.iter().map(row).collect(),
    }))
}

fn set_default(
    session: &Session,
    environment: &Environment,
    args: &ContextArgs,
) -> CommandResult<ContextChangeReport> {
    let store = environment.store()?;
    let changed = store.change(|document| {
        if !document.contexts.contains_key(&args.name) {
            return Err(unknown_context(&args.name, document));
        }
        session.preview([format!("{} is the default context", args.name)])?;
        let before = document.current.replace(args.name.clone());
        Ok(before.as_ref() != Some(&args.name))
    })?;
    let report = ContextChangeReport::of(ContextStep::Chosen, &args.name, &store.path);
    Ok(CommandOutput::changed(report, changed))
}

fn remove(
    session: &Session,
    environment: &Environment,
    args: &ContextArgs,
) -> CommandResult<ContextChangeReport> {
    let store = environment.store()?;
    store.change(|document| {
        if document.contexts.remove(&args.name).is_none() {
            return Err(unknown_context(&args.name, document));
        }
        session.preview([format!("the context {} is deleted", args.name)])?;
        document.current.take_if(|current| *current == args.name);
        Ok(())
    })?;
    Ok(CommandOutput::changed(ContextChangeReport::of(ContextStep::Removed, &args.name, &store.path), true))
}

fn show(global: &GlobalArgs, environment: &Environment, args: &ShowArgs) -> CommandResult<ContextReport> {
    let mut settings = ContextSettings::resolve(global, environment, args.shown.name.as_ref())?;
    if !args.resolved {
        // Show only the saved settings of the context. Ignore flags and environment variables.
        let name = settings.context.value.as_ref().ok_or_else(|| {
            CliError::new(Code::UnknownContext, "no context is selected")
                .hint("{cli} context show --resolved   # shows the settings without a context")
        })?;
        let global =
            GlobalArgs { endpoint: Vec::new(), credential_args: Default::default(), ..global.clone() };
        let environment = Environment { endpoint: None, ..environment.clone() };
        let saved = ContextSettings::resolve(&global, &environment, Some(name))?;
        settings = ContextSettings { context: settings.context, ..saved };
    }
    let views = SettingView::all(&settings).into_iter().filter(|view| args.resolved || view.value.is_some());
    Ok(CommandOutput::read(ContextReport {
        name: settings.context.value.as_ref().map(ToString::to_string),
        file: environment.file.as_ref().map(|path| path.display().to_string()),
        resolved: args.resolved,
        settings: views.collect(),
    }))
}

async fn test(session: &Session, settings: &ContextSettings) -> CommandResult<ContextTestReport> {
    let survey = query_members(session).await?;
    let silent: Vec<_> = survey.members.iter().filter(|member| member.facts().is_none()).collect();
    let text = format!("{} did not answer", member_names(silent.iter().copied()));
    let problem = (!silent.is_empty()).then(|| CliError::new(Code::Partial, text));
    let report = ContextTestReport {
        context: settings.context.value.as_ref().map(ToString::to_string),
        cluster_name: survey.cluster_name.clone(),
        cluster_id: survey.cluster_id.clone(),
        pinned: settings.cluster_id.value.is_some(),
        encrypted: settings.tls_ca.value.is_some(),
        leader: survey.working_leader().map(|leader| leader.entry.name.clone()),
        answering: survey.members.len() - silent.len(),
        members: survey.members.len(),
    };
    Ok(CommandOutput::read(report).with_problem(problem))
}
