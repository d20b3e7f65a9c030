//! The retention and the legal hold of a version, in documents and in headers.

use elastickv_access::{Action, CallEffect};
use jiff::Timestamp;

use super::SETTING_BYTES;
use crate::error::{Code, Error, Result};
use crate::request::{S3Reply, S3Request, exact_time};
use crate::settings::{Retention, RetentionMode, VersionLock};
use crate::storage::{ChangeObject, GetShardSettings, ObjectChange};
use crate::xml::{element, malformed};

const MODE: &str = "x-amz-object-lock-mode";
const DATE: &str = "x-amz-object-lock-retain-until-date";
const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";

fn hold_text(is_on: bool) -> &'static str {
    if is_on { "ON" } else { "OFF" }
}

fn parse_hold(text: &str) -> Option<bool> {
    [true, false].into_iter().find(|is_on| hold_text(*is_on) == text)
}

fn parse_date(request: &S3Request<'_>, name: &str, text: &str) -> Result<u64> {
    let invalid = |problem| Error::argument(name, text, format!("The retain until date must be {problem}"));
    // Clients use this day for "forever". The times of the library end one day earlier.
    let date = if text.starts_with("9999-12-31T") { Ok(Timestamp::MAX) } else { text.trim().parse() };
    let date = date.map_err(|_| invalid("provided in ISO 8601 format"))?;
    let until_ms = u64::try_from(date.as_millisecond()).unwrap_or(0);
    if until_ms > request.service.wall_ms() { Ok(until_ms) } else { Err(invalid("in the future!")) }
}

async fn require_object_lock(request: &S3Request<'_>) -> Result<()> {
    request.read(GetShardSettings(request.object().shard())).await?.require_object_lock()
}

/// The lock that the headers of an upload ask for.
pub(crate) async fn of_upload(request: &S3Request<'_>) -> Result<VersionLock> {
    let retention = match (request.header(MODE), request.header(DATE)) {
        (None, None) => None,
        (Some(mode), Some(date)) => Some(Retention {
            mode: RetentionMode::parse(mode)
                .ok_or_else(|| Error::argument(MODE, mode, "Unknown wormMode directive."))?,
            until_ms: parse_date(request, DATE, date)?,
        }),
        _ => return Err(Code::InvalidArgument.with(format!("{DATE} and {MODE} must both be supplied"))),
    };
    let hold = |text| {
        parse_hold(text)
            .ok_or_else(|| Error::argument(LEGAL_HOLD, text, "Legal Hold must be either of 'ON' or 'OFF'"))
    };
    let lock = VersionLock { retention, legal_hold: request.header(LEGAL_HOLD).map(hold).transpose()? };
    if lock.is_set() {
        require_object_lock(request).await?;
    }
    Ok(lock)
}

pub fn describe(reply: S3Reply, VersionLock { retention, legal_hold }: VersionLock) -> S3Reply {
    reply
        .header_if(MODE, retention.map(|retention| retention.mode))
        .header_if(DATE, retention.map(|retention| exact_time(retention.until_ms)))
        .header_if(LEGAL_HOLD, legal_hold.map(hold_text))
}

async fn find(request: &S3Request<'_>) -> Result<VersionLock> {
    require_object_lock(request).await?;
    Ok(request.find_object(false).await?.object.attributes.lock)
}

async fn change(request: &S3Request<'_>, change: ObjectChange) -> Result<S3Reply> {
    Ok(S3Reply::new(200)
        .version(request.write(ChangeObject(request.object(), request.version()?, change)).await?))
}

pub(crate) async fn get_retention(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let Retention { mode, until_ms } =
        find(request).await?.retention.ok_or(Code::NoSuchObjectLockConfiguration)?;
    Ok(S3Reply::xml(&element("Retention").with("Mode", mode).with("RetainUntilDate", exact_time(until_ms))))
}

/// An empty document removes the retention.
pub(crate) async fn put_retention(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let document = request.read_xml("Retention", SETTING_BYTES).await?;
    let mut new = None;
    if !document.allow_only(&["Mode", "RetainUntilDate"])?.children.is_empty() {
        new = Some(Retention {
            mode: RetentionMode::parse(document.required("Mode")?).ok_or_else(malformed)?,
            until_ms: parse_date(request, "RetainUntilDate", document.required("RetainUntilDate")?)?,
        });
    }
    change(
        request,
        ObjectChange::Retention { new, bypasses_governance: request.bypasses_governance(&request.key) },
    )
    .await
}

pub(crate) async fn get_legal_hold(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let is_on = find(request).await?.legal_hold.ok_or(Code::NoSuchObjectLockConfiguration)?;
    Ok(S3Reply::xml(&element("LegalHold").with("Status", hold_text(is_on))))
}

pub(crate) async fn put_legal_hold(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let document = request.read_xml("LegalHold", SETTING_BYTES).await?;
    let is_on = parse_hold(document.required("Status")?).ok_or_else(malformed)?;
    if let Some(audit) = &mut *request.audit.lock() {
        audit.extend_subject(format!("hold {}", hold_text(is_on)));
    }
    if !is_on {
        request.check_object(Action::Manage, &request.key)?;
        request.announce(CallEffect::Changes).await?;
    }
    change(request, ObjectChange::LegalHold(is_on)).await
}
