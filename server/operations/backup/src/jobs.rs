//! The backups and restores that clients follow. They exist only in the memory of the leader of the control group.
//!
//! If the target is a directory of the client, the client also executes the requests for its objects.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use elastickv_repository::{BackupError, ErrorKind, Result, StorageReply, StorageRequest};
use elastickv_store::{Call, Procedure, StoreError};
use elastickv_sys::token_bucket::{self, TokenBucket};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::retry::unavailable;
use crate::state::{KnownBackup, RestoreOutcome};
use crate::target::JobId;

/// A client that has not called for this long is gone.
pub(crate) const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const POLL_TIME: Duration = Duration::from_millis(200);
const PLAN_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_JOBS: usize = 16;
/// Limits the size of a response, and of the next request.
const REQUESTS_PER_POLL: usize = 4;

#[derive(Clone, Debug)]
pub enum JobOutcome {
    Created(KnownBackup),
    /// With the effects on definitions and users, as far as this leader knows them.
    Restored(RestoreOutcome, Vec<String>),
}

/// The part of a restore that its progress refers to.
#[derive(Clone, Copy, Debug, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Activity {
    Downloading,
    Comparing,
    Writing,
}

#[derive(Debug, Default)]
pub struct JobStatus {
    pub activity: Option<Activity>,
    pub done_bytes: u64,
    /// Zero if the size is unknown.
    pub total_bytes: u64,
    /// Why a restore cannot end.
    pub obstacle: Option<String>,
    /// The requests that the client must execute in its directory, with their numbers.
    pub requests: Vec<(u64, StorageRequest)>,
    pub outcome: Option<Result<JobOutcome>>,
}

#[derive(Default)]
pub(crate) struct FollowedJobs(Mutex<HashMap<JobId, Arc<FollowedJob>>>);

pub(crate) struct FollowedJob {
    pub progress: CopyProgress,
    state: Mutex<JobState>,
    /// Ends a waiting poll of the client.
    wake: Notify,
    /// The target of a backup. `None` for a restore.
    creates: Option<String>,
}

struct JobState {
    last_call: Instant,
    outcome: Option<Result<JobOutcome>>,
    obstacle: Option<String>,
    last_request: u64,
    /// The requests that wait for a reply of the client, by their number.
    requests: BTreeMap<u64, (StorageRequest, oneshot::Sender<StorageReply>)>,
}

/// Counts the bytes of some work, and limits its rate.
#[derive(Default)]
pub(crate) struct CopyProgress {
    pub done: AtomicU64,
    total: AtomicU64,
    activity: Mutex<Option<Activity>>,
    bucket: Mutex<TokenBucket<Instant>>,
    /// How often a new leader had to repeat a download.
    restarts: watch::Sender<u32>,
}

impl CopyProgress {
    pub fn begin(&self, activity: Activity, total: u64) {
        *self.activity.lock() = Some(activity);
        self.done.store(0, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }

    pub fn count_restart(&self) {
        self.restarts.send_modify(|restarts| *restarts += 1);
    }

    pub(crate) async fn wait_for_restarts(&self, count: u32) {
        // This cannot fail, because `self` holds the sender.
        drop(self.restarts.subscribe().wait_for(|restarts| *restarts >= count).await);
    }

    /// Waits as long as `bytes` take at this rate.
    pub async fn add(&self, bytes: u64, rate: Option<NonZeroU64>) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
        let Some(rate) = rate else { return };
        let pause = self.bucket.lock().take(token_bucket::cost(bytes, rate), Instant::now());
        sleep(pause).await;
    }
}

impl FollowedJob {
    fn new(creates: Option<String>) -> Arc<Self> {
        let state = JobState {
            last_call: Instant::now(),
            outcome: None,
            obstacle: None,
            last_request: 0,
            requests: BTreeMap::new(),
        };
        Arc::new(Self {
            progress: CopyProgress::default(),
            state: Mutex::new(state),
            wake: Notify::new(),
            creates,
        })
    }

    pub fn finish(&self, outcome: Result<JobOutcome>) {
        self.state.lock().outcome.get_or_insert(outcome);
        self.wake.notify_waiters();
    }

    pub fn set_obstacle(&self, error: Option<&BackupError>) {
        self.state.lock().obstacle = error.map(ToString::to_string);
    }

    pub fn is_finished(&self) -> bool {
        self.state.lock().outcome.is_some()
    }

    pub fn is_abandoned(&self) -> bool {
        self.state.lock().last_call.elapsed() > CLIENT_TIMEOUT
    }

    pub fn is_restore(&self) -> bool {
        self.creates.is_none()
    }

