//! `cluster add`: writes the files of a node, adds it as a learner, waits for it, and promotes it. A second run skips
//! the finished steps.

use std::path::Path;
use std::time::Duration;

use elastickv_proto::RaftAdminAddLearnerRequest;
use elastickv_proto::v1::ListKeysRequest;
use futures_util::future::OptionFuture;

use super::args::{PreviousIndexArgs, PromoteArgs, WaitArgs, WaitCondition};
use super::{membership, wait};
use crate::client::{CallPlan, Session, Survey, SurveyedMember, TimeLimit, encryption_rpc, rpc};
use crate::error::{CliError, Code};
use crate::report::{CommandOutput, KekView};
use crate::runner::CommandResult;
use crate::runner::leader::{begin_change, leader_target};
use crate::setup::args::{AddNodeArgs, DEFAULT_PORT, NewNode};
use crate::setup::bundles::{ClusterPlan, KEK_FILE};
use crate::setup::reports::{AddNodeReport, BundleView};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_LAG: u64 = 100;
const MIN_VOTERS: usize = 3;
const RESUME: &str = "run the same command again; it continues";

pub(crate) async fn run(session: &Session, args: &AddNodeArgs) -> CommandResult<AddNodeReport> {
    if args.voter && args.no_wait && args.dir.is_none() {
        return Err(CliError::new(Code::Usage, "a node gets a vote only after it has caught up")
            .hint("leave out --no-wait"));
    }
    let survey = begin_change(session, &args.change).await?;
    let (node, member) = (&args.new_node, survey.member(args.new_node.name.as_str()));
    if let Some(member) = member.filter(|member| !is_at(node, &member.entry.address)) {
        let text = format!("{} is already a member, at {}", node.name, member.entry.address);
        return Err(CliError::new(Code::AlreadyAMember, text));
    }
    let leader = survey.leader().and_then(SurveyedMember::facts);
    if leader.is_some_and(|leader| leader.evidence.removed_node_ids.contains(&node.name.full_id().get())) {
        let text = format!("{} was removed from the cluster, and its name cannot be used again", node.name);
        return Err(CliError::new(Code::NodeNameUsed, text));
    }
    let dir = args.dir.as_deref().filter(|_| member.is_none());
    let is_needed = survey.voters() < MIN_VOTERS || survey.voters().is_multiple_of(2);
    let was_voter = member.is_some_and(|member| member.entry.voter);
    let promotes = !was_voter && !args.no_wait && (args.voter || (is_needed && !args.learner));
    let part = if promotes || was_voter { "voter" } else { "learner" };
    let only_files = args.no_wait && dir.is_some();
    let writes = dir.map(|dir| format!("the files of {} are written to {}", node.name, dir.display()));
    let joins = (!only_files)
        .then(|| format!("{} at {} is a {part} of {}", node.name, node.host, survey.cluster_name));
    session.describe_effects(writes.into_iter().chain(joins));
    let (files, has_written) = OptionFuture::from(dir.map(|dir| prepare_files(session, &survey, args, dir)))
        .await
        .transpose()?
        .unzip();
    let mut report = AddNodeReport {
        cluster_name: survey.cluster_name.clone(),
        node: node.name.to_string(),
        files,
        part: None,
        caught_up: !args.no_wait,
    };
    if only_files {
        return Ok(CommandOutput::changed(report, has_written));
    }
    session.set_resume_hint(RESUME);
    session.set_unknown_outcome_hint(RESUME);
    if member.is_none() {
        add_when_started(session, &survey, args, report.files.as_ref()).await?;
    }
    if session.is_dry_run() {
        session.note_unchecked(format!("whether {} catches up", node.name));
    } else if !args.no_wait {
        wait_until_caught_up(session, node).await?;
    }
    if promotes {
        session.begin_step();
        let promotion = PromoteArgs {
            member: report.node.clone(),
            min_applied_index: None,
            even_if_lagging: session.is_dry_run(),
            previous: PreviousIndexArgs::default(),
            change: args.change.clone(),
        };
        membership::promote(session, &promotion)
            .await
            .map_err(|error| error.state("the node is a learner"))?;
    }
    report.part = Some(part);
    Ok(CommandOutput::changed(report, promotes || member.is_none()))
}

async fn wait_until_caught_up(session: &Session, node: &NewNode) -> Result<(), CliError> {
    session.begin_step_on_all_data();
    let caught_up =
        WaitArgs { conditions: vec![WaitCondition::CaughtUp(node.name.to_string())], max_lag: MAX_LAG };
    wait::run(session, &caught_up).await?.problem.map_or(Ok(()), |problem| Err(problem.hint(RESUME)))
}

