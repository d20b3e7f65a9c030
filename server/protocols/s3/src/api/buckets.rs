//! The operations on buckets and their settings.

use std::collections::BTreeSet;

use elastickv_access::{Action, Resource, ResourceKind};

use super::{SETTING_BYTES, acl};
use crate::encryption;
use crate::error::{Code, Error, Result};
use crate::events::test_message;
use crate::request::{S3Reply, S3Request, xml_time};
use crate::settings::{NotificationRule, Policy, Setting};
use crate::storage::{Bucket, BucketChange, ChangeBucket, CreateBucket, GetBucket, ListBuckets, Versioning};
use crate::xml::{Element, element, malformed};

const MAX_LISTED_BUCKETS: usize = 10_000;
const MAX_LOCATION_BYTES: usize = 64;
/// This header concerns only transitions, which we lack. But OpenTofu waits until it reads the value that it has sent.
const TRANSITION_HEADER: (&str, &str) =
    ("x-amz-transition-default-minimum-object-size", "all_storage_classes_128K");

impl S3Request<'_> {
    pub(super) async fn find_bucket(&self) -> Result<Bucket> {
        self.read(GetBucket(self.bucket_id)).await
    }

    pub(super) async fn change_bucket(&self, change: BucketChange, status: u16) -> Result<S3Reply> {
        let revision = self.service.port.random.u64();
        self.write(ChangeBucket { id: self.bucket_id, revision, change }).await?;
        self.service.tls_policies.forget(self.bucket_id);
        Ok(S3Reply::new(status))
    }
}

pub(crate) async fn list(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let limit = request.count("max-buckets")?.unwrap_or(MAX_LISTED_BUCKETS).clamp(1, MAX_LISTED_BUCKETS);
    let list = ListBuckets {
        permissions: request.caller()?.identity.permissions().clone(),
        prefix: request.parameter("prefix").unwrap_or_default().to_owned(),
        region: request.parameter("bucket-region").map(str::to_owned),
        after: request.parameter("continuation-token").unwrap_or_default().to_owned(),
        limit: limit + 1,
        with_deleted: false,
    };
    let mut buckets = request.read(list).await?;
    let has_more = buckets.len() > limit;
    buckets.truncate(limit);
    let entries = buckets.iter().map(|bucket| {
        let entry =
            element("Bucket").with("Name", &bucket.name).with("CreationDate", xml_time(bucket.created_ms));
        entry.with("BucketRegion", &bucket.region)
    });
    let result = element("ListAllMyBucketsResult")
        .child(acl::owner("Owner"))
        .child(element("Buckets").children(entries))
        .with_some("ContinuationToken", buckets.last().filter(|_| has_more).map(|last| &last.name))
        .with_some("Prefix", request.parameter("prefix"));
    Ok(S3Reply::xml(&result))
}

pub(crate) async fn create(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let configuration =
        request.read_optional_xml("CreateBucketConfiguration", SETTING_BYTES).await?.unwrap_or_default();
    let location = configuration.allow_only(&["LocationConstraint", "Tags"])?.text_of("LocationConstraint");
    let location = location.filter(|name| *name != "us-east-1").unwrap_or_default();
    if location.len() > MAX_LOCATION_BYTES || !location.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Error::argument(
            "LocationConstraint",
            location,
            "The specified location-constraint is not valid",
        ));
    }
    let generation = request.service.port.random.u64();
    let mut bucket = Bucket {
        id: request.bucket_id,
        name: request.bucket.clone(),
        generation,
        revision: generation,
        location: location.to_owned(),
        is_listable: acl::is_public(request)?,
        ..Bucket::default()
    };
    if let Some(tags) = configuration.find("Tags") {
        add_setting(&mut bucket, Setting::Tags, element("TagSet").children(tags.children.clone()))?;
    }
    if let Some(ownership) = request.header("x-amz-object-ownership") {
        add_setting(&mut bucket, Setting::Ownership, element("Rule").with("ObjectOwnership", ownership))?;
    }
    if request.is_flag_set("x-amz-bucket-object-lock-enabled") {
        bucket.versioning = Versioning::Enabled;
        add_setting(
            &mut bucket,
            Setting::ObjectLock,
            Element { text: "Enabled".to_owned(), ..element("ObjectLockEnabled") },
        )?;
    }
    if bucket.is_listable {
        request.begin_publication().await?;
        request.caller()?.check(Action::Read, &request.bucket)?;
        bucket.check_public_acl()?;
    }
    request.write(CreateBucket(bucket)).await?;
    Ok(S3Reply::new(200).header("location", format!("/{}", request.bucket)))
}

