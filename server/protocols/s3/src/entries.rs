//! Shows objects to operators.

use bytes::Bytes;
use elastickv_access::{Action, Permissions, Resource, ResourceKind};
use elastickv_aws::Mode;
use elastickv_store::{EntryContent, EntryError, EntryName, EntryPage, EntryQuery, ErrorKind, ListedEntry};

use crate::error::{Code, Error};
use crate::request::check_key;
use crate::service::S3Service;
use crate::storage::{BucketId, Content, GetBucket, GetObject, List, ListEntry, ListKind, Marker, ObjectKey};

impl From<Error> for EntryError {
    fn from(error: Error) -> Self {
        let kind = match error.code.status() {
            404 if error.code == Code::NoSuchBucket => return Self::NotFound("bucket"),
            404 => return Self::NotFound("object"),
            400 => ErrorKind::Invalid,
            503 => ErrorKind::Unavailable,
            _ => ErrorKind::Damaged,
        };
        Self::Failed(kind, error.message)
    }
}

fn path(bucket: &str, key: &[u8]) -> Vec<u8> {
    [bucket.as_bytes(), b"/", key].concat()
}

impl S3Service {
    pub async fn list_entries(
        &self,
        permissions: &Permissions,
        EntryQuery { container, filter: prefix, after, limit }: EntryQuery,
    ) -> Result<EntryPage, EntryError> {
        let path = path(&container, prefix.as_bytes());
        permissions.check(Action::Read, Resource::with_prefix(ResourceKind::Bucket, &path))?;
        for key in [&prefix, &after] {
            if !key.is_empty() {
                check_key(key)?;
            }
        }
        let list = List {
            bucket: self.bucket_id(&container).await?,
            kind: ListKind::Objects,
            prefix,
            delimiter: String::new(),
            after: Marker { key: after, ..Marker::default() },
            limit,
        };
        let page = self.list_page(list).await?;
        let entries = page.entries.into_iter().filter_map(|(key, entry)| {
            let ListEntry::Version { version, .. } = entry else { return None };
            let bytes = Some(version.object?.size);
            Some(ListedEntry {
                name: key.into(),
                kind: "object".into(),
                bytes,
                modified_ms: Some(version.modified_ms),
            })
        });
        Ok(EntryPage { entries: entries.collect(), next: page.next.unwrap_or_default().key })
    }

    /// Only a small object has its body in its row. The body of a large one is left out.
    pub async fn read_entry(
        &self,
        permissions: &Permissions,
        bucket: &str,
        key: &[u8],
    ) -> Result<EntryContent, EntryError> {
        permissions.check(Action::Read, Resource::named(ResourceKind::Bucket, &path(bucket, key)))?;
        let key = str::from_utf8(key).map_err(|_| EntryError::NotFound("object"))?.to_owned();
        check_key(&key)?;
        let object = ObjectKey { bucket: self.bucket_id(bucket).await?, key };
        let found =
            self.commands.run(GetObject { object, version: None, with_content: true }, Mode::Read).await?;
        let length = ("content-length".to_owned(), found.object.size.to_string().into());
        let body = match found.content {
            Some(Content::Inline(bytes)) => Some(("body".to_owned(), bytes)),
            _ => None,
        };
        let is_large = body.is_none();
        let fields = [length].into_iter().chain(found.object.attributes.headers).chain(body);
        let mut content = EntryContent::new("object", fields.map(|(name, value)| (name.into(), value)));
        content.is_truncated |= is_large;
        Ok(content)
    }

    /// `None` if the caller may not read the object of this row.
    pub async fn name_of(&self, permissions: &Permissions, row: &[u8]) -> Option<EntryName> {
        let (id, key) = BucketId::of_object_row(row)?;
        let container = self.commands.run(GetBucket(id), Mode::Read).await.ok()?.name;
        permissions
            .check(Action::Read, Resource::named(ResourceKind::Bucket, &path(&container, key)))
            .ok()?;
        Some(EntryName { container, name: Some(Bytes::copy_from_slice(key)) })
    }
}
