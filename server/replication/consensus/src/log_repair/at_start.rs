//! Opens a log, and replaces it if it is damaged.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use elastickv_engine::SharedEngine;
use elastickv_log::{DamagedLog, Log, LogEnd, LogEntry, LogError, LogOptions};
use elastickv_sys::files::SharedFiles;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task;
use elastickv_types::{FullNodeId, GroupId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::copies::{self, EntriesRequest, EntriesResponse};
use crate::config::GroupConfig;
use crate::entry;
use crate::group::{OpenGroupError, log_dir};
use crate::member::Membership;
use crate::peer_transport::SharedTransport;
use crate::stored_group::StoredGroup;

/// How long to wait for the members that do not answer, while the group has no leader.
const MAX_WAIT: Duration = Duration::from_mins(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub enum OpenedLog {
    Intact(Log),
    Damaged(Arc<LogRepair>),
}

#[derive(Debug)]
pub struct LogRepair {
    group: GroupId,
    files: SharedFiles,
    dir: PathBuf,
    options: LogOptions,
    log: Mutex<DamagedLog>,
    /// The newest membership that is left.
    pub membership: Membership,
    /// The first damage that was found.
    pub damage: LogError,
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
        let dir = log_dir(group_dir);
        let stored = StoredGroup::read(group, engine, files, group_dir)?;
        let (covered, mut membership) = stored.newest();
        let end = LogEnd::read(&**files, &dir)?.filter(|end| end.is_final);
        // A log that is only behind the store is refused later, because the store may be the wrong part.
        let is_outdated = |log: &Log| {
            let is_behind = |end: LogEnd| {
                log.last_id() < Some(end.last) || log.vote().map(|it| it.term) < Some(end.vote.term)
            };
            let is_emptied = log.vote().is_none() && log.last_id().is_none();
            covered.is_some() && (is_emptied || end.is_some_and(is_behind))
        };
        let (damage, is_outdated) = match Log::open(files.clone(), &dir, group, config.log.clone()) {
            Ok(log) if is_outdated(&log) => (LogError::Outdated { path: dir.clone() }, true),
            Ok(log) => return Ok(Self::Intact(log)),
            Err(error) if error.damaged_file().is_some() => (error, false),
            Err(error) => return Err(error.into()),
        };
        let log = DamagedLog::read(files.clone(), &dir, group, covered, is_outdated)?;
        let memberships = log.needed_entries().filter(|entry| !entry::is_command(&entry.payload));
        if let Some(newer) =
            memberships.filter_map(|entry| entry::decode_membership(entry.payload).ok()).last()
        {
            membership = newer;
        }
        if membership.members.is_empty() || SafetyRule::LogRepair.is_disabled() {
            return Err(damage.into());
        }
        let files = files.clone();
        let options = config.log.clone();
        Ok(Self::Damaged(Arc::new(LogRepair {
            group,
            files,
            dir,
            options,
            log: log.into(),
            membership,
            damage,
        })))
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

    /// Returns the new log.
    pub async fn run(&self, me: FullNodeId, transport: &SharedTransport) -> Result<Log, OpenGroupError> {
        self.copy_entries(me, transport).await;
        task::in_place(|| {
            let log = self.log.lock();
            if log.is_useless() {
                return Err(self.damage.clone().into());
            }
            match log.replace(self.options.clone())? {
                None => tracing::warn!(group = %self.group, "repaired the log; nothing is lost"),
                Some(lost) => tracing::warn!(
                    group = %self.group, ?lost,
                    "the repaired log lacks records; this replica does not lead until it has caught up"
                ),
            }
            Ok(Log::open(self.files.clone(), &self.dir, self.group, self.options.clone())?)
        })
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
                let responses = copies::ask(transport, self.group, others.iter().copied(), request).await;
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