fn add_setting(bucket: &mut Bucket, setting: Setting, content: Element) -> Result<()> {
    let document = setting.validate(element(setting.root()).child(content))?;
    bucket.documents.insert(setting, document);
    Ok(())
}

pub(crate) async fn head(request: &mut S3Request<'_>) -> Result<S3Reply> {
    Ok(S3Reply::new(200)
        .header("content-type", "application/xml")
        .header("x-amz-bucket-region", request.find_bucket().await?.region()))
}

pub(crate) async fn delete(request: &mut S3Request<'_>) -> Result<S3Reply> {
    request.change_bucket(BucketChange::Delete, 204).await
}

pub(crate) async fn get_location(request: &mut S3Request<'_>) -> Result<S3Reply> {
    Ok(S3Reply::xml(&Element {
        text: request.find_bucket().await?.location,
        ..element("LocationConstraint")
    }))
}

pub(crate) async fn get_versioning(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let status = match request.find_bucket().await?.versioning {
        Versioning::Off => None,
        Versioning::Enabled => Some("Enabled"),
        Versioning::Suspended => Some("Suspended"),
    };
    Ok(S3Reply::xml(&element("VersioningConfiguration").with_some("Status", status)))
}

pub(crate) async fn put_versioning(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let document = request.read_xml("VersioningConfiguration", SETTING_BYTES).await?;
    if document.text_of("MfaDelete") == Some("Enabled") {
        return Err(Error::unsupported("MFA"));
    }
    let versioning = match document.text_of("Status").ok_or(Code::IllegalVersioningConfigurationException)? {
        "Enabled" => Versioning::Enabled,
        "Suspended" => Versioning::Suspended,
        _ => return Err(malformed()),
    };
    request.change_bucket(BucketChange::Versioning(versioning), 200).await
}

pub(crate) async fn get_policy(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let policy = request.find_bucket().await?.policy.ok_or(Code::NoSuchBucketPolicy)?;
    Ok(S3Reply::new(200).with_body("application/json", policy.text))
}

pub(crate) async fn get_policy_status(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let policy = request.find_bucket().await?.policy.ok_or(Code::NoSuchBucketPolicy)?;
    Ok(S3Reply::xml(&element("PolicyStatus").with("IsPublic", policy.is_public())))
}

pub(crate) async fn put_policy(request: &mut S3Request<'_>) -> Result<S3Reply> {
    // Otherwise, the caller could publish what it may not read.
    request.caller()?.check(Action::Read, &request.bucket)?;
    let policy = Policy::parse(&request.read_body(SETTING_BYTES).await?, &request.bucket)?;
    if policy.is_public() {
        request.begin_publication().await?;
    }
    request.change_bucket(BucketChange::Policy(Some(policy)), 204).await
}

pub(crate) async fn delete_policy(request: &mut S3Request<'_>) -> Result<S3Reply> {
    request.change_bucket(BucketChange::Policy(None), 204).await
}

pub(crate) async fn get_setting(request: &mut S3Request<'_>, setting: Setting) -> Result<S3Reply> {
    let mut document = request.find_bucket().await?.documents.remove(&setting);
    if setting == Setting::Encryption {
        // A restore or a new KEK can make the stored setting false.
        let stored =
            document.filter(|stored| encryption::check_setting(request.protection(), stored).is_ok());
        let default =
            || request.store().encrypts_new_data().then(|| encryption::default_setting(setting.root()));
        document = stored.or_else(default);
    }
    let document = document.map_or_else(|| setting.when_absent(), Ok)?;
    let (name, value) = TRANSITION_HEADER;
    Ok(S3Reply::xml(&document).header_if(name, (setting == Setting::Lifecycle).then_some(value)))
}

