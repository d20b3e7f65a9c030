//! Starts a backup or a restore on the leader, and follows it through changes of the leader.
//!
//! If the target is a directory of this machine, each answer of the leader brings requests for its objects.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use elastickv_proto::v1::follow_job_response::Outcome;
use elastickv_proto::v1::{self, backup_target, object_request};
use elastickv_repository::{Location, Repository, Verb};
use elastickv_types::RequestId;
use futures_util::future::try_join_all;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::client::{CallPlan, CallTarget, Session, Survey, TimeLimit, backup_rpc};
use crate::error::{CliError, Code};
use crate::progress::CommandProgress;
use crate::runner::file_error;
use crate::runner::leader::leader_target;
use crate::runner::offline::progress_text;

const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// A URL, or the absolute path of a directory.
#[derive(Clone, Debug, derive_more::Display)]
pub struct BackupTarget(pub Location);

impl BackupTarget {
    pub fn parse(text: &str) -> Result<Self, CliError> {
        Ok(Self(match text.parse()? {
            Location::Directory(dir) => {
                Location::Directory(std::path::absolute(dir).map_err(file_error(text))?)
            }
            shared => shared,
        }))
    }

    pub fn is_local(&self) -> bool {
        matches!(self.0, Location::Directory(_))
    }

    /// Reaches the target from this machine.
    pub fn open(&self) -> Result<Repository, CliError> {
        Ok(Repository::open(&self.0)?)
    }

    pub fn to_wire(&self) -> v1::BackupTarget {
        let place =
            if self.is_local() { backup_target::Place::ClientDirectory } else { backup_target::Place::Url };
        v1::BackupTarget { place: Some(place(self.to_string())) }
    }
}

#[derive(Debug)]
pub struct LeaderJob<'a> {
    session: &'a Session,
    progress: &'a CommandProgress,
    leader: RefCell<CallTarget>,
    id: Bytes,
    directory: Option<Repository>,
    may_write: bool,
}

pub fn other_outcome() -> CliError {
    CliError::new(Code::OperationIdSpent, "this id belongs to another kind of job")
}

impl<'a> LeaderJob<'a> {
    /// A job that only reads the target, if it has one.
    pub fn reading(
        session: &'a Session,
        survey: &Survey,
        target: Option<&BackupTarget>,
    ) -> Result<Self, CliError> {
        Ok(Self {
            session,
            progress: session.progress(),
            leader: RefCell::new(leader_target(survey)),
            id: Bytes::copy_from_slice(session.new_request_id().as_bytes()),
            directory: target.filter(|target| target.is_local()).map(BackupTarget::open).transpose()?,
            may_write: false,
        })
    }

    pub fn writing(session: &'a Session, survey: &Survey, target: &BackupTarget) -> Result<Self, CliError> {
        if target.is_local() {
            target.0.create()?;
        }
        Ok(Self { may_write: true, ..Self::reading(session, survey, Some(target))? })
    }

    pub fn with_id(self, id: RequestId) -> Self {
        Self { id: Bytes::copy_from_slice(id.as_bytes()), ..self }
    }

    pub fn showing(self, progress: &'a CommandProgress) -> Self {
        Self { progress, ..self }
    }

    pub fn id(&self) -> Bytes {
        self.id.clone()
    }

    /// Starts the job on each new leader, until it ends.
    pub(crate) async fn run<M: Clone>(
        &self,
        activity: &str,
        request: &M,
        start: impl AsyncFn(Channel, Request<M>) -> Result<Response<v1::StartedJob>, Status>,
    ) -> Result<Outcome, CliError> {
        self.run_each(activity, |_| request.clone(), start).await
    }

    /// Like [`Self::run`]. `request` gets the number of leaders that have lost the job so far.
    pub(crate) async fn run_each<M: Clone>(
        &self,
        activity: &str,
        request: impl Fn(u32) -> M,
        start: impl AsyncFn(Channel, Request<M>) -> Result<Response<v1::StartedJob>, Status>,
    ) -> Result<Outcome, CliError> {
        let mut losses = 0;
        loop {
            self.call(&request(losses), &start).await?;
            if let Some(outcome) = self.follow(activity).await? {
                return Ok(outcome);
            }
            losses += 1;
            tokio::time::sleep(RESTART_PAUSE).await;
        }
    }

    /// Waits for the end of the job. Returns `None` if the leader does not know it.
    pub(crate) async fn follow(&self, activity: &str) -> Result<Option<Outcome>, CliError> {
        let mut began = Instant::now();
        let mut activity = activity.to_owned();
        let mut request = v1::FollowJobRequest { job_id: self.id(), replies: Vec::new() };
        self.progress.say(activity.clone());
        loop {
            let status = self.call(&request, backup_rpc::follow_job).await?;
            if status.unknown || status.outcome.is_some() {
                return Ok(status.outcome);
            }
            if !status.activity.is_empty() && status.activity != activity {
                activity = status.activity;
                began = Instant::now();
            }
            let activity = &*if status.obstacle.is_empty() {
                activity.clone()
            } else {
                format!("waiting ({})", status.obstacle)
            };
            self.progress.say(progress_text(
                activity,
                (status.done_bytes, status.total_bytes),
                began.elapsed(),
            ));
            request.replies =
                try_join_all(status.requests.into_iter().map(|asked| self.serve(asked))).await?;
        }
    }

    /// All calls of a job can be repeated. Each has the full time limit of the command.
    pub(super) async fn call<M: Clone, T>(
        &self,
        request: &M,
        rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<T, CliError> {
        self.session.begin_step();
        let plan = CallPlan { time_limit: TimeLimit::Write, ..CallPlan::read(self.leader.borrow().clone()) };
        let response = self.session.call(plan.through_outages(), request, rpc).await?;
        self.leader.replace(CallTarget::Leader(response.from));
        Ok(response.message)
    }

    async fn serve(&self, asked: v1::ObjectRequest) -> Result<v1::ObjectReply, CliError> {
        let Some(directory) = &self.directory else {
            return Err(CliError::new(
                Code::BackupCancelled,
                "the job needs a directory that this command was not given",
            ));
        };
        let verb = match asked.verb() {
            object_request::Verb::Get => Verb::Get,
            object_request::Verb::GetRange => Verb::GetRange { start: asked.start, end: asked.end },
            object_request::Verb::Create => Verb::Create,
            object_request::Verb::List => Verb::List,
            object_request::Verb::Delete => Verb::Delete,
        };
        let request = elastickv_repository::StorageRequest { verb, name: asked.name, data: asked.data };
        let reply = directory.serve(request, self.may_write).await?;
        Ok(v1::ObjectReply { number: asked.number, data: reply.data, names: reply.names })
    }
}
