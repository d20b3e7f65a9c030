//! Access control lists. A list can only be `private` or `public-read`.

use std::borrow::Cow;

use elastickv_access::Action;
use elastickv_aws::ACCOUNT;

use super::SETTING_BYTES;
use crate::error::{Error, Result};
use crate::request::{S3Reply, S3Request};
use crate::storage::{BucketChange, ChangeObject, ObjectChange};
use crate::xml::{Element, element, malformed};

/// A cluster has only one owner.
const OWNER_ID: &str = "656c61737469636b76656c61737469636b76656c61737469636b76656c617374";
const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

pub fn owner(name: impl Into<Cow<'static, str>>) -> Element {
    element(name).with("ID", OWNER_ID).with("DisplayName", ACCOUNT)
}

fn unsupported() -> Error {
    Error::unsupported("this ACL; use private or public-read")
}

/// Whether the header `x-amz-acl` asks for public reads.
pub fn is_public(request: &S3Request<'_>) -> Result<bool> {
    match request.header("x-amz-acl") {
        None | Some("private" | "bucket-owner-read" | "bucket-owner-full-control") => Ok(false),
        Some("public-read") => Ok(true),
        Some("public-read-write" | "authenticated-read" | "aws-exec-read" | "log-delivery-write") => {
            Err(unsupported())
        }
        Some(other) => Err(Error::argument("x-amz-acl", other, "The ACL is not valid.")),
    }
}

/// Only a user that may manage and read an object may publish it.
pub(crate) async fn check_publication(request: &S3Request<'_>) -> Result<()> {
    request.begin_publication().await?;
    request.check_object(Action::Manage, &request.key)?;
    request.check_object(Action::Read, &request.key)?;
    request.find_bucket().await?.check_public_acl()
}

/// Reads the new ACL from the body, or else from the header `x-amz-acl`.
async fn asks_for_public_reads(request: &mut S3Request<'_>) -> Result<bool> {
    let Some(policy) = request.read_optional_xml("AccessControlPolicy", SETTING_BYTES).await? else {
        request.header("x-amz-acl").ok_or_else(malformed)?;
        return is_public(request);
    };
    let mut is_public = false;
    for grant in policy.find("AccessControlList").ok_or_else(malformed)?.all("Grant") {
        let grantee = grant.find("Grantee").ok_or_else(malformed)?;
        if grantee.text_of("URI") == Some(ALL_USERS) && grant.required("Permission")? == "READ" {
            is_public = true;
        } else if grantee.text_of("ID") != Some(OWNER_ID) {
            return Err(unsupported());
        }
    }
    Ok(is_public)
}

fn reply(is_public: bool) -> S3Reply {
    let grantee =
        |kind| format!(r#"Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{kind}""#);
    let grant = |grantee, permission| element("Grant").child(grantee).with("Permission", permission);
    let everyone = is_public.then(|| grant(element(grantee("Group")).with("URI", ALL_USERS), "READ"));
    let list = element("AccessControlList")
        .child(grant(owner(grantee("CanonicalUser")), "FULL_CONTROL"))
        .children(everyone);
    S3Reply::xml(&element("AccessControlPolicy").child(owner("Owner")).child(list))
}

pub(crate) async fn get_of_bucket(request: &mut S3Request<'_>) -> Result<S3Reply> {
    Ok(reply(request.find_bucket().await?.is_listable))
}

pub(crate) async fn put_of_bucket(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let is_public = asks_for_public_reads(request).await?;
    if is_public {
        request.begin_publication().await?;
        request.caller()?.check(Action::Read, &request.bucket)?;
    }
    request.change_bucket(BucketChange::Listable(is_public), 200).await
}

pub(crate) async fn get_of_object(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let found = request.find_object(false).await?;
    Ok(reply(found.object.attributes.is_public).version(found.version))
}

pub(crate) async fn put_of_object(request: &mut S3Request<'_>) -> Result<S3Reply> {
    let is_public = asks_for_public_reads(request).await?;
    if is_public {
        check_publication(request).await?;
    }
    let change = ChangeObject(request.object(), request.version()?, ObjectChange::Public(is_public));
    Ok(S3Reply::new(200).version(request.write(change).await?))
}
