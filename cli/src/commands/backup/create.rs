//! `backup create`
//!
//! The leader of each Raft group writes a snapshot of its data. This command fetches all these *parts* at the same
//! time, because an open transfer keeps its part readable. If a transfer breaks, this command resumes the transfer from
//! the same member. Resuming works even after that member has restarted. If the member no longer has the snapshot, the
//! backup starts again with new snapshots from the current leaders.

use std::cell::{Cell, RefCell};
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use elastickv_offline::RateLimiter;
use elastickv_offline::backup::{BackupLock, BackupPart, BackupPlan, PartFile, UnfinishedBackup};
use elastickv_proto::v1;
use elastickv_sys::files::SystemFiles;
use elastickv_types::{ClusterId, GroupId, PeerAddress, Timestamp};
use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;

use crate::args::backup::CreateArgs;
use crate::args::rewrite::RateLimit;
use crate::client::retry::{RetryDecision, decide_retry};
use crate::client::{CallKind, CallPlan, CallTarget, RpcFailure, Session, Survey, TimeLimit, backup_rpc};
use crate::commands::leader::{expected_cluster_id, find_leader, leader_target};
use crate::commands::offline::{progress_text, rate_limiter, with_progress};
use crate::commands::{CommandResult, next_message};
use crate::error::{CliError, Code, RejectionReason};
use crate::model::{BackupReport, CommandOutput, utc};

const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The command starts a new attempt if the received data is damaged, or if the member has replaced the snapshot.
const MAX_ATTEMPTS: usize = 5;

pub async fn run(session: &Session, args: &CreateArgs) -> CommandResult<BackupReport> {
    let _lock = BackupLock::acquire(SystemFiles::shared(), &args.dir)?;
    if UnfinishedBackup::exists(&SystemFiles, &args.dir)? && !args.resume {
        let text = format!("{}.partial is an unfinished backup", args.dir.display());
        return Err(CliError::new(Code::BackupThere, text).hint("continue it with --resume, or delete it"));
    }
    let mut survey = find_leader(session, args.expect_cluster.as_deref()).await?;
    let mut partial = match args.resume {
        true => UnfinishedBackup::resume(SystemFiles::shared(), &args.dir)?,
        false => None,
    };
    // Never replace the data of one cluster with the data of another cluster.
    let partial_cluster = partial.as_ref().map(|partial| partial.plan.cluster_id.to_string());
    if let Some(other) = partial_cluster.filter(|id| *id != survey.cluster_id) {
        let (dir, cluster) = (args.dir.display(), &survey.cluster_id);
        let text = format!("{dir}.partial belongs to cluster {other}, but this is cluster {cluster}");
        let hint = "use another directory, or an endpoint of that cluster";
        return Err(CliError::new(Code::ClusterMismatch, text).hint(hint));
    }
    for _ in 0..MAX_ATTEMPTS {
        let current = match partial.take() {
            Some(partial) => partial,
            None => begin(session, args, &mut survey).await?,
        };
        session.set_resume_hint(resume_command(args));
        let fetched = fetch(session, &survey, &current, args.rate).await;
        if fetched.map_err(|error| error.hint(resume_command(args)))? {
            let finish = move |progress: &_| current.finish(RateLimiter::unlimited(), progress);
            let (manifest, _) = with_progress(session, "verifying", finish).await??;
            return Ok(CommandOutput::read(BackupReport::of(&args.dir, &manifest, None)));
        }
        session.progress().say("the member has replaced its snapshot; starting again");
    }
    let text = "in every attempt, the member replaced its snapshot during the transfer";
    Err(CliError::new(Code::SnapshotFailed, text))
}

fn resume_command(args: &CreateArgs) -> String {
    let rate = args.rate.map(|rate| format!(" --rate {}", RateLimit(Some(rate.get()))));
    format!("{{cli}} backup create {} --resume{}", args.dir.display(), rate.unwrap_or_default())
}

/// Also updates the survey, because the members may have changed since the last attempt.
async fn begin(
    session: &Session,
    args: &CreateArgs,
    survey: &mut Survey,
) -> Result<UnfinishedBackup, CliError> {
    session.begin_step();
    session.progress().say("the leader is writing a snapshot");
    *survey = session.survey_with_leader().await?;
    let request = v1::PrepareBackupRequest { expected_cluster_id: expected_cluster_id(survey) };
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::read(leader_target(survey)) };
    session.begin_step_on_all_data();
    let response = session.call(plan, &request, backup_rpc::prepare).await?.message;
    let invalid = || CliError::new(Code::Unexpected, "this build does not understand the leader's answer");
    let contents = contents(&response).ok_or_else(invalid)?;
    session.learn_cluster(contents.cluster_id.to_string());
    Ok(UnfinishedBackup::create(SystemFiles::shared(), &args.dir, contents)?)
}

