//! Deletes objects and versions.
//!
//! `DeleteObjects` is not atomic. Each key has its own check of the grants, and its own result.

use std::collections::BTreeMap;

use elastickv_access::{Action, CallEffect};
use futures_util::future::join_all;

use super::LIST_BYTES;
use crate::access::finish_audit;
use crate::error::{Code, Error, Result};
use crate::events::EventOrigin;
use crate::request::{S3Reply, S3Request, check_key};
use crate::storage::{DeleteObjects, Deleted, Deletion, ObjectKey};
use crate::xml::{Element, element, malformed};

const MAX_KEYS: usize = 1000;

/// The deletion of a version cannot be undone, so it needs the grant `drop`.
fn check(
    request: &S3Request<'_>,
    key: &str,
    version: Option<&str>,
    if_match: Option<&str>,
) -> Result<Deletion> {
    check_key(key)?;
    request.check_object(if version.is_some() { Action::Drop } else { Action::Write }, key)?;
    Ok(Deletion {
        key: key.to_owned(),
        version: version.map(str::parse).transpose()?,
        if_match: if_match.map(str::to_owned),
        bypasses_governance: request.bypasses_governance(key),
    })
}

async fn run(request: &S3Request<'_>, deletions: Vec<Deletion>) -> Result<Vec<Result<Deleted>>> {
    let marker = request.service.port.random.bytes16();
    let results = request
        .write(DeleteObjects {
            bucket: request.bucket_id,
            deletions,
            marker,
            grace_ms: request.grace_ms(),
            is_bucket_full: request.check_quota(0).is_err(),
            origin: EventOrigin::of(request),
        })
        .await?;
    for backlog in results.iter().flatten().filter_map(|deleted| deleted.backlog.as_ref()) {
        request.service.deliveries.start(backlog);
    }
    Ok(results)
}

pub(crate) async fn delete(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let deletion = check(request, &request.key, request.parameter("versionId"), request.header("if-match"))?;
    let version = deletion.version;
    let Deleted { marker, .. } = run(request, vec![deletion]).await?.pop().ok_or(Code::InternalError)??;
    Ok(S3Reply::new(204).version(marker.or(version)).header_if("x-amz-delete-marker", marker.map(|_| true)))
}

/// Each group gets one command, so a group that is down fails only its own keys.
pub(crate) async fn delete_many(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let document = request.read_xml("Delete", LIST_BYTES).await?;
    let request = &*request;
    let objects = Vec::from_iter(document.all("Object"));
    if !(1..=MAX_KEYS).contains(&objects.len()) {
        return Err(malformed());
    }
    let is_quiet = document.value_of("Quiet")?.unwrap_or(false);
    let mut results = BTreeMap::new();
    let mut versions = Vec::new();
    let mut by_group = BTreeMap::<_, (Vec<usize>, Vec<Deletion>)>::new();
    for (index, object) in objects.iter().enumerate() {
        let key = object.allow_only(&["Key", "VersionId", "ETag"])?.required("Key")?;
        let version = object.text_of("VersionId").filter(|id| !id.is_empty());
        match check(request, key, version, object.text_of("ETag")) {
            Err(error) => {
                results.insert(index, Err(error));
            }
            Ok(deletion) => {
                versions.extend(deletion.version.map(|version| (index, key, version)));
                let shard = ObjectKey { bucket: request.bucket_id, key: key.to_owned() }.shard();
                let (indexes, deletions) = by_group.entry(request.service.group_of(shard)).or_default();
                indexes.push(index);
                deletions.push(deletion);
            }
        }
    }
    if results.values().any(|result| matches!(result, Err(Error { code: Code::AccessDenied, .. }))) {
        request.store().access().audit_refusal(
            &request.caller()?.identity,
            request.connection.address,
            request.operation.name,
        );
    }
    let mut audits = BTreeMap::new();
    // The first deletion that may override a lock gets an entry for the whole request.
    let announced =
        versions.iter().find(|(_, key, _)| request.bypasses_governance(key)).map(|(index, ..)| *index);
    for (index, key, version) in versions {
        let mut audit = request.new_audit(key, Some(version)).await?;
        if Some(index) == announced {
            request.store().journal().announce(&mut audit, CallEffect::Changes).await?;
        }
        audits.insert(index, audit);
    }
    let (indexes, deletions): (Vec<_>, Vec<_>) = by_group.into_values().unzip();
    let outcomes = join_all(deletions.into_iter().map(|deletions| run(request, deletions))).await;
    let failure = total_failure(&outcomes);
    for (indexes, outcome) in indexes.into_iter().zip(outcomes) {
        let outcome = outcome.unwrap_or_else(|error| vec![Err(error); indexes.len()]);
        results.extend(indexes.into_iter().zip(outcome));
    }
    for (index, result) in &results {
        if let Some(audit) = audits.remove(index) {
            finish_audit(audit, result);
        }
    }
    if let Some(error) = failure {
        return Err(error);
    }
    let shown =
        objects.into_iter().zip(results.into_values()).filter(|(_, result)| !is_quiet || result.is_err());
    Ok(S3Reply::xml(&element("DeleteResult").children(shown.map(|(object, result)| entry(object, result)))))
}

/// Returns one error if all commands have failed, because the SDKs retry only a request that has failed as a whole.
fn total_failure<T>(outcomes: &[Result<T>]) -> Option<Error> {
    let errors: Vec<&Error> = outcomes.iter().map(|outcome| outcome.as_ref().err()).collect::<Option<_>>()?;
    let mut total = Error::clone(errors.first()?);
    // If the outcome of one command is unknown, the outcome of the request is unknown.
    if errors.iter().any(|error| error.code == Code::InternalError) {
        total.code = Code::InternalError;
    }
    Some(total)
}

fn entry(object: &Element, result: Result<Deleted>) -> Element {
    let named = |name| {
        element(name)
            .with_some("Key", object.text_of("Key"))
            .with_some("VersionId", object.text_of("VersionId"))
    };
    match result {
        Ok(Deleted { marker, .. }) => named("Deleted")
            .with_some("DeleteMarker", marker.map(|_| true))
            .with_some("DeleteMarkerVersionId", marker),
        Err(error) => named("Error").with("Code", &error).with("Message", error.message),
    }
}
