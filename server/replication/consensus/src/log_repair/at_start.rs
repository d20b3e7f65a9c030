//! Opens a log, and replaces it if it is damaged.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use elastickv_datadir::{log_dir, new_state_dir};
use elastickv_engine::SharedEngine;
use elastickv_log::{DamagedLog, Log, LogEnd, LogEntry, LogError, LogOptions, LostRecords};
use elastickv_sys::backoff::Backoff;
use elastickv_sys::files::SharedFiles;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task;
use elastickv_types::{FullNodeId, GroupId, LogId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::copies::{self, EntriesRequest, EntriesResponse};
use crate::config::GroupConfig;
use crate::entry;
use crate::group::OpenGroupError;
use crate::member::Membership;
use crate::peer_transport::SharedTransport;
use crate::stored_group::StoredGroup;

/// How long to wait for the members that do not answer, while the group has no leader.
const MAX_WAIT: Duration = Duration::from_mins(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const MAX_READ_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub enum OpenedLog {
    Intact(Log),
    Damaged(Arc<LogRepair>),
}

#[derive(Debug)]
pub struct LogRepair {
    location: LogLocation,
    log: Mutex<DamagedLog>,
    /// The directory of the log is missing, or the store is being replaced. Either may have what the remains lack.
    may_have_other_copy: bool,
    /// The newest membership that is left.
    pub membership: Membership,
    /// The first damage that was found.
    pub damage: LogError,
}

#[derive(Debug)]
struct LogLocation {
    group: GroupId,
    files: SharedFiles,
    dir: PathBuf,
    options: LogOptions,
    /// The last entry that the store or a snapshot has.
    covered: Option<LogId>,
}

impl LogLocation {
    fn open(&self) -> Result<Log, LogError> {
        let Self { group, files, dir, options, covered } = self;
        elastickv_log::finish_replacement(&**files, dir)?;
        let has_existed = covered.is_some() || exists(files, &LogEnd::path(dir))?;
        if has_existed && !exists(files, dir)? {
            return Err(LogError::SegmentMissing { path: dir.clone() });
        }
        let end = LogEnd::read(&**files, dir)?.filter(|end| end.is_final);
        let log = Log::open(files.clone(), dir, *group, options.clone())?;
        let is_behind = |end: LogEnd| {
            log.last_id() < Some(end.last) || log.vote().map(|it| it.term) < Some(end.vote.term)
        };
        let is_emptied = log.vote().is_none() && log.last_id().is_none();
        // Without a known loss, a log that is behind the store is refused later. The store may be the wrong part.
        let lacks_stored_entries = log.last_id() < *covered && LostRecords::read(&**files, dir)?.is_some();
        if covered.is_some() && (is_emptied || lacks_stored_entries || end.is_some_and(is_behind)) {
            return Err(LogError::Outdated { path: dir.clone() });
        }
        Ok(log)
    }
}

fn exists(files: &SharedFiles, path: &Path) -> Result<bool, LogError> {
    files.exists(path).map_err(LogError::io("looking for", path))
}

impl OpenedLog {
    /// Fails if the log is damaged, and neither the store nor the remains of the log give the replica a beginning.
    pub fn open(
        files: &SharedFiles,
        group_dir: &Path,
        group: GroupId,
        engine: &SharedEngine,
        config: &GroupConfig,
    ) -> Result<Self, OpenGroupError> {
        let (covered, mut membership) = StoredGroup::read(group, engine, files, group_dir)?.newest();
        let dir = log_dir(group_dir);
        let location = LogLocation {
            group,
            files: files.clone(),
            dir: dir.clone(),
            options: config.log.clone(),
            covered,
        };
        let damage = match location.open() {
            Ok(log) => return Ok(Self::Intact(log)),
            Err(error) if error.damaged_file().is_some() => error,
            Err(error) => return Err(error.into()),
        };
        let log = DamagedLog::read(files.clone(), &dir, group, covered)?;
        let memberships = log.needed_entries().filter(|entry| !entry::is_command(&entry.payload));
        if let Some(newer) =
            memberships.filter_map(|entry| entry::decode_membership(entry.payload).ok()).last()
        {
            membership = newer;
        }
        if membership.members.is_empty() || SafetyRule::LogRepair.is_disabled() {
            return Err(damage.into());
        }
        let may_have_other_copy = !exists(files, &dir)? || exists(files, &new_state_dir(group_dir))?;
        let repair = LogRepair { location, log: log.into(), may_have_other_copy, membership, damage };
        Ok(Self::Damaged(Arc::new(repair)))
    }
}

impl LogRepair {
    /// Several members may need entries from each other before any of them can start.
    pub fn handle_entries(&self, request: EntriesRequest) -> EntriesResponse {
        task::in_place(|| {
            let log = self.log.lock();
            request.answer(|id| log.entry(id))
        })
    }

    /// Returns the new log, or the old one if it has become readable.
    pub async fn run(&self, me: FullNodeId, transport: &SharedTransport) -> Result<Log, OpenGroupError> {
        let LogLocation { group, files, dir, options, .. } = &self.location;
        tokio::select! {
            biased;
            log = self.wait_until_readable() => return Ok(log),
            () = self.copy_entries(me, transport) => {}
        }
        let needs_leader = self.may_have_other_copy && !self.log.lock().is_complete();
        if needs_leader && !self.has_leader(me, transport).await && !SafetyRule::KeptLogs.is_disabled() {
            return Err(OpenGroupError::NoOtherCopy(self.damage.clone()));
        }
        task::in_place(|| {
            let log = self.log.lock();
            if log.is_useless() {
                return Err(self.damage.clone().into());
            }
            match log.replace(options.clone())? {
                None => tracing::warn!(%group, "repaired the log; nothing is lost"),
                Some(lost) => tracing::warn!(
                    %group, ?lost,
                    "the repaired log lacks records; this replica keeps the old log, and does not lead until it has caught up"
                ),
            }
            Ok(Log::open(files.clone(), dir, *group, options.clone())?)
        })
    }

    /// The first attempt begins at once.
    async fn wait_until_readable(&self) -> Log {
        let mut backoff = Backoff::new(RETRY_INTERVAL, MAX_READ_INTERVAL);
        while !SafetyRule::KeptLogs.is_disabled() {
            if let Ok(log) = task::in_place(|| self.location.open()) {
                tracing::warn!(group = %self.location.group, "the log is readable again");
                return log;
            }
            backoff.sleep().await;
        }
        std::future::pending().await
    }

    /// Whether the group works without this node.
    async fn has_leader(&self, me: FullNodeId, transport: &SharedTransport) -> bool {
        let others = self.membership.members.values().filter(|member| member.id() != me);
        let responses = copies::ask(transport, self.location.group, others, EntriesRequest::NOTHING).await;
        responses.iter().any(|response| response.has_quorum)
    }

    async fn copy_entries(&self, me: FullNodeId, transport: &SharedTransport) {
        let others = Vec::from_iter(self.membership.members.values().filter(|member| member.id() != me));
        let deadline = Instant::now() + MAX_WAIT;
        let first = self.log.lock().first_needed();
        loop {
            let wanted = self.log.lock().wanted();
            let mut may_wait = false;
            for &last in &wanted {
                let request = EntriesRequest { first, last };
                let responses =
                    copies::ask(transport, self.location.group, others.iter().copied(), request).await;
                // A leader has all committed entries, and sends them later.
                may_wait |= responses.len() < others.len() && !responses.iter().any(|it| it.has_quorum);
                let mut log = self.log.lock();
                for copy in responses.into_iter().flat_map(|response| response.entries) {
                    log.add(LogEntry::new(copy.id, copy.payload), copy.previous);
                }
            }
            if self.log.lock().wanted() == wanted {
                if !may_wait || Instant::now() >= deadline {
                    return;
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