    /// Delivers the replies of the client, and waits briefly for a new request or the outcome.
    pub async fn poll(&self, replies: Vec<(u64, StorageReply)>) -> JobStatus {
        let news = self.wake.notified();
        for (number, reply) in replies {
            if let Some((_, sender)) = self.state.lock().requests.remove(&number) {
                drop(sender.send(reply));
            }
        }
        let status = self.status();
        if status.outcome.is_some() || !status.requests.is_empty() {
            return status;
        }
        drop(timeout(POLL_TIME, news).await);
        self.status()
    }

    /// A request is sent again until it has its reply, because a response can get lost.
    fn status(&self) -> JobStatus {
        let mut state = self.state.lock();
        state.last_call = Instant::now();
        state.requests.retain(|_, (_, sender)| !sender.is_closed());
        let requests = state.requests.iter().take(REQUESTS_PER_POLL);
        JobStatus {
            activity: *self.progress.activity.lock(),
            done_bytes: self.progress.done.load(Ordering::Relaxed),
            total_bytes: self.progress.total.load(Ordering::Relaxed),
            requests: requests.map(|(number, (request, _))| (*number, request.clone())).collect(),
            obstacle: state.obstacle.clone(),
            outcome: state.outcome.clone(),
        }
    }
}

impl FollowedJobs {
    pub fn get(&self, id: JobId) -> Option<Arc<FollowedJob>> {
        self.0.lock().get(&id).cloned()
    }

    /// The job of a restore that this leader continues.
    pub fn of_restore(&self, id: JobId) -> Arc<FollowedJob> {
        self.0.lock().entry(id).or_insert_with(|| FollowedJob::new(None)).clone()
    }

    pub fn cancel_backups(&self) {
        for job in self.0.lock().values().filter(|job| !job.is_restore()) {
            job.finish(Err(ErrorKind::BackupCancelled.with("a recovery has cancelled the backup")));
        }
    }

    /// A plan whose command was interrupted must not delay the next one.
    pub fn cancel_unfollowed_plans(&self) {
        for job in self.0.lock().values().filter(|job| job.is_restore()) {
            if job.state.lock().last_call.elapsed() > PLAN_TIMEOUT {
                job.finish(Err(ErrorKind::BackupCancelled.with("another restore has replaced this plan")));
            }
        }
    }

    pub fn is_creating_backup(&self) -> bool {
        self.0.lock().values().any(|job| !job.is_restore() && job.state.lock().outcome.is_none())
    }

    pub fn remove(&self, id: JobId) {
        self.0.lock().remove(&id);
    }

    /// Returns `None` if the job already exists. A backup replaces an earlier one with the same target.
    pub fn insert(&self, id: JobId, creates: Option<String>) -> Result<Option<Arc<FollowedJob>>> {
        let mut jobs = self.0.lock();
        if jobs.contains_key(&id) {
            return Ok(None);
        }
        jobs.retain(|_, job| !(job.is_finished() && job.is_abandoned()));
        for earlier in jobs.values().filter(|job| creates.is_some() && job.creates == creates) {
            earlier.finish(Err(ErrorKind::BackupCancelled.with("another command continues this backup")));
        }
        if jobs.values().filter(|job| !job.is_finished()).count() >= MAX_JOBS {
            return Err(unavailable("too many backups and restores are running"));
        }
        Ok(Some(jobs.entry(id).or_insert(FollowedJob::new(creates)).clone()))
    }
}

/// Passes a request to the client of a job, and waits for its reply.
impl Procedure for FollowedJobs {
    const NAME: &'static str = "backup.ask-client";
    type Request = (JobId, StorageRequest);
    type Response = Result<StorageReply>;

    async fn execute(
        &self,
        _: Call<'_>,
        (id, request): &Self::Request,
    ) -> Result<Result<StorageReply>, StoreError> {
        let Some(job) = self.get(*id) else {
            return Ok(Err(unavailable("the leader does not know the job")));
        };
        let (sender, mut reply) = oneshot::channel();
        {
            let mut state = job.state.lock();
            // A late reply to a request of the previous leader must not match.
            state.last_request = (state.last_request + 1).max(elastickv_sys::random::fast_u64() >> 1);
            let number = state.last_request;
            state.requests.insert(number, (request.clone(), sender));
        }
        job.wake.notify_waiters();
        while !job.is_abandoned() {
            if let Ok(reply) = timeout(POLL_TIME, &mut reply).await {
                return Ok(reply.map_err(|_| unavailable("the job has ended")));
            }
        }
        Ok(Err(ErrorKind::BackupCancelled.with("the command that has this directory is no longer running")))
    }
}
