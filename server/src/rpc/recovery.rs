//! `elastickv.v1.Recovery`: continues with the survivors after groups have lost their majority (ADR 85).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{CallEffect, CallRecord};
use elastickv_backup::{BackupState, Backups, ContainerKind};
use elastickv_consensus::LostRows;
use elastickv_proto::v1::recover_response::{Group, Range, Transaction};
use elastickv_proto::v1::recovery_server::Recovery;
use elastickv_proto::v1::{RecoverRequest, RecoverResponse};
use elastickv_ranges::{Assessment, LostWrites, RangesError};
use elastickv_repository::BackupError;
use elastickv_types::key_spaces::{
    DYNAMODB_DEFINITIONS, JOURNALS, NAME_SECRET, REDIS_CODE, REDIS_KEYS, RESERVED_PREFIX, S3_DIRECTORY,
    SQS_DIRECTORY, USERS,
};
use elastickv_types::{GroupId, NodeName, Span, SpanSet, Timestamp};
use tonic::{Request, Response};

use super::backup::{REDIS_DATABASES, known_backup};
use super::{RpcResult, wire};
use crate::listener::Caller;
use crate::node::Node;

const DIRECTORIES: [(ContainerKind, &[u8]); 3] = [
    (ContainerKind::Table, DYNAMODB_DEFINITIONS),
    (ContainerKind::Queue, SQS_DIRECTORY),
    (ContainerKind::Bucket, S3_DIRECTORY),
];

#[derive(Debug)]
pub struct RecoveryService {
    pub node: Arc<Node>,
    pub backups: Arc<Backups>,
}

impl RecoveryService {
    async fn plan(
        &self,
        lost: &BTreeSet<NodeName>,
        request: RecoverRequest,
    ) -> Result<RecoverResponse, RangesError> {
        // Without a leader of the control group, a node may be unable to open its other replicas.
        let mut assessment = self.node.balancer.assess(lost).await?;
        if !assessment.groups.contains_key(&GroupId::CONTROL) {
            assessment = self.node.balancer.assess_completely(lost).await?;
        }
        let mut names = known_names(&self.backups).await;
        let mut newest_backup = None;
        let mut backup_problem = String::new();
        let mut backup_names_unknown = false;
        if let Some(url) = request.backup_url.filter(|_| !assessment.lost_writes.is_empty()) {
            let [url, id] = [url, request.backup_id].map(|text| Some(text).filter(|text| !text.is_empty()));
            let until = (request.backup_until > 0).then_some(Timestamp::from_u64(request.backup_until));
            match self.backups.newest_backup(url, id.as_deref(), until).await {
                Ok(Some(backup)) => {
                    newest_backup = Some(known_backup(&BackupState::default(), &backup.known));
                    backup_names_unknown = backup.names.is_none();
                    for (kind, name, spans) in backup.names.into_iter().flatten() {
                        if let Some(known) = names.iter_mut().find(|known| known.kind == kind) {
                            known.names.push((name, spans));
                        }
                    }
                }
                Ok(None) => {}
                Err(error) => backup_problem = error.message,
            }
        }
        Ok(RecoverResponse {
            newest_backup,
            backup_problem,
            backup_names_unknown,
            ..report(assessment, &names)
        })
    }

    async fn run(
        &self,
        lost: &BTreeSet<NodeName>,
        request: &RecoverRequest,
    ) -> Result<RecoverResponse, RangesError> {
        let balancer = &self.node.balancer;
        let failed = |error: BackupError| RangesError::Failed(error.message);
        balancer.recover_control_group(lost).await?;
        let leader = balancer.leader().await?;
        let damaged = balancer.assess_completely(lost).await?.groups;
        self.backups
            .begin_recovery(damaged.values().any(|group| group.source.is_some()))
            .await
            .map_err(failed)?;
        balancer.recover_data_groups(lost).await?;
        self.backups.settle_restores().await.map_err(failed)?;
        let mut unowned = leader.unowned_keys().await?;
        if unowned.union(&leader.stale_keys().await?).contains(JOURNALS) {
            let text =
                "the journal has lost its majority, and may lack the last entries before this recovery";
            self.node.store.journal().record(CallRecord::of_cluster("RecoverJournal", text), "Ok");
        }
        leader.release_stale_keys(Timestamp::from_u64(request.backup_until)).await?;
        if request.declare_empty && !unowned.is_empty() {
            leader.assign(&std::mem::take(&mut unowned), leader.create_group_for_lost_keys().await?).await?;
        }
        let waiting = unowned.union(&leader.stale_keys().await?);
        if !waiting.contains(NAME_SECRET) {
            self.node.store.names().rescue().await?;
        }
        if waiting.is_empty() {
            self.backups.end_recovery().await.map_err(failed)?;
        }
        let ranges =
            unowned.iter().cloned().map(|Span { start, end }| Range { start, end, ..Range::default() });
        Ok(RecoverResponse {
            ranges: ranges.collect(),
            needs_restore: !waiting.is_empty(),
            ..RecoverResponse::default()
        })
    }
}

