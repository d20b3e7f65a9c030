//! Who sends a request, and what it may do.
//!
//! A signed request needs the roles for its operation, and a grant for its bucket or object. A request without a
//! signature is *anonymous*. Without a grant, a request can only read, and only if the policy of the bucket or an ACL
//! allows that for everyone. The cluster must also allow public data.

use std::sync::atomic::Ordering::Relaxed;

use elastickv_access::{AccessKey, Action, AuditedCall, CallEffect, Identity, Resource, ResourceKind, Role};
use elastickv_aws::{ChunkVerifier, KeyName, Mode, S3Signature};
use elastickv_store::Store;

use crate::error::{Code, Error, Result};
use crate::request::S3Request;
use crate::service::S3Service;
use crate::settings::PublicRead;
use crate::storage::{FoundObject, GetObject, ShardId, VersionId};

/// The grant that an operation needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequiredGrant {
    /// The operation checks the grants itself.
    Filtered,
    /// Like `Filtered`, for a write.
    Batch,
    /// The signature is in the body, or there is none.
    Unsigned,
    /// Any grant for the bucket or for some of its objects.
    Describe,
    /// `read` or `manage` for the bucket.
    Inspect,
    /// `read` for all objects with the prefix of the request.
    List,
    Read,
    /// `append` or `write` for the object.
    Upload,
    Write,
    Manage,
    Drop,
}

/// What a bucket says about a read that no grant allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PublicAccess {
    Allowed,
    /// The ACL of the object decides.
    IfObjectIsPublic,
    Denied,
}

/// A client with a valid signature.
#[derive(Clone, Debug)]
pub struct Caller {
    pub identity: Identity,
    /// The name of the access key, and the key at the start of the request. `None` without authentication.
    key: Option<(KeyName, AccessKey)>,
}

impl Caller {
    /// A long transfer ends if its access key expires or is replaced, or if its user loses a privilege.
    pub fn check_still_allowed(&self, store: &Store) -> Result<()> {
        let Some((name, earlier)) = &self.key else { return Ok(()) };
        let current = store.access().access_key(&name.id, name.session_token.as_deref());
        let current = current.map_err(|_| Code::AccessDenied)?;
        let has_lost = |role| earlier.identity.has(role) && !current.identity.has(role);
        let keeps_grants = current.identity.permissions().includes(earlier.identity.permissions());
        if current.secret != earlier.secret || !keeps_grants || has_lost(Role::Read) || has_lost(Role::Write)
        {
            return Err(Code::AccessDenied.into());
        }
        Ok(())
    }

    /// `name` is a bucket, or `BUCKET/KEY`.
    pub fn check(&self, action: Action, name: &str) -> Result<()> {
        let resource = Resource::named(ResourceKind::Bucket, name.as_bytes());
        Ok(self.identity.permissions().check(action, resource)?)
    }
}

impl S3Service {
    /// A missing bucket looks like a private one.
    pub(crate) async fn public_access(&self, bucket: &str, read: PublicRead<'_>) -> Result<PublicAccess> {
        if !self.allows_public_data() {
            return Ok(PublicAccess::Denied);
        }
        match self.access_settings(bucket).await {
            Ok(bucket) if bucket.allows_anyone(read) => Ok(PublicAccess::Allowed),
            Ok(bucket) if read.key.is_some() && bucket.honors_acls() => Ok(PublicAccess::IfObjectIsPublic),
            Err(error) if error.code.status() >= 500 => Err(error),
            _ => Ok(PublicAccess::Denied),
        }
    }
}

