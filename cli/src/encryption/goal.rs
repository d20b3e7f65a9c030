//! Records a goal for the keys, and follows it. The leader does all the work (ADR 114).

use std::time::Duration;

use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_proto::v1::set_key_goal_request::Kind;

use super::args::upkeep::GoalCommand;
use super::history;
use super::reports::{GoalReport, GoalView, JobState, JobView, OperationState, OperationView};
use crate::args::ExpectArgs;
use crate::args::sizes::RateLimit;
use crate::client::{CallPlan, CallTarget, Session, Survey, TimeLimit, encryption_rpc};
use crate::error::{CliError, Code, Warning};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::leader::{expected_cluster_id, find_leader, leader_target};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// If one step has an obstacle for this long, the command ends. The cluster keeps trying.
const PATIENCE: Duration = Duration::from_mins(1);
const NEXT_ATTEMPT: Duration = Duration::from_secs(20);
const MAX_SHOWN_OPERATIONS: u32 = 100;
const WATCH: &str = "{cli} encryption goal status --watch   # follows it again";
const GOES_ON: &str = "the cluster continues the work, also after a change of the leader";

/// The last known state of a goal.
pub(super) struct FollowedGoal {
    pub goal: v1::KeyGoal,
    /// `None` if the goal has finished.
    pub problem: Option<CliError>,
}

struct Follower<'a> {
    session: &'a Session,
    leader: CallTarget,
    /// How long an obstacle that needs an operator must last before the command ends.
    grace: Duration,
}

/// Sets the goal, and follows it until it ends, needs an operator, or the deadline passes.
pub(super) async fn pursue(
    session: &Session,
    survey: &Survey,
    kind: Kind,
    rate: RateLimit,
) -> Result<FollowedGoal, CliError> {
    let request = v1::SetKeyGoalRequest {
        request_id: Bytes::copy_from_slice(session.new_request_id().as_bytes()),
        expected_cluster_id: expected_cluster_id(survey),
        reason: session.reason().to_owned(),
        rate: rate.to_wire(),
        kind: Some(kind),
    };
    session.set_unknown_outcome_hint("run the same command again");
    let mut follower = Follower::new(session, survey);
    let plan =
        CallPlan { time_limit: TimeLimit::Work, ..CallPlan::idempotent_write(follower.leader.clone()) };
    let status = session.call(plan, &request, encryption_rpc::set_goal).await?.message;
    let goal = status.goal.ok_or_else(|| CliError::new(Code::Unexpected, "the leader returned no goal"))?;
    Ok(follower.follow(goal.clone()).await.unwrap_or_else(|| superseded(goal)))
}

/// Follows a goal that another command has set. Returns why it has not finished.
pub(super) async fn follow(session: &Session, survey: &Survey, goal: v1::KeyGoal) -> Option<CliError> {
    let followed = Follower::of_earlier_request(session, survey).follow(goal.clone()).await;
    followed.unwrap_or_else(|| superseded(goal)).problem
}

/// The goal may have been cancelled, so its request must not be repeated.
fn superseded(goal: v1::KeyGoal) -> FollowedGoal {
    let error = CliError::new(Code::JobOver, "the goal has ended, and another one has begun")
        .state("it is unknown whether the goal was reached or cancelled")
        .hint("{cli} encryption history");
    FollowedGoal { goal, problem: Some(error) }
}

impl<'a> Follower<'a> {
    fn new(session: &'a Session, survey: &Survey) -> Self {
        Self { session, leader: leader_target(survey), grace: Duration::ZERO }
    }

    /// The operator may have just removed an obstacle, so this waits for the next attempt of the leader.
    fn of_earlier_request(session: &'a Session, survey: &Survey) -> Self {
        Self { grace: NEXT_ATTEMPT, ..Self::new(session, survey) }
    }

    async fn get(&mut self) -> Result<v1::KeyGoalStatus, CliError> {
        let plan = CallPlan { time_limit: TimeLimit::Write, ..CallPlan::read(self.leader.clone()) };
        let request = v1::GetKeyGoalRequest {};
        let response = self.session.call(plan.through_outages(), &request, encryption_rpc::get_goal).await?;
        self.leader = CallTarget::Leader(response.from);
        Ok(response.message)
    }

    /// Returns `None` if the leader no longer has the goal.
    async fn follow(&mut self, mut goal: v1::KeyGoal) -> Option<FollowedGoal> {
        let session = self.session;
        let mut blocked_since = None;
        let mut rewrite = None;
        loop {
            let view = GoalView::from(&goal);
            session.set_interruption_error(goes_on("interrupted"));
            match rewrite.as_ref().map(JobView::from) {
                Some(job) => session.progress().show(job.title(), job.bars()),
                None => session.progress().say(view.activity()),
            }
            blocked_since = view.obstacle.as_ref().and(blocked_since.or(Some(session.elapsed())));
            let patience = if view.needs_operator { self.grace } else { PATIENCE };
            let is_stuck = blocked_since.is_some_and(|since| session.elapsed() >= since + patience);
            if view.is_over() || is_stuck || !session.sleep(POLL_INTERVAL).await {
                return Some(FollowedGoal { problem: problem(&view), goal });
            }
            let status = match self.get().await {
                Ok(status) => status,
                Err(error) => {
                    return Some(FollowedGoal { problem: Some(goes_on(error.message())), goal });
                }
            };
            goal = status.goal.filter(|now| now.begun_index == goal.begun_index)?;
            rewrite = status.rewrite;
        }
    }
}