/// A setting must not delete or publish what the caller may not.
fn check_grants(request: &S3Request<'_>, setting: Setting, is_removal: bool) -> Result<()> {
    match setting {
        Setting::Lifecycle if !is_removal => request.caller()?.check(Action::Drop, &request.bucket),
        Setting::PublicAccessBlock | Setting::Ownership => {
            request.caller()?.check(Action::Read, &request.bucket)
        }
        _ => Ok(()),
    }
}

async fn read_setting(request: &mut S3Request<'_>, setting: Setting) -> Result<Element> {
    let document = request.read_optional_xml(setting.root(), setting.max_bytes()).await?;
    setting.validate(document.ok_or(Code::MissingRequestBodyError)?)
}

pub(crate) async fn put_setting(request: &mut S3Request<'_>, setting: Setting) -> Result<S3Reply> {
    check_grants(request, setting, false)?;
    let document = read_setting(request, setting).await?;
    if setting == Setting::Encryption {
        encryption::check_setting(request.protection(), &document)?;
    }
    let is_empty = setting == Setting::Tags && document.children.iter().all(|set| set.children.is_empty());
    let change = BucketChange::Document(setting, (!is_empty).then_some(document));
    let reply = request.change_bucket(change, if setting == Setting::Tags { 204 } else { 200 }).await?;
    let (name, value) = TRANSITION_HEADER;
    Ok(reply.header_if(name, (setting == Setting::Lifecycle).then_some(value)))
}

pub(crate) async fn put_notifications(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let document = read_setting(request, Setting::Notifications).await?;
    let mut queues =
        BTreeSet::from_iter(NotificationRule::all_of(&document)?.into_iter().map(|rule| rule.queue));
    let caller = request.caller()?;
    let change = match request.store().author(&caller.identity) {
        _ if queues.is_empty() => BucketChange::Document(Setting::Notifications, None),
        Some(author) => BucketChange::NotificationsOfUser(document, author.clone()),
        None => BucketChange::Document(Setting::Notifications, Some(document)),
    };
    for queue in &queues {
        // Events reveal the names of objects.
        caller.check(Action::Read, &request.bucket)?;
        caller
            .identity
            .permissions()
            .check(Action::Append, Resource::named(ResourceKind::Queue, queue.as_bytes()))?;
    }
    if request.is_flag_set("x-amz-skip-destination-validation") {
        queues.clear();
    }
    let deliveries = &request.service.deliveries;
    for queue in &queues {
        deliveries.test_queue(queue, &request.bucket, None).await?;
    }
    let reply = request.change_bucket(change, 200).await?;
    for queue in &queues {
        // The configuration is stored, so the request must not fail.
        drop(deliveries.test_queue(queue, &request.bucket, Some(test_message(request))).await);
    }
    Ok(reply)
}

pub(crate) async fn delete_setting(request: &mut S3Request<'_>, setting: Setting) -> Result<S3Reply> {
    check_grants(request, setting, true)?;
    request.change_bucket(BucketChange::Document(setting, None), 204).await
}

/// For an unsupported setting whose default on AWS is an empty document.
pub(crate) async fn get_empty(request: &mut S3Request<'_>, root: &'static str) -> Result<S3Reply> {
    request.find_bucket().await?;
    Ok(S3Reply::xml(&element(root)))
}

pub(crate) async fn get_payer(request: &mut S3Request<'_>) -> Result<S3Reply> {
    request.find_bucket().await?;
    Ok(S3Reply::xml(&element("RequestPaymentConfiguration").with("Payer", "BucketOwner")))
}

/// For an unsupported setting whose default on AWS is an error.
pub(crate) async fn get_absent(request: &mut S3Request<'_>, code: Code) -> Result<S3Reply> {
    request.find_bucket().await?;
    Err(code.into())
}

pub(crate) async fn delete_absent(request: &mut S3Request<'_>) -> Result<S3Reply> {
    request.find_bucket().await?;
    Ok(S3Reply::new(204))
}