impl S3Request<'_> {
    /// Verifies the signature of the head. The returned verifier checks the signatures in a chunked body.
    pub fn authenticate(&self, signature: &S3Signature<'_>) -> Result<(Caller, Option<ChunkVerifier>)> {
        let name = &signature.key;
        let key = self.store().access().access_key(&name.id, name.session_token.as_deref());
        let key = key.ok().map(|key| (name.clone(), key));
        let verify = |secret: Option<&[u8]>, now_ms| signature.verify(secret, now_ms);
        let (identity, verifier) = self.connection.identify(name, self.operation.name, verify)?;
        Ok((Caller { identity, key }, verifier))
    }

    /// Denies an anonymous request.
    pub fn caller(&self) -> Result<&Caller> {
        Ok(self.caller.as_ref().ok_or(Code::AccessDenied)?)
    }

    pub fn check_object(&self, action: Action, key: &str) -> Result<()> {
        self.caller()?.check(action, &format!("{}/{key}", self.bucket))
    }

    /// Without the grant, the header has no effect. Some tools send it with every deletion.
    pub fn bypasses_governance(&self, key: &str) -> bool {
        self.is_flag_set("x-amz-bypass-governance-retention")
            && self.check_object(Action::Bypass, key).is_ok()
    }

    /// Enforces a policy that requires TLS. The policy itself stays accessible, so that a mistake can be undone.
    pub(crate) async fn check_transport(&self, shard: ShardId) -> Result<()> {
        let is_exempt =
            self.uses_tls || self.bucket.is_empty() || self.operation.name.ends_with("BucketPolicy");
        if !is_exempt && self.service.requires_tls(shard).await? {
            return Err(Code::AccessDenied.with("The policy of the bucket denies requests without TLS."));
        }
        Ok(())
    }

    /// Checks the roles and the grants of a signed request.
    pub fn authorize(&self, access: RequiredGrant) -> Result<()> {
        let caller = self.caller()?;

        let is_write = matches!(
            access,
            RequiredGrant::Batch
                | RequiredGrant::Upload
                | RequiredGrant::Write
                | RequiredGrant::Manage
                | RequiredGrant::Drop
        );
        let roles: &[Role] = if is_write { &[Role::Read, Role::Write] } else { &[Role::Read] };
        roles.iter().try_for_each(|role| caller.identity.require(*role))?;
        let permissions = caller.identity.permissions();
        let bucket = Resource::named(ResourceKind::Bucket, self.bucket.as_bytes());
        match access {
            RequiredGrant::Filtered | RequiredGrant::Batch | RequiredGrant::Unsigned => Ok(()),
            RequiredGrant::Describe if permissions.shows(bucket) => Ok(()),
            RequiredGrant::Inspect if permissions.allows(Action::Manage, bucket) => Ok(()),
            RequiredGrant::Describe | RequiredGrant::Inspect => caller.check(Action::Read, &self.bucket),
            RequiredGrant::List => {
                let prefix = format!("{}/{}", self.bucket, self.parameter("prefix").unwrap_or_default());
                let objects = Resource::with_prefix(ResourceKind::Bucket, prefix.as_bytes());
                Ok(permissions.check(Action::Read, objects)?)
            }
            RequiredGrant::Read => self.check_object(Action::Read, &self.key),
            RequiredGrant::Write => self.check_object(Action::Write, &self.key),
            RequiredGrant::Upload => self.check_object(Action::Append, &self.key),
            RequiredGrant::Manage => caller.check(Action::Manage, &self.bucket),
            RequiredGrant::Drop => caller.check(Action::Drop, &self.bucket),
        }
    }

    /// Whether the request changes a bucket, an ACL or a lock, or destroys a version.
    fn is_audited(&self) -> bool {
        matches!(self.operation.access, RequiredGrant::Manage | RequiredGrant::Drop)
            || matches!(self.operation.name, "PutObjectAcl" | "PutObjectRetention" | "PutObjectLegalHold")
            || (self.operation.name == "DeleteObject" && self.parameter("versionId").is_some())
    }

    pub(crate) async fn begin_audit_if_needed(&self) -> Result<()> {
        if self.is_audited() {
            *self.audit.lock() = Some(self.new_audit(&self.key, self.version().unwrap_or_default()).await?);
        }
        Ok(())
    }

    /// How the request depends on the journal. Applications repeat `CreateBucket` and the calls for single objects very
    /// often. So these are only summarized, unless they override a lock.
    fn effect(&self) -> Option<CallEffect> {
        match (self.operation.name, self.operation.access) {
            ("CreateBucket", _) => None,
            ("DeleteBucket", _) => Some(CallEffect::DestroysData),
            (_, RequiredGrant::Manage | RequiredGrant::Drop) => Some(CallEffect::Changes),
            _ => (self.is_audited() && self.bypasses_governance(&self.key)).then_some(CallEffect::Changes),
        }
    }

    /// Tells the journal about a permitted request, before it runs.
    pub(crate) async fn tell_journal(&self) -> Result<()> {
        if self.operation.access == RequiredGrant::Read {
            self.note_read(&format!("{}/{}", self.bucket, self.key));
        }
        match self.effect() {
            Some(effect) => self.announce(effect).await,
            None => Ok(()),
        }
    }

    /// `object` is `BUCKET/KEY`.
    pub(crate) fn note_read(&self, object: &str) {
        if let Some(marks) = self.store().access().marks() {
            // A public object needs no grant.
            let reader = self.caller.as_ref().filter(|caller| caller.check(Action::Read, object).is_ok());
            let identity = reader.map_or(&Identity::Anonymous, |caller| &caller.identity);
            marks.note(identity, Action::Read, Resource::named(ResourceKind::Bucket, object.as_bytes()));
        }
    }

    /// Waits until the audited request has its entry in the journal.
    pub(crate) async fn announce(&self, effect: CallEffect) -> Result<()> {
        let Some(mut audit) = self.audit.lock().take() else { return Ok(()) };
        let announced = self.store().journal().announce(&mut audit, effect).await;
        *self.audit.lock() = Some(audit);
        Ok(announced?)
    }

    /// `key` is empty for the bucket itself.
    pub(crate) async fn new_audit(&self, key: &str, version: Option<VersionId>) -> Result<AuditedCall> {
        let hasher = self.store().names().hasher().await?;
        let mut subject = hasher.subject("bucket", &self.bucket);
        if !key.is_empty() {
            subject = subject.and(hasher.subject("object", &format!("{}/{key}", self.bucket)));
        }
        if let Some(version) = version {
            subject = subject.and(format!("version {version}"));
        }
        if self.bypasses_governance(key) {
            subject = subject.and("bypass-governance");
        }
        Ok(self.store().access().begin_audit(
            &self.caller()?.identity,
            self.connection.address,
            self.operation.name,
            &self.id,
            subject,
        ))
    }

    /// Each request that makes something public calls this. It is audited, and needs the switch of the cluster.
    pub(crate) async fn begin_publication(&self) -> Result<()> {
        let begun = self.audit.lock().take();
        let mut audit = match begun {
            Some(audit) => audit,
            None => self.new_audit(&self.key, None).await?,
        };
        audit.extend_subject("public");
        *self.audit.lock() = Some(audit);
        let text = "This cluster does not allow public data. An operator can run `elastickv-admin s3 public-data allow`.";
        if !self.service.allows_public_data() {
            return Err(Code::AccessDenied.with(text));
        }
        // An upload publishes only its own content, and applications repeat it very often.
        let is_upload = matches!(self.operation.name, "PutObject" | "PostObject" | "CreateMultipartUpload");
        if is_upload { Ok(()) } else { self.announce(CallEffect::Changes).await }
    }

    /// Checks a request that no grant allows. It learns nothing about a private bucket, not even that it exists.
    pub(crate) async fn authorize_anyone(&mut self, missing_grant: Error) -> Result<()> {
        let of_bucket = |action, prefix| PublicRead { action, key: None, prefix };
        let prefix = Some(self.parameter("prefix").unwrap_or_default());
        let read = match self.operation.name {
            "GetObject" | "HeadObject" => {
                PublicRead::of_object(&self.key, self.parameter("versionId").is_some())
            }
            "HeadBucket" => of_bucket("s3:ListBucket", None),
            "ListObjects" | "ListObjectsV2" => of_bucket("s3:ListBucket", prefix),
            "ListObjectVersions" => of_bucket("s3:ListBucketVersions", prefix),
            "GetBucketLocation" => of_bucket("s3:GetBucketLocation", None),
            _ => return Err(missing_grant),
        };
        match self.service.public_access(&self.bucket, read).await? {
            PublicAccess::Allowed => {}
            PublicAccess::IfObjectIsPublic => self.needs_public_object.store(true, Relaxed),
            PublicAccess::Denied => return Err(missing_grant),
        }
        self.missing_grant = Some(missing_grant);
        Ok(())
    }

    /// Reads the object of the request. If only its ACL can allow that, the same read checks the ACL.
    pub(crate) async fn find_object(&self, with_content: bool) -> Result<FoundObject> {
        let get = GetObject { object: self.object(), version: self.version()?, with_content };
        let found = self.service.commands.run(get, Mode::Read).await?;
        if self.needs_public_object.load(Relaxed) && !found.object.attributes.is_public {
            return Err(Code::AccessDenied.into());
        }
        self.needs_public_object.store(false, Relaxed);
        Ok(found)
    }
}

pub fn finish_audit<T>(audit: AuditedCall, result: &Result<T>) {
    match result {
        Ok(_) => audit.succeeded(),
        Err(error) => audit.ended_with_status(error.code.status(), &error.to_string()),
    }
}
