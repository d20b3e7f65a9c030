//! How a node reaches the objects of a backup.

use std::sync::Arc;
use std::time::Duration;

use elastickv_repository::{
    Backup, BackupError, BackupStorage, Description, ErrorKind, Repository, Result, StorageReply,
    StorageRequest,
};
use elastickv_store::{Call, Procedure, Store, StoreError};
use elastickv_types::GroupId;
use futures_util::future::{BoxFuture, join_all};

use crate::jobs::{CLIENT_TIMEOUT, FollowedJobs};
use crate::retry::unavailable;
use crate::service::Backups;
use crate::target::{BackupRef, BackupTarget, JobId};

const MAX_OPEN_BACKUPS: usize = 4;
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// Passes each request to the client of a job, through the leader of the control group.
struct ClientStorage {
    store: Store,
    jobs: Arc<FollowedJobs>,
    job: JobId,
}

impl BackupStorage for ClientStorage {
    fn execute(&self, request: StorageRequest) -> BoxFuture<'_, Result<StorageReply>> {
        Box::pin(async move {
            let request = (self.job, request);
            self.store
                .call_group(&*self.jobs, GroupId::CONTROL, &request, 4 * CLIENT_TIMEOUT)
                .await
                .map_err(unavailable)?
        })
    }
}

/// Checks that a member can reach a backup, and can unwrap its key.
pub(crate) struct ProbeBackup(pub Arc<Backups>);

impl Procedure for ProbeBackup {
    const NAME: &'static str = "backup.probe";
    type Request = BackupRef;
    type Response = Result<()>;

    async fn execute(&self, _: Call<'_>, reference: &BackupRef) -> Result<Result<()>, StoreError> {
        Ok(self.0.open(reference).await.map(drop).map_err(|error| self.0.here(error)))
    }
}

impl Backups {
    pub(crate) fn repository(&self, target: &BackupTarget) -> Result<Repository> {
        match target {
            BackupTarget::Shared(url) => {
                elastickv_sys::task::in_place(|| (self.parts.open_repository)(&BackupTarget::location(url)?))
            }
            BackupTarget::Client { job, directory } => {
                let storage =
                    ClientStorage { store: self.store().clone(), jobs: self.jobs.clone(), job: *job };
                Ok(Repository::new(Arc::new(storage), directory.clone()))
            }
        }
    }

    pub(crate) async fn open(&self, reference: &BackupRef) -> Result<Arc<Backup>> {
        if let Some((_, backup)) = self.opened.lock().iter().find(|(known, _)| known == reference) {
            return Ok(backup.clone());
        }
        let repository = self.repository(&reference.target)?;
        let description = repository.header(&reference.id).await?;
        let backup = Arc::new(self.unlock(repository, description, reference).await?);
        let mut opened = self.opened.lock();
        opened.truncate(MAX_OPEN_BACKUPS - 1);
        opened.push_front((reference.clone(), backup.clone()));
        Ok(backup)
    }

    /// Like [`Self::open`], but also reads the current summary.
    pub(crate) async fn open_complete(&self, reference: &BackupRef) -> Result<Backup> {
        let repository = self.repository(&reference.target)?;
        let description = repository.describe(&reference.id).await?;
        self.unlock(repository, description, reference).await
    }

    async fn unlock(
        &self,
        repository: Repository,
        mut description: Description,
        reference: &BackupRef,
    ) -> Result<Backup> {
        if description.header_checksum != reference.header_checksum {
            return Err(ErrorKind::BackupAltered
                .with(format!("the header of {} in {repository} was replaced", reference.id)));
        }
        reference.add_recovered_key_to(&mut description);
        Ok(Backup::open(repository, description, self.kek().as_ref())
            .await?
            .with_compression(self.parts.compresses))
    }

    /// Fails if a member that answers cannot use a backup.
    pub(crate) async fn probe_members(self: &Arc<Self>, reference: &BackupRef) -> Result<()> {
        let probe = ProbeBackup(self.clone());
        let members = self.store().members();
        let calls = members
            .iter()
            .map(|member| self.store().call_member(&probe, member.id, reference, PROBE_TIMEOUT));
        // This node has read the backup. If a member misses its objects, that member sees another directory or bucket.
        let not_shared = |error: BackupError| match error.kind {
            ErrorKind::BackupIncomplete => {
                ErrorKind::TargetMissing.with(format!("the members do not share the target: {error}"))
            }
            _ => error,
        };
        join_all(calls).await.into_iter().flatten().collect::<Result<()>>().map_err(not_shared)
    }
}
