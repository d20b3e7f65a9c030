//! `elastickv.v1.Recovery`: continues with the survivors after groups have lost their majority (ADR 85).

use std::collections::BTreeSet;
use std::sync::Arc;

use elastickv_backup::Backups;
use elastickv_proto::v1::recover_response::{Group, Range, Transaction};
use elastickv_proto::v1::recovery_server::Recovery;
use elastickv_proto::v1::{RecoverRequest, RecoverResponse};
use elastickv_ranges::{Assessment, LostWrites, RangesError};
use elastickv_repository::BackupError;
use elastickv_types::key_spaces::NAME_SECRET;
use elastickv_types::{GroupId, NodeName, SpanSet, Timestamp};
use tonic::{Request, Response};

use super::{RpcResult, wire};
use crate::listener::Caller;
use crate::node::Node;

#[derive(Debug)]
pub struct RecoveryService {
    pub node: Arc<Node>,
    pub backups: Arc<Backups>,
}

impl RecoveryService {
    /// Returns the keys that had no data left.
    async fn run(&self, lost: &BTreeSet<NodeName>, declares_empty: bool) -> Result<SpanSet, RangesError> {
        let (balancer, failed) =
            (&self.node.balancer, |error: BackupError| RangesError::Failed(error.message));
        balancer.recover_control_group(lost).await?;
        let leader = balancer.leader().await?;
        // No increment may mix the history of the backup with that of the survivors, even after an interruption.
        self.backups.start_over().await.map_err(failed)?;
        let unowned = balancer.recover_data_groups(lost).await?;
        self.backups.end_forgotten_restores().await.map_err(failed)?;
        if declares_empty && !unowned.is_empty() {
            leader.assign(&unowned, leader.create_group_for_lost_keys().await?).await?;
        }
        if declares_empty || !unowned.contains(NAME_SECRET) {
            self.node.store.names().rescue().await?;
        }
        self.backups.start_over().await.map_err(failed)?;
        Ok(unowned)
    }
}

impl Recovery for RecoveryService {
    async fn recover(&self, request: Request<RecoverRequest>) -> RpcResult<RecoverResponse> {
        let (caller, RecoverRequest { lost_nodes, dry_run, declare_empty }) = Caller::with_message(request);
        caller.set_subject(format!(
            "{}lost: {}",
            if dry_run { "dry run, " } else { "" },
            lost_nodes.join(",")
        ));
        let lost = lost_nodes.iter().map(|name| wire::node_name(name)).collect::<Result<_, _>>()?;
        let refusal = |error| match error {
            RangesError::Failed(cause) => self.node.ranges_refusal(RangesError::RecoveryRefused(cause)),
            other => self.node.ranges_refusal(other),
        };
        if dry_run {
            // Without a leader of the control group, a node may be unable to open its other replicas.
            let mut assessment = self.node.balancer.assess(&lost).await.map_err(refusal)?;
            if !assessment.groups.contains_key(&GroupId::CONTROL) {
                assessment = self.node.balancer.assess_completely(&lost).await.map_err(refusal)?;
            }
            return Ok(Response::new(report(assessment)));
        }
        let unowned = self.run(&lost, declare_empty).await.map_err(refusal)?;
        let ranges = unowned.iter().map(|span| Range {
            start: span.start.clone(),
            end: span.end.clone(),
            ..Range::default()
        });
        Ok(Response::new(RecoverResponse { ranges: ranges.collect(), ..RecoverResponse::default() }))
    }
}

fn report(Assessment { groups, lost_writes, transactions, .. }: Assessment) -> RecoverResponse {
    let groups = groups.into_iter().map(|(id, damage)| Group {
        group_id: id.get(),
        source_node: damage.source.map(|name| name.to_string()).unwrap_or_default(),
    });
    let ranges = lost_writes.into_iter().map(|LostWrites { span, group, complete_up_to }| Range {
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
    }
}
