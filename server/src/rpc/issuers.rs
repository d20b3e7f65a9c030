//! The calls of `Users` about trusted issuers.

use elastickv_access::{CallEffect, IssuerSettings, Subject, TokenPattern};
use elastickv_proto::v1;
use elastickv_proto::v1::change_issuer_request::Change;
use elastickv_store::{IssuerChange, ListedIssuer, MappingTarget, UserError, UsersDraft};
use elastickv_types::ErrorReason;
use tonic::{Response, Status};

use super::RpcResult;
use super::users::texts;
use crate::error_response::ErrorResponse;
use crate::issuer_keys;
use crate::listener::{Caller, previewed};
use crate::node::Node;

const USUAL_MAX_SESSION_SECONDS: u32 = 3600;

pub(super) async fn list(node: &Node) -> Result<Vec<v1::Issuer>, Status> {
    let issuers = node.store.users().list_issuers().await.map_err(|error| node.refusal(error))?;
    Ok(issuers.into_iter().map(issuer_message).collect())
}

pub(super) async fn parse_change(
    node: &Node,
    draft: &UsersDraft,
    request: v1::ChangeIssuerRequest,
) -> Result<IssuerChange, Status> {
    let refusal = |error| node.user_refusal(error);
    Ok(match request.change.ok_or_else(|| ErrorResponse::malformed("the request contains no change"))? {
        Change::Set(settings) => prepare(node, draft, &request.name, settings).await?,
        Change::Remove(_) => IssuerChange::Remove,
        Change::Map(v1::TokenMapping { pattern, user, roles }) => {
            let pattern = parse_pattern(pattern.unwrap_or_default()).map_err(refusal)?;
            IssuerChange::Map(pattern, MappingTarget::parse(user, &roles).map_err(refusal)?)
        }
        Change::Unmap(pattern) => IssuerChange::Unmap(parse_pattern(pattern).map_err(refusal)?),
        Change::Rotate(_) => IssuerChange::Rotate,
    })
}

pub(super) async fn change(
    node: &Node,
    caller: &Caller,
    request: v1::ChangeIssuerRequest,
) -> RpcResult<v1::ChangeIssuerResponse> {
    let refusal = |error| node.user_refusal(error);
    let name = request.name.clone();
    let draft = node.draft_of_users().await?;
    let change = parse_change(node, &draft, request).await?;
    caller.announce(&node.store, CallEffect::Changes, subject(&name, &change)).await?;
    if caller.is_preview {
        draft.change_issuer(&name, &change).map_err(refusal)?;
        return Ok(previewed(&[]));
    }
    let done = node.store.users().change_issuer(&name, &change).await.map_err(refusal)?;
    // The change is made, so a failure of this read must not look like a refusal.
    let issuer = list(node).await.unwrap_or_default().into_iter().find(|issuer| issuer.name == name);
    Ok(Response::new(v1::ChangeIssuerResponse {
        issuer,
        changed: done.has_changed,
        unconfirmed_members: texts(done.unconfirmed),
        encrypted: node.store.encrypts_new_data(),
        authenticates: node.store.access().requires_authentication(),
    }))
}

async fn prepare(
    node: &Node,
    draft: &UsersDraft,
    name: &str,
    settings: v1::IssuerSettings,
) -> Result<IssuerChange, Status> {
    let v1::IssuerSettings { url, ca, max_session_seconds: seconds } = settings;
    let max_session_seconds = if seconds == 0 { USUAL_MAX_SESSION_SECONDS } else { seconds };
    let settings = IssuerSettings { url, ca, max_session_seconds };
    let stored = draft.prepare_issuer(name, &settings);
    let keys = match stored.map_err(|error| node.user_refusal(error))? {
        Some(keys) => keys,
        None => issuer_keys::fetch(&settings)
            .await
            .map_err(|cause| ErrorResponse::precondition(ErrorReason::IssuerUnreachable, cause))?,
    };
    Ok(IssuerChange::Set(settings, keys))
}

fn subject(name: &str, change: &IssuerChange) -> Subject {
    let issuer = |verb: &str| Subject::from(verb).and(Subject::named("issuer", name));
    match change {
        IssuerChange::Set(settings, _) => issuer("set").and(&settings.url),
        IssuerChange::Remove => issuer("remove"),
        IssuerChange::Map(pattern, target) => {
            let target = match target {
                MappingTarget::User(user) => Subject::resource(&format!("user:{user}")),
                MappingTarget::Roles(roles) => format!("role:{}", texts(roles).join(",")).into(),
            };
            issuer("map").and(format!("{pattern} to")).and(target)
        }
        IssuerChange::Unmap(pattern) => issuer("unmap").and(pattern.to_string()),
        IssuerChange::Rotate => issuer("rotate"),
    }
}

fn parse_pattern(v1::TokenPattern { audience, claims }: v1::TokenPattern) -> Result<TokenPattern, UserError> {
    let pattern = TokenPattern { audience, claims: claims.into_iter().collect() };
    pattern.check().map(|()| pattern).map_err(UserError::InvalidIssuer)
}

pub(super) fn issuer_message(ListedIssuer { issuer, mappings }: ListedIssuer) -> v1::Issuer {
    let mapping = |(TokenPattern { audience, claims }, target)| {
        let pattern = Some(v1::TokenPattern { audience, claims: claims.into_iter().collect() });
        match target {
            MappingTarget::User(user) => v1::TokenMapping { pattern, user, roles: Vec::new() },
            MappingTarget::Roles(roles) => {
                v1::TokenMapping { pattern, user: String::new(), roles: texts(roles) }
            }
        }
    };
    let IssuerSettings { url, ca, max_session_seconds } = issuer.settings;
    v1::Issuer {
        name: issuer.name,
        settings: Some(v1::IssuerSettings { url, ca, max_session_seconds }),
        mappings: mappings.into_iter().map(mapping).collect(),
        key_ids: issuer.keys.ids(),
    }
}