fn is_at(node: &NewNode, address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| {
        host == node.host && node.port.is_none_or(|wanted| port.parse() == Ok(wanted))
    })
}

/// Also returns whether the files are new.
async fn prepare_files(
    session: &Session,
    survey: &Survey,
    AddNodeArgs { new_node: new, zone, kek, .. }: &AddNodeArgs,
    dir: &Path,
) -> Result<(BundleView, bool), CliError> {
    let mut plan = ClusterPlan::load(dir)?;
    if plan.name.to_string() != survey.cluster_name {
        let text =
            format!("{} belongs to the cluster {}, not to {}", dir.display(), plan.name, survey.cluster_name);
        return Err(CliError::new(Code::ClusterMismatch, text).hint("correct --dir or --context"));
    }
    if let Some(kek) = kek {
        plan.kek.clone_from(kek);
        plan.generated_kek = false;
    }
    check_kek(session, survey, &plan, dir).await?;
    if let Some(known) =
        plan.nodes.iter().find(|node| node.name == new.name && is_at(new, node.address.as_str()))
    {
        plan.check_bundle(dir, known)?;
        if !session.is_dry_run() {
            plan.save(dir)?;
        }
        return Ok((plan.view(dir, known), false));
    }
    // A new node may take the address of a removed one.
    plan.nodes.retain(|node| {
        node.name == new.name
            || survey.member(node.name.as_str()).is_some()
            || !is_at(new, node.address.as_str())
    });
    let node = plan.add(new, zone.as_ref())?;
    if session.is_dry_run() {
        plan.check_new_bundle(dir, &node)?;
    } else {
        plan.write_bundle(dir, &node, false, session.unix_ms())?;
        plan.save(dir)?;
    }
    Ok((plan.view(dir, &node), true))
}

/// A replaced KEK may have leaked, so it must not reach a new node. The leader later tests the KEK that the node has.
async fn check_kek(
    session: &Session,
    survey: &Survey,
    plan: &ClusterPlan,
    dir: &Path,
) -> Result<(), CliError> {
    let read = CallPlan::read(leader_target(survey));
    let request = ListKeysRequest { include_retired: false };
    let keys = session.call(read, &request, encryption_rpc::list_keys).await?.message.keys;
    let used = keys.iter().find_map(|key| key.kek.as_ref());
    let Some((used, _)) = used.zip(plan.kek_version(dir)?).filter(|(used, planned)| used.version != *planned)
    else {
        return Ok(());
    };
    let file = dir.join(KEK_FILE).display().to_string();
    let planned = if plan.generated_kek { &file } else { &plan.kek };
    let or_replace = if plan.generated_kek { format!(", or replace {file} with it") } else { String::new() };
    Err(CliError::new(
        Code::KekMismatch,
        format!("the cluster uses the KEK {}, but {planned} is another one", KekView::from(used)),
    )
    .hint(format!("name the current KEK with --kek URI{or_replace}")))
}

async fn add_when_started(
    session: &Session,
    survey: &Survey,
    AddNodeArgs { new_node: node, no_wait, .. }: &AddNodeArgs,
    files: Option<&BundleView>,
) -> Result<(), CliError> {
    let given = || format!("{}:{}", node.host, node.port.unwrap_or(DEFAULT_PORT));
    let address = files.map_or_else(given, |files| files.address.clone());
    let mut instruction = files.map_or("start it with --join".to_owned(), BundleView::instruction);
    if files.is_some_and(|files| !files.kek_commands.is_empty()) {
        instruction += " (--no-wait prints how to give it the KEK)";
    }
    let request = RaftAdminAddLearnerRequest { id: node.name.to_string(), address, previous_index: 0 };
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::write(leader_target(survey)) };
    loop {
        session.progress().say(format!("waiting for {}: {instruction}", node.name));
        let Err(error) = session.call(plan.clone(), &request, rpc::add_learner).await else { return Ok(()) };
        if *no_wait || !matches!(error.code(), Code::MemberUnreachable | Code::NotReady) {
            return Err(error);
        } else if session.is_dry_run() {
            session.note_unchecked(format!(
                "the KEK and the settings of {}, because it does not run yet",
                node.name
            ));
            return session.preview([instruction]);
        } else if !session.sleep(RETRY_INTERVAL).await {
            return Err(error.hint(format!("{instruction}; then {RESUME}")));
        }
    }
}
