//! `Sharing`: quotas, the switch for public data, and the ids of the audit log.

use elastickv_access::{Action, CallEffect, Identity, Resource, Role, SharingChange, Subject};
use elastickv_proto::v1;
use elastickv_proto::v1::change_sharing_request::Change;
use elastickv_proto::v1::sharing_server::Sharing;
use elastickv_store::{ChangedRules, UserError};
use elastickv_types::ErrorReason;
use tonic::{Request, Response, Status};

use super::RpcResult;
use crate::error_response::ErrorResponse;
use crate::listener::{Caller, previewed};
use crate::node::Node;
use crate::protocols::DataService;

/// A name with this many hexadecimal digits, and nothing else, is taken for an id.
const MIN_ID_DIGITS: usize = 48;
const KINDS: [&str; 7] = ["bucket", "channel", "kv", "object", "queue", "redis", "table"];

fn bad_resource(text: impl ToString) -> Status {
    ErrorResponse::bad_request(ErrorReason::BadResource, text.to_string()).into()
}

/// A stored size lets its reader test guesses of compressed values, so it is as secret as the data.
pub(super) fn may_see(actor: &Identity, resource: &str) -> bool {
    let as_grant = match resource.strip_prefix("redis/") {
        Some("*") => "redis:*".to_owned(),
        Some(_) => format!("{resource}:*"),
        None => resource.to_owned(),
    };
    let may_read =
        Resource::parse(&as_grant).is_ok_and(|resource| actor.permissions().allows(Action::Read, resource));
    actor.has(Role::Admin) || (actor.has(Role::Read) && may_read)
}

impl Node {
    /// A text such as `table:orders` as a subject. The audit log gets an id in place of the name.
    ///
    /// Without encryption, the disk shows the name anyway. An id would then create the secret for names too early.
    pub(super) async fn conceal(&self, resource: &str) -> Subject {
        let Some((kind, name)) = resource.split_once(':').filter(|_| self.store.encrypts_new_data()) else {
            return Subject::resource(resource);
        };
        // A revocation must work even if the group of the secret is down.
        let hasher = self.store.names().hasher().await;
        hasher.map_or_else(
            |_| Subject::concealed(resource, format!("{kind}:?")),
            |hasher| hasher.subject(kind, name),
        )
    }

    /// Also for the settings of the journal.
    pub(super) async fn change_rules(&self, change: &SharingChange) -> Result<ChangedRules, Status> {
        self.store.users().change_rules(change).await.map_err(|error| self.rules_refusal(error))
    }

    pub(super) fn rules_refusal(&self, error: UserError) -> Status {
        match error {
            UserError::Store(error) => self.refusal(error),
            invalid => bad_resource(invalid),
        }
    }
}

pub(super) fn parse_change(request: v1::ChangeSharingRequest) -> Result<SharingChange, ErrorResponse> {
    Ok(match request.change.ok_or_else(|| ErrorResponse::malformed("the request contains no change"))? {
        Change::AllowPublicData(is_allowed) => SharingChange::PublicData(is_allowed),
        Change::SetQuota(v1::Quota { resource, limit_bytes }) => {
            SharingChange::SetQuota(resource, limit_bytes)
        }
        Change::RemoveQuota(resource) => SharingChange::RemoveQuota(resource),
    })
}

impl Sharing for DataService {
    async fn list_quotas(
        &self,
        request: Request<v1::ListQuotasRequest>,
    ) -> RpcResult<v1::ListQuotasResponse> {
        let (caller, _) = Caller::with_message(request);
        let node = &self.node;
        let rules = node.store.users().load_rules().await.map_err(|error| node.refusal(error))?;
        let usage =
            node.quotas.usage(caller.actor.has(Role::Admin)).await.map_err(|error| node.refusal(error))?;
        let quotas = rules
            .quotas
            .iter()
            .filter(|(resource, _)| may_see(&caller.actor, resource))
            .map(|(resource, limit)| v1::Quota { resource: resource.clone(), limit_bytes: *limit });
        let resources =
            usage.into_iter().filter(|usage| may_see(&caller.actor, &usage.resource)).map(|usage| {
                v1::QuotaUsage {
                    resource: usage.resource,
                    id: usage.id,
                    limit_bytes: usage.limit,
                    used_bytes: usage.used,
                    age_ms: usage.age_ms,
                }
            });
        Ok(Response::new(v1::ListQuotasResponse { quotas: quotas.collect(), resources: resources.collect() }))
    }

    async fn change_sharing(
        &self,
        request: Request<v1::ChangeSharingRequest>,
    ) -> RpcResult<v1::ChangeSharingResponse> {
        let (caller, request) = Caller::with_message(request);
        let node = &self.node;
        let subject = match &request.change {
            Some(Change::AllowPublicData(is_allowed)) => {
                Subject::from(if *is_allowed { "allow" } else { "deny" }).and("public data")
            }
            Some(Change::SetQuota(v1::Quota { resource, limit_bytes })) => {
                Subject::from("set quota").and(node.conceal(resource).await).and(limit_bytes.to_string())
            }
            Some(Change::RemoveQuota(resource)) => {
                Subject::from("remove quota").and(node.conceal(resource).await)
            }
            None => Subject::default(),
        };
        let change = parse_change(request)?;
        caller.announce(&node.store, CallEffect::Changes, subject).await?;
        if caller.is_preview {
            node.draft_of_users().await?.change_rules(&change).map_err(|error| node.rules_refusal(error))?;
            return Ok(previewed(&[]));
        }
        let done = node.change_rules(&change).await?;
        let unconfirmed_members = done.unconfirmed.iter().map(ToString::to_string).collect();
        Ok(Response::new(v1::ChangeSharingResponse { changed: done.has_changed, unconfirmed_members }))
    }

    async fn resolve_resource(
        &self,
        request: Request<v1::ResolveResourceRequest>,
    ) -> RpcResult<v1::ResolveResourceResponse> {
        let text = request.into_inner().resource;
        let hasher = self.node.store.names().hasher().await.map_err(|error| self.node.refusal(error))?;
        if let Some(name) = hasher.reveal(&text) {
            return Ok(Response::new(v1::ResolveResourceResponse { name, id: text }));
        }
        let Some((kind, name)) =
            text.split_once(':').filter(|(kind, _)| KINDS.contains(kind) || kind.starts_with("redis/"))
        else {
            return Err(bad_resource(format!(
                "{text:?} is not a resource; use KIND:NAME or KIND:ID, such as table:orders"
            )));
        };
        if name.len() >= MIN_ID_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(bad_resource("this id is incomplete, or belongs to another cluster"));
        }
        Ok(Response::new(v1::ResolveResourceResponse { id: hasher.conceal(kind, name), name: text }))
    }
}
