//! `user …`

pub mod args;
pub mod issuers;
pub mod reports;

use elastickv_proto::v1;
use elastickv_proto::v1::change_user_request::{Add, Change, Limit, Privileges, Remove, Rotate};
use elastickv_types::millis;

use self::args::{CanArgs, ChangedUserArgs, PrivilegeArgs, UserCommand};
use self::reports::{AccessReport, UserChangeReport, UserReport, UserStep, UsersReport};
use crate::client::{CallPlan, Session, rpc};
use crate::error::{CliError, Code, ExitStatus, Warning};
use crate::output::amounts::{Millis, non_empty};
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, CommandRunner};

pub(crate) async fn run(runner: CommandRunner<'_>, command: &UserCommand) -> ExitStatus {
    let session = runner.session;
    let privileges = |args: &PrivilegeArgs| Privileges { privileges: args.privileges.clone() };
    let (user, step, request) = match command {
        UserCommand::List => return runner.show(list(session, "")).await,
        UserCommand::Show(args) => return runner.show(show(session, &args.user)).await,
        UserCommand::Can(args) => return runner.show(can(session, args)).await,
        UserCommand::Issuer(command) => return issuers::run(runner, command).await,
        UserCommand::Add(args) => {
            let add = Add {
                privileges: args.privileges.clone(),
                certificate: args.certificate,
                access_key: args.access_key,
                lifetime_ms: millis(args.valid_for),
            };
            (&args.user, UserStep::Add, Change::Add(add))
        }
        UserCommand::Remove(user) => (user, UserStep::Remove, Change::Remove(Remove {})),
        UserCommand::Grant(args) => (&args.user, UserStep::Grant, Change::Grant(privileges(args))),
        UserCommand::Revoke(args) => (&args.user, UserStep::Revoke, Change::Revoke(privileges(args))),
        UserCommand::Rotate(args) => {
            let rotate = Rotate {
                access_key: args.access_key,
                keep_old_ms: args.keep_old.map_or(0, millis),
                lifetime_ms: args.valid_for.map(millis),
            };
            (&args.user, UserStep::Rotate, Change::Rotate(rotate))
        }
        UserCommand::Limit(args) => {
            let limit = Limit { max_connections: args.connections, max_requests_per_second: args.rate };
            (&args.user, UserStep::Limit, Change::Limit(limit))
        }
    };
    runner.show(change(session, user, step, request)).await
}

/// An empty name lists all users.
async fn list(session: &Session, name: &str) -> CommandResult<UsersReport> {
    let survey = find_leader(session, None).await?;
    let (mut request, mut users) =
        (v1::ListUsersRequest { name: name.to_owned(), after: String::new() }, Vec::new());
    loop {
        let page =
            session.call(CallPlan::read(leader_target(&survey)), &request, rpc::list_users).await?.message;
        users.extend(page.users.into_iter().map(Into::into));
        request.after = page.next;
        if request.after.is_empty() {
            return Ok(CommandOutput::read(UsersReport { cluster_name: survey.cluster_name, users }));
        }
    }
}

async fn show(session: &Session, name: &str) -> CommandResult<UserReport> {
    let UsersReport { cluster_name, mut users } = list(session, name).await?.report;
    let user = users.pop().ok_or_else(|| CliError::new(Code::Unexpected, "the server returned no user"))?;
    Ok(CommandOutput::read(UserReport { cluster_name, user }))
}

async fn can(session: &Session, args: &CanArgs) -> CommandResult<AccessReport> {
    let survey = find_leader(session, None).await?;
    let (name, action, resource) = (args.name.user.clone(), args.action.clone(), args.resource.clone());
    let request =
        v1::CheckAccessRequest { name: name.clone(), action: action.clone(), resource: resource.clone() };
    let found =
        session.call(CallPlan::read(leader_target(&survey)), &request, rpc::check_access).await?.message;
    let problem = found.allowed_by.is_empty().then(|| {
        let grant = crate::args::credentials::quoted(&format!("{action}={resource}"));
        CliError::new(Code::NotGranted, format!("no grant of {name} allows this"))
            .hint(format!("{{cli}} user grant {name} {grant}"))
    });
    let (allowed_by, grants) = (non_empty(&found.allowed_by), found.grants);
    let report = AccessReport { name, action, resource, allowed: problem.is_none(), allowed_by, grants };
    Ok(CommandOutput::read(report).with_problem(problem))
}

