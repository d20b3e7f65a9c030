//! `Audit`: reads, verifies and configures the journal.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{
    CallEffect, CallRecord, JournalChange, Record, RecordKind, SharingChange, SharingRules, Subject,
};
use elastickv_proto::v1::audit_server::Audit;
use elastickv_proto::v1::journal_entry::{Intent, Kind, Outcome, Summary};
use elastickv_proto::v1::{self, journal_status};
use elastickv_store::{Direction, JournalEntry, JournalFilter, JournalQuery, Link, Verification};
use elastickv_sys::periodic;
use elastickv_types::{ClusterId, ErrorReason, Timestamp};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tonic::{Request, Response, Status};

use super::RpcResult;
use crate::error_response::ErrorResponse;
use crate::listener::{Caller, previewed};
use crate::node::Node;

const LARGEST_USERS: usize = 5;
const MAX_EXPECTED_LINKS: usize = 1000;
const ACCESS_FILE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct AuditService {
    node: Arc<Node>,
}

fn link_message(link: Link) -> Option<v1::JournalLink> {
    (link.number > 0)
        .then(|| v1::JournalLink { number: link.number, hash: Bytes::copy_from_slice(&link.hash) })
}

fn entry_message((link, entry): (Link, JournalEntry)) -> v1::JournalEntry {
    let Record { time_ms, node, call, kind } = entry.record;
    let CallRecord { actor, user, address, call, subject, resources, request_id, reason } = call;
    let kind = match kind {
        RecordKind::Intent { restore_point } => {
            Kind::Intent(Intent { restore_point: restore_point.map_or(0, Timestamp::get) })
        }
        RecordKind::Outcome { intent, result } => {
            Kind::Outcome(Outcome { intent: intent.unwrap_or(0), result })
        }
        RecordKind::Summary { result, count } => Kind::Summary(Summary { result, count }),
    };
    v1::JournalEntry {
        link: link_message(link),
        time_ms,
        recorded_ms: entry.recorded_ms,
        node,
        actor,
        user,
        address,
        call,
        subject,
        resources,
        request_id,
        reason,
        kind: Some(kind),
    }
}

fn verification_message(verification: &Verification) -> v1::JournalVerification {
    v1::JournalVerification {
        finished: verification.is_finished,
        entries: verification.entries,
        oldest_ms: verification.oldest_ms,
        newest_call: link_message(verification.calls),
        newest_summary: link_message(verification.summaries),
        problems: verification.problems.clone(),
        expired: verification.expected.iter().map(|link| link.number).collect(),
    }
}

/// Records the access file at the start of the node and after each change, because it can add an administrator.
async fn record_access_file(node: Arc<Node>) {
    let Some(authentication) = node.authorizer.authentication() else { return };
    let mut recorded = None;
    loop {
        let file = authentication.access.load_full();
        if node.store.journal().is_enabled() && recorded.replace(file.digest) != Some(file.digest) {
            let subject = file.entries().fold(Subject::default(), |subject, (name, roles)| {
                let roles = Vec::from_iter(roles.iter().map(ToString::to_string)).join(",");
                subject.and(Subject::named("user", name)).and(format!("({roles})"))
            });
            node.store.journal().record(CallRecord::of_cluster("LoadAccessFile", subject), "Ok");
        }
        periodic::sleep(ACCESS_FILE_INTERVAL).await;
    }
}

impl Node {
    pub(super) fn own_journal(&self) -> Result<ClusterId, ErrorResponse> {
        let store = &self.store;
        if !store.access().requires_authentication() {
            let text = "this node identifies no client, so it keeps no journal";
            return Err(ErrorResponse::precondition(ErrorReason::NoJournal, text));
        }
        self.identity.cluster_id().filter(|_| store.journal().is_enabled()).ok_or_else(|| {
            ErrorResponse::new(
                tonic::Code::Unavailable,
                ErrorReason::NotReady,
                "this node does not belong to a cluster yet",
            )
        })
    }

    /// An invalid change can have any size, so it must not become an entry.
    pub(super) fn parse_journal_change(
        &self,
        v1::ConfigureJournalRequest { keep_ms, max_bytes, mark, unmark }: v1::ConfigureJournalRequest,
    ) -> Result<JournalChange, ErrorResponse> {
        self.own_journal()?;
        let change = JournalChange { keep: keep_ms.map(Duration::from_millis), max_bytes, mark, unmark };
        let mut settings = self.store.users().rules().journal.clone().unwrap_or_default();
        settings.apply(&change).map_err(|text| ErrorResponse::bad_request(ErrorReason::BadPolicy, text))?;
        Ok(change)
    }
}

pub(super) fn settings_message(rules: &SharingRules) -> v1::JournalSettings {
    let settings = rules.journal.clone().unwrap_or_default();
    v1::JournalSettings { keep_ms: settings.keep_ms, max_bytes: settings.max_bytes, marks: settings.marks() }
}

impl AuditService {
    pub fn start(node: &Arc<Node>) -> Self {
        if node.store.access().requires_authentication() {
            node.store.supervisor().start("access file", record_access_file(node.clone()));
        }
        Self { node: node.clone() }
    }

    /// An empty id means this cluster.
    async fn journal(&self, id: &str) -> Result<ClusterId, Status> {
        let own = self.node.own_journal()?;
        if id.is_empty() {
            return Ok(own);
        }
        let all =
            self.node.store.journal().rows().statuses().await.map_err(|error| self.node.refusal(error))?;
        let found = all.iter().map(|journal| journal.cluster).find(|cluster| id.parse() == Ok(*cluster));
        let text = "this cluster has no journal of a cluster with that id; `audit status` lists them";
        Ok(found.ok_or_else(|| ErrorResponse::bad_request(ErrorReason::InvalidEntry, text))?)
    }