fn goes_on(cause: &str) -> CliError {
    CliError::new(Code::OperationGoesOn, format!("{cause}; the goal is not reached yet"))
        .state(GOES_ON)
        .hint(WATCH)
}

fn problem(goal: &GoalView) -> Option<CliError> {
    Some(match goal.state {
        JobState::Finished => return None,
        JobState::Cancelled => CliError::new(Code::JobOver, "the goal was cancelled")
            .state("the finished steps stay in effect")
            .hint("to do the remaining steps, run the first command again"),
        _ if goal.needs_operator => CliError::new(Code::GateRefused, goal.activity())
            .state("the finished steps stay in effect, and the cluster tries the next one again")
            .hint("remove the cause, then run this again; or give up: {cli} encryption goal cancel"),
        _ => goes_on(&goal.activity()),
    })
}

/// The operations that have succeeded since the goal began, oldest first.
pub(super) async fn operations(
    session: &Session,
    survey: &Survey,
    followed: &FollowedGoal,
) -> Vec<OperationView> {
    let mut found = succeeded_operations(session, survey, followed).await;
    found.retain(|operation| operation.ended_index.is_some_and(|index| index.0 > followed.goal.begun_index));
    found
}

/// The latest operations that have succeeded, oldest first. If the history cannot be read, this only warns.
pub(super) async fn succeeded_operations(
    session: &Session,
    survey: &Survey,
    followed: &FollowedGoal,
) -> Vec<OperationView> {
    // The leader in `survey` may have been replaced, and may lag behind.
    let read = async {
        let current = if followed.problem.is_none() { &session.survey_with_leader().await? } else { survey };
        history::read_pages(session, current, MAX_SHOWN_OPERATIONS).await
    };
    let history = session.with_call_time_limit(read).await.inspect_err(|error| {
        let text = format!("could not read the operations: {}", error.message());
        session.warn(Warning::new(Code::NotLookedAt, text));
    });
    let all = history.into_iter().flat_map(|history| history.operations).rev();
    // A goal finishes only when all members have applied its operations.
    let settled = followed.problem.is_none();
    all.filter(|it| it.state == OperationState::Done).map(|it| OperationView { settled, ..it }).collect()
}

pub(super) async fn current(session: &Session, survey: &Survey) -> Result<Option<v1::KeyGoal>, CliError> {
    Ok(Follower::new(session, survey).get().await?.goal)
}

pub(super) async fn run(session: &Session, command: &GoalCommand) -> CommandResult<GoalReport> {
    match command {
        GoalCommand::Status(args) => status(session, args.watch).await,
        GoalCommand::Pause(args) => change(session, &args.expect, v1::JobState::Paused).await,
        GoalCommand::Resume(args) => change(session, &args.expect, v1::JobState::Running).await,
        GoalCommand::Cancel(args) => change(session, &args.expect, v1::JobState::Cancelled).await,
    }
}

async fn status(session: &Session, follows: bool) -> CommandResult<GoalReport> {
    let survey = find_leader(session, None).await?;
    let mut follower = Follower::of_earlier_request(session, &survey);
    let report = |goal: Option<&v1::KeyGoal>, rewrite: Option<&v1::Job>| GoalReport {
        cluster_name: survey.cluster_name.clone(),
        goal: goal.map(GoalView::from),
        rewrite: rewrite.map(JobView::from),
    };
    loop {
        let status = follower.get().await?;
        let Some(goal) = status.goal.clone().filter(|_| follows) else {
            return Ok(CommandOutput::read(report(status.goal.as_ref(), status.rewrite.as_ref())));
        };
        if let Some(followed) = follower.follow(goal).await {
            return Ok(CommandOutput::read(report(Some(&followed.goal), None)).with_problem(followed.problem));
        }
    }
}

async fn change(session: &Session, expect: &ExpectArgs, state: v1::JobState) -> CommandResult<GoalReport> {
    let survey = find_leader(session, expect.expect_cluster.as_deref()).await?;
    let goal = current(session, &survey).await?;
    session.describe_effects([match state {
        _ if goal.as_ref().map(GoalView::from).is_none_or(|goal| goal.is_over()) => {
            "nothing changes, because the cluster works on no goal"
        }
        v1::JobState::Paused => "the goal and its rewrite pause; a running operation still ends",
        v1::JobState::Cancelled => "the goal and its rewrite end; the finished steps stay in effect",
        _ => "the goal and its rewrite continue",
    }]);
    let request = v1::ChangeKeyGoalRequest {
        expected_cluster_id: expected_cluster_id(&survey),
        state: state.into(),
        reason: session.reason().to_owned(),
    };
    let plan = CallPlan::idempotent_write(leader_target(&survey));
    let status = session.call(plan, &request, encryption_rpc::change_goal).await?.message;
    let goal = status.goal.as_ref().map(GoalView::from);
    Ok(CommandOutput::changed(
        GoalReport { cluster_name: survey.cluster_name, goal, rewrite: None },
        status.changed,
    ))
}
