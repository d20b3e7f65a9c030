//! `sqs …`

pub mod args;
pub mod reports;

use std::time::Duration;

use elastickv_proto::v1;

use self::args::{PeekArgs, PurgeArgs, QueuesArgs, RedriveArgs, SqsCommand};
use self::reports::{MessagesReport, PurgeReport, QueuesReport, RedriveReport};
use crate::client::{CallPlan, Session, Survey, rpc};
use crate::error::{CliError, Code, ExitStatus};
use crate::output::amounts::counted;
use crate::report::CommandOutput;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, CommandRunner};
use crate::ui::Ui;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RUNNING: &str = "RUNNING";

pub(crate) async fn run(runner: CommandRunner<'_>, command: &SqsCommand) -> ExitStatus {
    let (session, ui) = (runner.session, runner.ui);
    match command {
        SqsCommand::List(args) => runner.show(queues(session, args)).await,
        SqsCommand::Show(args) => runner.show(peek(session, args)).await,
        SqsCommand::Purge(args) => runner.show(purge(session, ui, args)).await,
        SqsCommand::Redrive(args) => runner.show(redrive(session, args)).await,
    }
}

async fn list(
    session: &Session,
    survey: &Survey,
    prefix: &str,
    after: &str,
) -> Result<Vec<v1::SqsQueue>, CliError> {
    session.begin_step();
    let request = v1::ListQueuesRequest { prefix: prefix.to_owned(), after: after.to_owned() };
    Ok(session.call(CallPlan::read(leader_target(survey)), &request, rpc::list_queues).await?.message.queues)
}

async fn queues(session: &Session, args: &QueuesArgs) -> CommandResult<QueuesReport> {
    let (survey, mut queues) = (find_leader(session, None).await?, Vec::<v1::SqsQueue>::new());
    loop {
        let after = queues.last().map_or("", |last| &last.name);
        let page = list(session, &survey, args.prefix.as_deref().unwrap_or_default(), after).await?;
        if page.is_empty() {
            let queues = queues.into_iter().map(Into::into).collect();
            return Ok(CommandOutput::read(QueuesReport { cluster_name: survey.cluster_name, queues }));
        }
        queues.extend(page);
        session.progress().say(format!("{} listed", counted(queues.len() as u64, "queue")));
    }
}

async fn peek(session: &Session, args: &PeekArgs) -> CommandResult<MessagesReport> {
    let plan = CallPlan::read(leader_target(&find_leader(session, None).await?));
    let request = v1::PeekMessagesRequest { queue: args.queue.clone(), limit: args.limit };
    let found = session.call(plan, &request, rpc::peek_messages).await?.message;
    let messages = found.messages.into_iter().map(Into::into).collect();
    Ok(CommandOutput::read(MessagesReport { queue: request.queue, messages }))
}

async fn purge(session: &Session, ui: &Ui, args: &PurgeArgs) -> CommandResult<PurgeReport> {
    let (queue, expected) = (args.queue.clone(), args.expect.expect_cluster.as_deref());
    let survey = find_leader(session, expected).await?;
    let found = list(session, &survey, &queue, "").await?.into_iter().find(|found| found.name == queue);
    let found = found.ok_or_else(|| CliError::new(Code::UnknownQueue, "the queue does not exist"))?;
    let count = found.depth.map(|depth| depth.visible + depth.in_flight + depth.delayed);
    let count = count.map_or_default(|count| format!(", {count} at the moment"));
    let step = IrreversibleStep {
        consequences: vec![format!("all messages of {queue} will be deleted{count}")],
        cluster_name: &survey.cluster_name,
        expected,
        command: Some(format!("sqs purge {queue}")),
    };
    confirm(session, ui, &step).await?;
    session.set_unknown_outcome_hint(format!("{{cli}} sqs list --prefix {queue}"));
    let request = v1::QueueRequest { queue };
    session.call(CallPlan::write(leader_target(&survey)), &request, rpc::purge_queue).await?;
    Ok(CommandOutput::changed(PurgeReport { queue: request.queue }, true))
}