    async fn settings(&self) -> Result<Option<v1::JournalSettings>, Status> {
        let rules = self.node.store.users().load_rules().await.map_err(|error| self.node.refusal(error))?;
        Ok(Some(settings_message(&rules)))
    }
}

impl Audit for AuditService {
    async fn list_journal(
        &self,
        request: Request<v1::ListJournalRequest>,
    ) -> RpcResult<v1::ListJournalResponse> {
        let request = request.into_inner();
        let cluster = self.journal(&request.cluster_id).await?;
        let journal = self.node.store.journal();
        if request.flush {
            journal.flush_all_members().await;
        }
        let v1::JournalFilter { since_ms, until_ms, user, resource, call, omit_summaries } =
            request.filter.unwrap_or_default();
        let until_ms = (until_ms > 0).then_some(until_ms);
        let query = JournalQuery {
            after: request.after,
            before: if request.before == 0 { u64::MAX } else { request.before },
            direction: if request.newest_first { Direction::Backward } else { Direction::Forward },
            filter: JournalFilter {
                since_ms,
                until_ms,
                user,
                resource,
                call,
                omits_summaries: omit_summaries,
            },
        };
        let page = journal.rows().list(cluster, &query).await.map_err(|error| self.node.refusal(error))?;
        Ok(Response::new(v1::ListJournalResponse {
            entries: page.entries.into_iter().map(entry_message).collect(),
            position: page.position.unwrap_or(0),
            more: page.has_more,
            highest: page.highest.unwrap_or(0),
        }))
    }

    type VerifyJournalStream = BoxStream<'static, Result<v1::JournalVerification, Status>>;

    async fn verify_journal(
        &self,
        request: Request<v1::VerifyJournalRequest>,
    ) -> RpcResult<Self::VerifyJournalStream> {
        let request = request.into_inner();
        let cluster = self.journal(&request.cluster_id).await?;
        let link =
            |link: &v1::JournalLink| Some(Link { number: link.number, hash: link.hash[..].try_into().ok()? });
        let expected = request.expected.iter().map(link).collect::<Option<Vec<_>>>();
        let expected = expected.filter(|links| links.len() <= MAX_EXPECTED_LINKS);
        let expected =
            expected.ok_or_else(|| ErrorResponse::malformed("expected at most 1000 hashes of 32 bytes"))?;
        let start = (self.node.clone(), Verification::expecting(expected));
        let pages = stream::try_unfold(start, move |(node, mut verification)| async move {
            if verification.is_finished {
                return Ok(None);
            }
            let checked = node.store.journal().rows().verify(cluster, &mut verification).await;
            checked.map_err(|error| node.refusal(error))?;
            Ok(Some((verification_message(&verification), (node, verification))))
        });
        Ok(Response::new(pages.boxed()))
    }

    async fn get_journal_status(
        &self,
        _: Request<v1::GetJournalStatusRequest>,
    ) -> RpcResult<v1::JournalStatus> {
        let own = self.node.own_journal()?;
        let rows = self.node.store.journal().rows();
        let statuses = rows.statuses().await.map_err(|error| self.node.refusal(error))?;
        let journals = statuses.into_iter().map(|status| journal_status::Journal {
            cluster_id: status.cluster.to_string(),
            restored: status.cluster != own,
            newest_call: link_message(status.head.calls.newest),
            call_bytes: status.head.calls.bytes,
            summary_bytes: status.head.summaries.bytes,
            oldest_call_ms: status.oldest_call_ms,
        });
        let mut usage = rows.usage(own).await.map_err(|error| self.node.refusal(error))?;
        usage.sort_by_key(|(_, bytes)| Reverse(*bytes));
        let largest = usage.into_iter().take(LARGEST_USERS);
        Ok(Response::new(v1::JournalStatus {
            settings: self.settings().await?,
            journals: journals.collect(),
            largest_users: largest.map(|(user, bytes)| journal_status::UserShare { user, bytes }).collect(),
        }))
    }

    async fn configure_journal(
        &self,
        request: Request<v1::ConfigureJournalRequest>,
    ) -> RpcResult<v1::ConfigureJournalResponse> {
        let (caller, request) = Caller::with_message(request);
        let change = self.node.parse_journal_change(request)?;
        let mut subject = Subject::default();
        if let Some(keep) = change.keep {
            subject = subject.and(format!("keep {}", humantime::format_duration(keep)));
        }
        if let Some(bytes) = change.max_bytes {
            subject = subject.and(format!("max-size {bytes}"));
        }
        for (verb, resources) in [("mark", &change.mark), ("unmark", &change.unmark)] {
            for resource in resources {
                subject = subject.and(verb).and(self.node.conceal(resource).await);
            }
        }
        caller.announce(&self.node.store, CallEffect::Changes, subject).await?;
        let change = SharingChange::Journal(change);
        if caller.is_preview {
            self.node
                .draft_of_users()
                .await?
                .change_rules(&change)
                .map_err(|error| self.node.rules_refusal(error))?;
            return Ok(previewed(&[]));
        }
        let done = self.node.change_rules(&change).await?;
        Ok(Response::new(v1::ConfigureJournalResponse {
            settings: self.settings().await?,
            changed: done.has_changed,
            unconfirmed_members: done.unconfirmed.iter().map(ToString::to_string).collect(),
        }))
    }
}