fn contents(response: &v1::PrepareBackupResponse) -> Option<BackupPlan> {
    let read_ts = (response.read_ts != 0).then_some(Timestamp::from_u64(response.read_ts));
    let part = |part: &v1::BackupPart| {
        Some(BackupPart {
            group_id: GroupId::from_u64(part.group_id)?,
            snapshot_id: part.snapshot_id.as_ref().try_into().ok()?,
            bytes: part.bytes,
            crc32c: part.crc32c,
            node_name: read_ts.map(|_| part.node_name.parse()).transpose().ok()?,
        })
    };
    let parts: Option<Vec<_>> = response.parts.iter().map(part).collect();
    Some(BackupPlan {
        cluster_id: ClusterId::from_slice(&response.cluster_id)?,
        cluster_name: response.cluster_name.parse().ok()?,
        node_name: response.node_name.parse().ok()?,
        taken_at: utc(response.unix_ms),
        read_ts,
        parts: parts.filter(|parts| parts.len() == 1 || read_ts.is_some())?,
    })
}

/// Fetches the missing data. Returns false if a member no longer has its snapshot.
async fn fetch(
    session: &Session,
    survey: &Survey,
    partial: &UnfinishedBackup,
    rate: Option<NonZeroU64>,
) -> Result<bool, CliError> {
    let parts = &partial.plan.parts;
    let mut files = parts.iter().map(|part| partial.open_part(part)).collect::<Result<Vec<_>, _>>()?;
    let download = Download {
        session,
        survey,
        plan: &partial.plan,
        throttle: RefCell::new(rate_limiter(rate)),
        fetched_bytes: Cell::new(files.iter().map(|file| file.len).sum()),
    };
    session.begin_step();
    let transfers = parts.iter().zip(&mut files).map(|(part, file)| download.fetch_part(part, file));
    let mut transfers: FuturesUnordered<_> = transfers.collect();
    while let Some(is_complete) = transfers.try_next().await? {
        if !is_complete {
            return Ok(false);
        }
    }
    drop(transfers);
    for (part, file) in parts.iter().zip(files) {
        if !partial.check_part(part, file)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The state that the transfers of all parts share.
struct Download<'a> {
    session: &'a Session,
    survey: &'a Survey,
    plan: &'a BackupPlan,
    throttle: RefCell<RateLimiter>,
    fetched_bytes: Cell<u64>,
}

impl Download<'_> {
    /// Returns false if the member no longer has the snapshot.
    async fn fetch_part(&self, part: &BackupPart, file: &mut PartFile) -> Result<bool, CliError> {
        let name = part.node_name.as_ref().unwrap_or(&self.plan.node_name);
        while file.len < part.bytes {
            // The member was removed, so its snapshot cannot be fetched.
            let Ok(member) = self.survey.resolve(name.as_str()) else { return Ok(false) };
            let (address, before) = (self.session.address_of(member)?, file.len);
            let failure = self.stream(&address, part, file).await?;
            if file.len > before {
                self.session.begin_step();
            } else if !wait_for_member(self.session, &address, failure).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads one stream until it ends. Returns the failure if the stream cannot be opened.
    async fn stream(
        &self,
        address: &PeerAddress,
        part: &BackupPart,
        file: &mut PartFile,
    ) -> Result<Option<RpcFailure>, CliError> {
        let request = v1::FetchBackupRequest {
            group_id: part.group_id.get(),
            snapshot_id: Bytes::copy_from_slice(&part.snapshot_id),
            offset: file.len,
        };
        let mut chunks = match self.session.ask(address, TimeLimit::Read, &request, backup_rpc::fetch).await {
            Ok(response) => response.message,
            Err(failure) => return Ok(Some(failure)),
        };
        while let Some(chunk) = next_message(&mut chunks, STREAM_IDLE_TIMEOUT).await {
            if chunk.offset != file.len || file.len + chunk.data.len() as u64 > part.bytes {
                break;
            }
            file.append(&chunk.data)?;
            self.record_progress(chunk.data.len() as u64).await;
        }
        Ok(None)
    }

    /// Shows the progress, and sleeps as long as the rate limit requires.
    async fn record_progress(&self, bytes: u64) {
        self.fetched_bytes.set(self.fetched_bytes.get() + bytes);
        let progress = (self.fetched_bytes.get(), self.plan.parts.iter().map(|part| part.bytes).sum());
        self.session.progress().say(progress_text("fetching", progress, self.session.elapsed()));
        let pause = self.throttle.borrow_mut().delay_for(bytes);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

/// Decides whether to continue after an attempt that received no data. An unreachable member may be restarting, so the
/// command waits for it until the deadline. Returns false if the member has replaced the snapshot.
async fn wait_for_member(
    session: &Session,
    address: &PeerAddress,
    failure: Option<RpcFailure>,
) -> Result<bool, CliError> {
    let error = match &failure {
        Some(failure) if failure.reason() == Some(RejectionReason::BackupGone) => return Ok(false),
        Some(failure) => session.error_of(&CallPlan::read(CallTarget::Only(address.clone())), failure, &[]),
        None => CliError::new(Code::NoAnswer, format!("{address} sends no data")),
    };
    if failure.is_some_and(|failure| decide_retry(CallKind::Read, &failure) == RetryDecision::Stop) {
        return Err(error);
    }
    session.wait_to_retry(error, RETRY_INTERVAL).await.map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_resume_command_includes_the_rate() {
        let mut args = CreateArgs {
            dir: "nightly".into(),
            resume: false,
            rate: NonZeroU64::new(50 << 20),
            expect_cluster: None,
            reason: String::new(),
        };
        assert_eq!(resume_command(&args), "{cli} backup create nightly --resume --rate 50MiB/s");
        args.rate = None;
        assert_eq!(resume_command(&args), "{cli} backup create nightly --resume");
    }
}