async fn redrive(session: &Session, args: &RedriveArgs) -> CommandResult<RedriveReport> {
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    let (queue, target) = (v1::QueueRequest { queue: args.queue.clone() }, || leader_target(&survey));
    let redrives = async || {
        session.begin_step();
        Ok::<_, CliError>(
            session.call(CallPlan::read(target()), &queue, rpc::list_redrives).await?.message.redrives,
        )
    };
    let running = redrives().await?.into_iter().find(|task| task.status == RUNNING);
    let find = async |id: &[u8]| Ok::<_, CliError>(redrives().await?.into_iter().find(|task| task.id == id));
    if args.cancel {
        let Some(v1::Redrive { id, .. }) = running else {
            return Ok(CommandOutput::changed(RedriveReport::of(&args.queue, None), false));
        };
        session.describe_effects([format!("the redrive of {} stops", args.queue)]);
        let request = v1::CancelRedriveRequest { queue: args.queue.clone(), id };
        session.call(CallPlan::idempotent_write(target()), &request, rpc::cancel_redrive).await?;
        let task = find(&request.id).await?;
        let is_cancelled = task.as_ref().is_some_and(|task| task.status == "CANCELLED");
        return Ok(CommandOutput::changed(RedriveReport::of(&args.queue, task), is_cancelled));
    }
    let to = args.to.as_deref().unwrap_or("the queues that they came from");
    session.describe_effects([format!("the messages of {} move to {to}", args.queue)]);
    let destination = args.to.clone().unwrap_or_default();
    let mut task = match running {
        Some(task) if task.destination == destination && task.messages_per_second == args.rate => {
            session.preview(["the running redrive continues"])?;
            task
        }
        Some(_) => {
            let text = "a redrive of this queue is running with another destination or rate";
            return Err(CliError::new(Code::RedriveRefused, text)
                .hint(format!("{{cli}} sqs redrive {} --cancel", args.queue)));
        }
        None => {
            let request = v1::StartRedriveRequest {
                queue: args.queue.clone(),
                destination,
                messages_per_second: args.rate,
            };
            session.set_unknown_outcome_hint("run the same command again");
            session.call(CallPlan::write(target()), &request, rpc::start_redrive).await?.message
        }
    };
    let continues = |cause: &str| {
        CliError::new(Code::RedriveUnfinished, cause)
            .state("the cluster continues the redrive")
            .hint("run the same command again to wait for it, or add --cancel")
    };
    session.set_interruption_error(continues("interrupted during the redrive"));
    while task.status == RUNNING {
        session.progress().say(format!("{} of {} moved", task.moved, counted(task.to_move, "message")));
        tokio::time::sleep(POLL_INTERVAL).await;
        let found = find(&task.id).await;
        let found =
            found.map_err(|it| if it.code() == Code::UnknownQueue { it } else { continues(it.message()) })?;
        task = found.unwrap_or(v1::Redrive { status: "UNKNOWN".to_owned(), ..task });
    }
    session.clear_interruption_error();
    let problem = match (&*task.status, &*task.failure) {
        ("COMPLETED", _) => None,
        ("FAILED", "CouldNotDetermineMessageSource") => {
            Some("a message was sent directly to the dead-letter queue")
        }
        ("FAILED", "AccessDenied") => Some("you have no grant to write the queue that a message came from"),
        ("FAILED", _) => Some("the destination of a message no longer exists"),
        ("CANCELLED", _) => Some("another client has cancelled the redrive"),
        _ => Some("the cluster no longer lists the redrive"),
    };
    let problem = problem.map(|text| CliError::new(Code::RedriveUnfinished, text));
    let has_moved = task.moved > 0;
    Ok(CommandOutput::changed(RedriveReport::of(&args.queue, Some(task)), has_moved).with_problem(problem))
}
