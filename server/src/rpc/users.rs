//! `Users`: the users of the cluster, and their grants.

use std::num::NonZeroU32;
use std::time::Duration;

use elastickv_access::{Action, CallEffect, Resource, Role, Subject, User, UserLimits};
use elastickv_proto::v1;
use elastickv_proto::v1::change_user_request::Change;
use elastickv_proto::v1::users_server::Users;
use elastickv_store::{
    ChangedUser, Privileges, SuppliedAccessKey, UserChange, UserDefinition, UserError, UsersDraft,
};
use elastickv_types::ErrorReason;
use tonic::{Code, Request, Response, Status};

use super::RpcResult;
use crate::error_response::ErrorResponse;
use crate::listener::{Caller, ConnectionInfo, CredentialExpiry, previewed};
use crate::node::Node;

const PAGE_USERS: usize = 500;
/// Of past ends, and of future ends.
const LISTED_EXPIRIES: usize = 100;

pub(super) fn texts<T: ToString>(items: impl IntoIterator<Item = T>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

/// Also returns the words for the audit log.
pub(super) fn parse_change(change: Change) -> Result<(UserChange, &'static str, Vec<String>), UserError> {
    Ok(match change {
        Change::Add(v1::change_user_request::Add {
            privileges: given,
            certificate,
            access_key,
            lifetime_ms,
        }) => {
            let privileges = Privileges::parse(&given)?;
            let lifetime = Duration::from_millis(lifetime_ms);
            (UserChange::Add { privileges, certificate, access_key, lifetime }, "add", given)
        }
        Change::Set(set) => {
            let access_key = match (set.access_key, set.access_key_id, set.secret_access_key) {
                (false, ..) => SuppliedAccessKey::None,
                (true, id, secret) if id.is_empty() && secret.is_empty() => SuppliedAccessKey::Unchanged,
                (true, id, secret) => SuppliedAccessKey::Given { id, secret },
            };
            let definition = UserDefinition {
                privileges: Privileges::parse(&set.privileges)?,
                certificate: set.certificate,
                limits: UserLimits {
                    connections: NonZeroU32::new(set.max_connections),
                    requests_per_second: NonZeroU32::new(set.max_requests_per_second),
                },
                lifetime: Duration::from_millis(set.lifetime_ms),
                token: Some(set.token).filter(|token| !token.is_empty()),
                access_key,
                keep_old: Duration::from_millis(set.keep_old_ms),
            };
            (UserChange::Set(definition), "set", set.privileges)
        }
        Change::Remove(_) => (UserChange::Remove, "remove", Vec::new()),
        Change::Grant(it) => (UserChange::Grant(Privileges::parse(&it.privileges)?), "grant", it.privileges),
        Change::Revoke(it) => {
            (UserChange::Revoke(Privileges::parse(&it.privileges)?), "revoke", it.privileges)
        }
        Change::Rotate(it) => {
            let keep_old = Duration::from_millis(it.keep_old_ms);
            let lifetime = it.lifetime_ms.map(Duration::from_millis);
            (UserChange::Rotate { access_key: it.access_key, keep_old, lifetime }, "rotate", Vec::new())
        }
        Change::Limit(it) => {
            let (connections, requests_per_second) = (it.max_connections, it.max_requests_per_second);
            (UserChange::Limit { connections, requests_per_second }, "limit", Vec::new())
        }
    })
}

fn expiry_message(expiry: &CredentialExpiry) -> v1::list_expiries_response::Expiry {
    let CredentialExpiry { name, in_access_file, expires_ms } = expiry;
    v1::list_expiries_response::Expiry {
        name: name.clone(),
        in_access_file: *in_access_file,
        expires_ms: *expires_ms,
    }
}

impl Node {
    pub(super) fn user_refusal(&self, error: UserError) -> Status {
        let text = error.to_string();
        match error {
            UserError::Unknown(_) => {
                ErrorResponse::new(Code::NotFound, ErrorReason::UnknownUser, text).into()
            }
            UserError::Exists(_) => {
                ErrorResponse::new(Code::AlreadyExists, ErrorReason::UserExists, text).into()
            }
            UserError::Invalid(_) => ErrorResponse::bad_request(ErrorReason::BadGrant, text).into(),
            UserError::LastAdministrator(_) => {
                ErrorResponse::precondition(ErrorReason::LastAdministrator, text).into()
            }
            UserError::UnusableSecret(_) => ErrorResponse::bad_request(ErrorReason::BadSecret, text).into(),
            UserError::UnknownIssuer(_) => {
                ErrorResponse::new(Code::NotFound, ErrorReason::UnknownIssuer, text).into()
            }
            UserError::InvalidIssuer(_) => ErrorResponse::bad_request(ErrorReason::BadIssuer, text).into(),
            UserError::Store(error) => self.refusal(error),
        }
    }

    pub(super) async fn draft_of_users(&self) -> Result<UsersDraft, Status> {
        self.store.users().draft().await.map_err(|error| self.refusal(error))
    }

    pub(super) fn user_message(&self, user: &User) -> v1::User {
        let old_until = user.old_secrets.as_ref().map(|old| old.expires_ms);
        v1::User {
            name: user.name.clone(),
            roles: texts(&user.roles),
            grants: texts(&user.grants),
            certificate: user.accepts_certificate,
            access_key_id: user.secrets.access_key_id().unwrap_or_default().to_owned(),
            max_connections: user.limits.connections.map_or(0, NonZeroU32::get),
            max_requests_per_second: user.limits.requests_per_second.map_or(0, NonZeroU32::get),
            created_ms: user.created_ms,
            scripts_suspended: user.are_scripts_suspended,
            secrets_created_ms: user.secrets.created_ms,
            secrets_expire_ms: user.secrets.expires_ms.unwrap_or(0),
            old_secrets_until_ms: old_until.filter(|until| *until > self.clock.unix_ms()).unwrap_or(0),
        }
    }
}

impl Users for Node {
    async fn list_users(&self, request: Request<v1::ListUsersRequest>) -> RpcResult<v1::ListUsersResponse> {
        let v1::ListUsersRequest { name, after } = request.into_inner();
        let all = match name.as_str() {
            "" => self.store.users().list().await.map_err(|error| self.refusal(error))?,
            name => vec![self.store.users().get(name).await.map_err(|error| self.user_refusal(error))?],
        };
        let page = all.iter().filter(|user| user.name > after).take(PAGE_USERS);
        let users: Vec<_> = page.map(|user| self.user_message(user)).collect();
        let next = users.get(PAGE_USERS - 1).map_or_default(|last| last.name.clone());
        Ok(Response::new(v1::ListUsersResponse { users, next }))
    }

    async fn change_user(
        &self,
        request: Request<v1::ChangeUserRequest>,
    ) -> RpcResult<v1::ChangeUserResponse> {
        let (caller, v1::ChangeUserRequest { name, change }) = Caller::with_message(request);
        let change = change.ok_or_else(|| ErrorResponse::malformed("the request contains no change"))?;
        let (change, verb, privileges) = parse_change(change).map_err(|error| self.user_refusal(error))?;
        let mut subject = Subject::from(verb).and(Subject::named("user", &name));
        for privilege in privileges {
            subject = subject.and(match privilege.split_once('=') {
                Some((actions, resource)) => self.conceal(resource).await.with_prefix(&format!("{actions}=")),
                None => privilege.into(),
            });
        }
        caller.announce(&self.store, CallEffect::Changes, subject).await?;
        if caller.is_preview {
            self.draft_of_users()
                .await?
                .change_user(&name, &change)
                .map_err(|error| self.user_refusal(error))?;
            return Ok(previewed(&[]));
        }
        let ChangedUser { user, has_changed, secrets, unconfirmed } =
            self.store.users().change(&name, &change).await.map_err(|error| self.user_refusal(error))?;
        let (token, secret_access_key) = secrets.map_or_default(|it| (it.token, it.secret_access_key));
        Ok(Response::new(v1::ChangeUserResponse {
            user: user.map(|user| self.user_message(&user)),
            changed: has_changed,
            token,
            secret_access_key: secret_access_key.unwrap_or_default(),
            unconfirmed_members: texts(unconfirmed),
            encrypted: self.store.encrypts_new_data(),
            authenticates: self.store.access().requires_authentication(),
        }))
    }

    async fn list_expiries(
        &self,
        request: Request<v1::ListExpiriesRequest>,
    ) -> RpcResult<v1::ListExpiriesResponse> {
        let own = self.authorizer.own_expiry(request.metadata().as_ref());
        let connection = request.extensions().get::<ConnectionInfo>();
        let own_certificate = connection.and_then(|info| info.certificate.as_ref()?.names.common.clone());
        let (caller, _) = Caller::with_message(request);
        let lists_all = caller.actor.has(Role::Admin);
        let expiries = if lists_all { self.authorizer.expiries() } else { Vec::new() };
        let past = expiries.partition_point(|expiry| expiry.expires_ms <= self.clock.unix_ms());
        let first = past.saturating_sub(LISTED_EXPIRIES);
        let all = expiries.iter().take(past + LISTED_EXPIRIES).skip(first).map(expiry_message).collect();
        let mut certificates = self.authorizer.certificate_expiries();
        certificates.retain(|client| lists_all && Some(&client.name) != own_certificate.as_ref());
        Ok(Response::new(v1::ListExpiriesResponse {
            own: own.as_ref().map(expiry_message),
            all,
            lists_all,
            certificates: certificates.iter().map(expiry_message).collect(),
        }))
    }

    async fn list_issuers(&self, _: Request<v1::ListIssuersRequest>) -> RpcResult<v1::ListIssuersResponse> {
        Ok(Response::new(v1::ListIssuersResponse { issuers: super::issuers::list(self).await? }))
    }

    async fn change_issuer(
        &self,
        request: Request<v1::ChangeIssuerRequest>,
    ) -> RpcResult<v1::ChangeIssuerResponse> {
        let (caller, request) = Caller::with_message(request);
        super::issuers::change(self, &caller, request).await
    }

    async fn check_access(
        &self,
        request: Request<v1::CheckAccessRequest>,
    ) -> RpcResult<v1::CheckAccessResponse> {
        let v1::CheckAccessRequest { name, action, resource } = request.into_inner();
        let invalid = |text| self.user_refusal(UserError::Invalid(text));
        let action: Action = action.parse().map_err(invalid)?;
        let is_about_scripts = resource == "scripts";
        let resource = Resource::parse(&resource).map_err(invalid)?;
        let user = self.store.users().get(&name).await.map_err(|error| self.user_refusal(error))?;
        let allowed_by = user.grants.iter().find(|grant| grant.allows(action, resource));
        let allowed_by = allowed_by.filter(|_| !(is_about_scripts && user.are_scripts_suspended));
        Ok(Response::new(v1::CheckAccessResponse {
            allowed_by: allowed_by.map_or_default(ToString::to_string),
            grants: texts(&user.grants),
        }))
    }
}