async fn change(
    session: &Session,
    args: &ChangedUserArgs,
    step: UserStep,
    change: Change,
) -> CommandResult<UserChangeReport> {
    let name = args.name.user.clone();
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    let lifetime = new_lifetime(&change);
    let expiry = lifetime.map(|lifetime| format!("the new secrets expire after {lifetime}"));
    session.describe_effects(effects(&name, &change).into_iter().chain(expiry));
    session.set_unknown_outcome_hint(format!(
        "{{cli}} user show {name}   # if new secrets were lost, use `user rotate`"
    ));
    let request = v1::ChangeUserRequest { name: name.clone(), change: Some(change) };
    let name_user =
        |error: CliError| if error.code() == Code::UserExists { error.fill("NAME", &name) } else { error };
    let done = session.call(CallPlan::write(leader_target(&survey)), &request, rpc::change_user).await;
    let done = done.map_err(name_user)?.message;
    warn_of_unconfirmed(session, &done.unconfirmed_members);
    let is_plaintext = !done.encrypted && !done.secret_access_key.is_empty();
    warn_if_unprotected(session, done.authenticates, is_plaintext.then_some("the secret access key"));
    let report = UserChangeReport {
        cluster_name: survey.cluster_name,
        name,
        step,
        unchanged: !done.changed,
        user: done.user.map(Into::into),
        token: non_empty(&done.token),
        secret_access_key: non_empty(&done.secret_access_key),
    };
    Ok(CommandOutput::changed(report, done.changed))
}

fn new_lifetime(change: &Change) -> Option<Millis> {
    match change {
        Change::Add(Add { lifetime_ms, .. })
        | Change::Rotate(Rotate { lifetime_ms: Some(lifetime_ms), .. }) => {
            (*lifetime_ms > 0).then_some(Millis(*lifetime_ms))
        }
        _ => None,
    }
}

/// `plaintext` names a new secret that the cluster does not encrypt.
pub(crate) fn warn_if_unprotected(session: &Session, authenticates: bool, plaintext: Option<&str>) {
    if !authenticates {
        let text = "the nodes have no TLS, so they identify no client and enforce no grant";
        session.warn(Warning::new(Code::UsersUnprotected, text));
    }
    if let Some(secret) = plaintext {
        let text =
            format!("the cluster is not encrypted, so its disks and backups contain {secret} as plaintext");
        session.warn(Warning::new(Code::UsersUnprotected, text));
    }
}

fn effects(name: &str, change: &Change) -> Vec<String> {
    let each = |verb, privileges: &[String]| {
        Vec::from_iter(privileges.iter().map(|it| format!("{name} {verb} {it}")))
    };
    let limit = |what, limit: Option<u32>| {
        Some(match limit? {
            0 => format!("{name} has no limit of {what}"),
            limit => format!("{name} has a limit of {limit} {what} on each node"),
        })
    };
    match change {
        Change::Set(_) => vec![format!("the user {name} is set")],
        Change::Add(add) => {
            [vec![format!("the user {name} is added")], each("gets", &add.privileges)].concat()
        }
        Change::Remove(_) => vec![format!("the user {name} is removed, and its connections stop working")],
        Change::Grant(grant) => each("gets", &grant.privileges),
        Change::Revoke(revoke) => each("loses", &revoke.privileges),
        Change::Rotate(Rotate { keep_old_ms: 0, .. }) => {
            vec![format!("{name} gets new secrets, and the old ones stop working")]
        }
        Change::Rotate(rotate) => {
            vec![format!("{name} gets new secrets, and the old ones work for {}", Millis(rotate.keep_old_ms))]
        }
        Change::Limit(new) => Vec::from_iter(
            limit("connections", new.max_connections)
                .into_iter()
                .chain(limit("requests per second", new.max_requests_per_second)),
        ),
    }
}

pub(crate) fn warn_of_unconfirmed(session: &Session, members: &[String]) {
    for member in members {
        let text = format!(
            "{member} has not confirmed the change; it will load it when it reaches the others again"
        );
        session.warn(Warning::new(Code::MemberSilent, text).about(member));
    }
}
