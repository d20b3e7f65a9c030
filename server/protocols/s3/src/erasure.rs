//! What `encryption erase` does to a bucket (ADR 116). It uses the commands of clients, so object lock applies.

use elastickv_aws::{LeaderCommand, Mode};
use elastickv_store::{EntryError, ErrorKind, RequestNumber};

use crate::error::{Code, Error, Result};
use crate::events::EventOrigin;
use crate::service::S3Service;
use crate::settings::Setting;
use crate::storage::{
    AbortUpload, BucketChange, BucketId, ChangeBucket, DeleteObjects, Deletion, GetBucket, List, ListEntry,
    ListKind, Marker, ObjectKey,
};

const PAGE_ENTRIES: usize = 1000;

/// Lists all entries of a bucket, page by page.
struct Pages<'a> {
    service: &'a S3Service,
    bucket: BucketId,
    kind: ListKind,
    next: Option<Marker>,
}

impl Pages<'_> {
    async fn next(&mut self) -> Result<Option<Vec<(String, ListEntry)>>> {
        let Some(after) = self.next.take() else { return Ok(None) };
        let Self { bucket, kind, .. } = *self;
        let list = List {
            bucket,
            kind,
            prefix: String::new(),
            delimiter: String::new(),
            after,
            limit: PAGE_ENTRIES,
        };
        let page = self.service.list_page(list).await?;
        self.next = page.next;
        Ok(Some(page.entries))
    }
}

fn locked(key: &str) -> EntryError {
    EntryError::Failed(ErrorKind::Denied, format!("object lock protects a version of the object {key:?}"))
}

impl S3Service {
    fn pages(&self, bucket: BucketId, kind: ListKind) -> Pages<'_> {
        Pages { service: self, bucket, kind, next: Some(Marker::default()) }
    }

    async fn write_for_operator<C: LeaderCommand<Error>>(&self, command: C) -> Result<C::Output> {
        let number = RequestNumber { session: self.port.random.bytes16(), sequence: 1, payer: None };
        self.commands.run(command, Mode::Write(number)).await
    }

    /// Fails with [`ErrorKind::Denied`] if a version is locked.
    pub async fn check_erasable(&self, name: &str) -> Result<(), EntryError> {
        let bucket = self.bucket_id(name).await?;
        if !self.commands.run(GetBucket(bucket), Mode::Read).await?.has_object_lock() {
            return Ok(());
        }
        let now_ms = self.port.store.groups().control().clock().wall_time().unix_ms();
        let mut versions = self.pages(bucket, ListKind::Versions);
        while let Some(entries) = versions.next().await? {
            for (key, entry) in entries {
                if let ListEntry::Version { version, .. } = entry
                    && let Some(object) = version.object
                {
                    object.attributes.lock.check_deletion(now_ms, false).map_err(|_| locked(&key))?;
                }
            }
        }
        Ok(())
    }

    /// Deletes all versions and uploads, and then the bucket. The bucket stays if a client has added an object meanwhile.
    pub async fn erase_bucket(&self, name: &str) -> Result<(), EntryError> {
        let bucket = self.bucket_id(name).await?;
        let change = |change| ChangeBucket { id: bucket, revision: self.port.random.u64(), change };
        // The events of the deletions would copy the names of all objects.
        self.write_for_operator(change(BucketChange::Document(Setting::Notifications, None))).await?;
        for kind in [ListKind::Uploads, ListKind::Versions] {
            let mut pages = self.pages(bucket, kind);
            while let Some(entries) = pages.next().await? {
                self.delete_entries(bucket, entries).await?;
            }
        }
        match self.write_for_operator(change(BucketChange::Delete)).await {
            Err(error) if error.code != Code::BucketNotEmpty => return Err(error.into()),
            _ => self.tls_policies.forget(bucket),
        }
        Ok(())
    }

    async fn delete_entries(
        &self,
        bucket: BucketId,
        entries: Vec<(String, ListEntry)>,
    ) -> Result<(), EntryError> {
        let grace_ms = self.chunks.grace_ms();
        let mut deletions = Vec::new();
        for (key, entry) in entries {
            match entry {
                ListEntry::Version { version, .. } => {
                    let version = Some(version.version_id());
                    deletions.push(Deletion { key, version, if_match: None, bypasses_governance: false });
                }
                ListEntry::Upload(upload) => {
                    let abort =
                        AbortUpload { object: ObjectKey { bucket, key }, upload: upload.id, grace_ms };
                    match self.write_for_operator(abort).await {
                        Err(error) if error.code != Code::NoSuchUpload => return Err(error.into()),
                        _ => {}
                    }
                }
            }
        }
        // One transaction for each shard needs only one group.
        let shard_of = |deletion: &Deletion| ObjectKey { bucket, key: deletion.key.clone() }.shard().number;
        deletions.sort_by_cached_key(shard_of);
        for of_shard in deletions.chunk_by(|one, next| shard_of(one) == shard_of(next)) {
            let command = DeleteObjects {
                bucket,
                deletions: of_shard.to_vec(),
                marker: self.port.random.bytes16(),
                grace_ms,
                is_bucket_full: false,
                origin: EventOrigin::default(),
            };
            for (result, deletion) in self.write_for_operator(command).await?.into_iter().zip(of_shard) {
                match result {
                    Err(error) if error.code == Code::AccessDenied => return Err(locked(&deletion.key)),
                    other => drop(other?),
                }
            }
        }
        Ok(())
    }
}