impl Recovery for RecoveryService {
    async fn recover(&self, request: Request<RecoverRequest>) -> RpcResult<RecoverResponse> {
        let (caller, request) = Caller::with_message(request);
        let subject = format!("lost: {}", request.lost_nodes.join(","));
        if request.dry_run {
            caller.set_subject(format!("dry run, {subject}"));
        } else {
            caller.announce(&self.node.store, CallEffect::Repairs, subject).await?;
        }
        let lost = request.lost_nodes.iter().map(|name| wire::node_name(name)).collect::<Result<_, _>>()?;
        let refusal = |error| match error {
            RangesError::Failed(cause) => self.node.ranges_refusal(RangesError::RecoveryRefused(cause)),
            other => self.node.ranges_refusal(other),
        };
        if request.dry_run {
            return Ok(Response::new(self.plan(&lost, request).await.map_err(refusal)?));
        }
        let response = self.run(&lost, &request).await;
        // A leader with a failing disk hands over as soon as another node is healthy. The caller then continues there.
        if matches!(response, Err(RangesError::Failed(_))) {
            self.node.balancer.leader().await.map_err(refusal)?;
        }
        Ok(Response::new(response.map_err(refusal)?))
    }
}

struct KnownNames {
    kind: ContainerKind,
    directory: &'static [u8],
    names: Vec<(String, SpanSet)>,
}

async fn known_names(backups: &Backups) -> Vec<KnownNames> {
    let mut names = Vec::new();
    for (kind, directory) in DIRECTORIES {
        names.push(KnownNames { kind, directory, names: backups.surviving_names(kind).await });
    }
    names
}

/// The keys, databases, tables, queues or buckets that a restore must select to replace these rows.
pub(super) async fn name_rows(backups: &Backups, lost: &LostRows) -> Vec<String> {
    const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
    let containers = tokio::time::timeout(LOOKUP_TIMEOUT, known_names(backups)).await.unwrap_or_default();
    let name = |key: &Bytes| match data_in(&Span::with_prefix(key), &containers).pop() {
        Some(name) => name,
        None if key.starts_with(RESERVED_PREFIX) => "rows of an unknown or deleted resource".to_owned(),
        None => format!("key {}", key.escape_ascii()),
    };
    let mut names = Vec::from_iter(lost.keys.iter().map(name));
    names.sort();
    names.dedup();
    names.extend(lost.has_more_keys.then(|| "more keys or resources".to_owned()));
    names
}

/// The keys of the adapters contain only hashes, so the bounds of a range tell an operator nothing.
fn data_in(span: &Span, containers: &[KnownNames]) -> Vec<String> {
    let has = |prefix: &[u8]| span.keys().overlaps(Span::with_prefix(prefix).keys());
    let mut data = Vec::new();
    let databases =
        Vec::from_iter((0..REDIS_DATABASES).filter(|number| has(&[REDIS_KEYS, &[*number]].concat())));
    match databases[..] {
        [] => {}
        [only] => data.push(format!("Redis database {only}")),
        [first, .., last] => data.push(format!("Redis databases {first} to {last}")),
    }
    data.extend(has(REDIS_CODE).then(|| "Redis scripts and functions".to_owned()));
    for KnownNames { kind, directory, names } in containers {
        let inside = names.iter().filter(|(_, spans)| spans.overlaps(span.keys()));
        data.extend(BTreeSet::from_iter(inside.map(|(name, _)| format!("{kind} {name}"))));
        data.extend(has(directory).then(|| format!("the list of {kind}s")));
    }
    data.extend(has(USERS).then(|| "the users".to_owned()));
    data
}

fn report(
    Assessment { groups, lost_writes, transactions, .. }: Assessment,
    names: &[KnownNames],
) -> RecoverResponse {
    let groups = groups.into_iter().map(|(id, damage)| Group {
        group_id: id.get(),
        source_node: damage.source.map_or_default(|name| name.to_string()),
    });
    let ranges = lost_writes.into_iter().map(|LostWrites { span, group, complete_up_to, newest }| Range {
        data: data_in(&span, names),
        newest: newest.get(),
        start: span.start,
        end: span.end,
        group_id: group.get(),
        complete_up_to: complete_up_to.map(Timestamp::get),
    });
    let transactions = transactions.into_iter().map(|it| Transaction {
        id: it.id.get(),
        prepared_at: it.prepared_at.get(),
        keys: it.keys,
    });
    RecoverResponse {
        groups: groups.collect(),
        ranges: ranges.collect(),
        transactions: transactions.collect(),
        ..RecoverResponse::default()
    }
}
