//! Uploads from HTML forms. The owner of an access key signs a policy, which limits what the form may upload.
//!
//! The signature covers only the policy. So each field of the form must match a condition of the policy. The fields
//! precede the file, which lets the node authorize the request before it stores any data.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use elastickv_aws::S3Signature;
use http::HeaderMap;
use jiff::Timestamp;
use serde_json::Value as Json;

use super::writes;
use crate::access::RequiredGrant;
use crate::error::{Code, Error, Result};
use crate::request::{S3Reply, S3Request, check_key, quoted_etag, url_encoded};
use crate::settings::{EventKind, MAX_OBJECT_TAGS, parse_tags};
use crate::storage::FoundObject;
use crate::xml::{Element, element};

/// A policy need not name these fields.
const FREE_FIELDS: [&str; 5] = ["awsaccesskeyid", "bucket", "policy", "signature", "x-amz-signature"];

/// The names are in lower case.
type FormFields = BTreeMap<String, String>;

pub(crate) async fn post(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let content_type = request.header("content-type").ok_or(Code::MalformedPOSTRequest)?.to_owned();
    let mut fields = request.payload.read_form(&content_type).await?;
    request.key = fields
        .get("key")
        .cloned()
        .ok_or_else(|| Error::argument("key", "", "Bucket POST must contain a field named 'key'."))?;
    check_key(&request.key)?;
    fields.insert("bucket".to_owned(), request.bucket.clone());
    request.payload.size_limits = check_policy(&fields, request.service.port.clock.unix_ms())?;
    let (caller, _) = request.authenticate(&S3Signature::of_form(&fields)?)?;
    request.caller = Some(caller);
    request.authorize(RequiredGrant::Upload)?;

    replace_headers(request, &fields)?;
    request.prepare().await?;
    let stored = writes::put_body(request, EventKind::Post).await?;
    Ok(success_reply(request, &fields, &stored))
}

/// The policy does not cover the headers and the query of the request, so only the fields count.
fn replace_headers(request: &mut S3Request<'_>, fields: &FormFields) -> Result<()> {
    request.headers = HeaderMap::new();
    for (name, value) in fields {
        match name.as_str() {
            "acl" => request.add_header("x-amz-acl", value)?,
            "tagging" => {
                let tags = parse_tags(&Element::parse(value.as_bytes(), "Tagging")?, MAX_OBJECT_TAGS)?;
                let encoded = form_urlencoded::Serializer::new(String::new()).extend_pairs(tags).finish();
                request.add_header("x-amz-tagging", &encoded)?;
            }
            _ if name.starts_with("x-amz-") || writes::STORED_HEADERS.contains(&name.as_str()) => {
                request.add_header(name, value)?
            }
            _ => {}
        }
    }
    Ok(())
}

/// The form chooses between a redirect and a status.
fn success_reply(request: &S3Request<'_>, fields: &FormFields, stored: &FoundObject) -> S3Reply {
    let etag = quoted_etag(&stored.object.etag);
    let key = url_encoded(&request.key);
    let location = format!("{}{key}", request.bucket_url);
    let redirect = fields.get("success_action_redirect").or(fields.get("redirect"));
    if let Some(url) = redirect.filter(|url| url.starts_with("http") && !url.contains(char::is_control)) {
        let separator = if url.contains('?') { '&' } else { '?' };
        let target =
            format!("{url}{separator}bucket={}&key={key}&etag={}", request.bucket, url_encoded(&etag));
        return writes::describe(request, S3Reply::new(303), stored).header("location", target);
    }
    let reply = match fields.get("success_action_status").map(String::as_str) {
        Some("200") => S3Reply::new(200),
        Some("201") => {
            let result = element("PostResponse").with("Location", &location).with("Bucket", &request.bucket);
            S3Reply::xml(&result.with("Key", &request.key).with("ETag", etag)).status(201)
        }
        _ => S3Reply::new(204),
    };
    writes::describe(request, reply, stored).header("location", location)
}

/// Checks the fields against the policy. Returns the least and the greatest size of the file.
fn check_policy(fields: &FormFields, now_ms: u64) -> Result<(u64, u64)> {
    let denied = |reason: String| Code::AccessDenied.with(format!("Invalid according to Policy: {reason}"));
    let encoded = fields.get("policy").ok_or(Code::AccessDenied)?;
    let text = BASE64_STANDARD.decode(encoded).map_err(|_| Code::InvalidPolicyDocument)?;
    let policy: Json = serde_json::from_slice(&text).map_err(|_| Code::InvalidPolicyDocument)?;
    let expiration = policy.get("expiration").and_then(|time| time.as_str()?.parse::<Timestamp>().ok());
    if expiration.ok_or(Code::InvalidPolicyDocument)?.as_millisecond() < now_ms.cast_signed() {
        return Err(denied("Policy expired.".to_owned()));
    }
    let mut min_size = 0;
    let mut max_size = u64::MAX;
    let mut named = BTreeSet::from(FREE_FIELDS.map(str::to_owned));
    for condition in policy.get("conditions").and_then(Json::as_array).ok_or(Code::InvalidPolicyDocument)? {
        let mut comparisons = Vec::new();
        match (condition.as_object(), condition.as_array().map(Vec::as_slice)) {
            (Some(members), _) => {
                comparisons.extend(members.iter().map(|(name, value)| ("eq", name.as_str(), value)))
            }
            (_, Some([kind, min, max])) if kind == "content-length-range" => {
                min_size = parse_size(min)?.max(min_size);
                max_size = parse_size(max)?.min(max_size);
            }
            (_, Some([Json::String(kind), Json::String(name), value])) => {
                comparisons.push((kind, name, value))
            }
            _ => return Err(Code::InvalidPolicyDocument.into()),
        }
        for (kind, name, expected) in comparisons {
            let name = name.trim_start_matches('$').to_ascii_lowercase();
            if !field_matches(fields, &name, kind, expected)? {
                return Err(denied(format!("Policy Condition failed: {condition}")));
            }
            named.insert(name);
        }
    }
    match fields.keys().find(|name| !named.contains(*name) && !name.starts_with("x-ignore-")) {
        Some(name) => Err(denied(format!("Extra input fields: {name}"))),
        None => Ok((min_size, max_size)),
    }
}

fn parse_size(json: &Json) -> Result<u64> {
    let size = json.as_u64().or_else(|| json.as_str()?.parse().ok());
    Ok(size.ok_or(Code::InvalidPolicyDocument)?)
}

/// A missing field counts as empty.
fn field_matches(fields: &FormFields, name: &str, operator: &str, expected: &Json) -> Result<bool> {
    let found = fields.get(name).map_or("", String::as_str);
    let expected = expected.as_str().ok_or(Code::InvalidPolicyDocument)?;
    match operator.to_ascii_lowercase().as_str() {
        "eq" => Ok(found == expected),
        // A browser uses the last type of a list.
        "starts-with" if name == "content-type" => {
            Ok(found.split(',').all(|item| item.trim().starts_with(expected)))
        }
        "starts-with" => Ok(found.starts_with(expected)),
        _ => Err(Code::InvalidPolicyDocument.into()),
    }
}
