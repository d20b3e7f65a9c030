//! `encryption register-writer` and `encryption probe-node-id`

use std::collections::BTreeMap;

use elastickv_proto::{RegisterEncryptionWriterRequest, WriterRegistryEntry};
use elastickv_types::NodeName;

use super::args::{ProbeNodeIdArgs, RegisterArgs};
use super::reports::{NodeIdsReport, RegisteredReport, RegisteredRow, full_id_text, key_hex};
use super::{epochs, keys};
use crate::client::{CallPlan, Session, encryption_rpc};
use crate::output::amounts::Decimal;
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::leader::{begin_change, expected_cluster_id, leader_target, query_members};

pub(crate) async fn register(session: &Session, args: &RegisterArgs) -> CommandResult<RegisteredReport> {
    let survey = begin_change(session, &args.change).await?;
    let dek_id = match &args.key_id {
        Some(typed) => keys::resolve(typed, &keys::table(session, &survey, false).await?.keys)?.key_id,
        None => 0,
    };
    let names: BTreeMap<u64, String> =
        args.nodes.iter().map(|name| (name.full_id().get(), name.to_string())).collect();
    let writers = names.keys().map(|id| WriterRegistryEntry { full_node_id: *id, local_epoch: 0 });
    let request = RegisterEncryptionWriterRequest {
        dek_id,
        writers: writers.collect(),
        expected_cluster_id: expected_cluster_id(&survey),
    };
    session.describe_effects(names.values().map(|name| format!("{name} may encrypt")));
    session.progress().say("the leader is registering the nodes");
    let plan = CallPlan::write(leader_target(&survey));
    let response = session.call(plan, &request, encryption_rpc::register_encryption_writer).await?.message;
    epochs::of_registered(&response)?;
    let row = |row: &elastickv_proto::RegisteredWriter| RegisteredRow {
        key_id: row.dek_id,
        key_hex: key_hex(row.dek_id),
        node: names.get(&row.full_node_id).cloned(),
        full_id_hex: full_id_text(row.full_node_id),
        local_epoch: row.local_epoch,
        changed: row.changed,
    };
    let rows: Vec<RegisteredRow> = response.registered.iter().map(row).collect();
    let changed = rows.iter().any(|row| row.changed);
    let applied_index = Some(Decimal(response.applied_index)).filter(|index| changed && index.0 > 0);
    let report = RegisteredReport { cluster_name: survey.cluster_name, applied_index, rows };
    Ok(CommandOutput::changed(report, changed))
}

pub(crate) async fn probe_node_id(session: &Session, args: &ProbeNodeIdArgs) -> CommandResult<NodeIdsReport> {
    let mut members: Vec<NodeName> = Vec::new();
    if args.members {
        let survey = query_members(session).await?;
        members.extend(survey.members.iter().filter_map(|member| member.entry.name.parse().ok()));
    }
    let report = NodeIdsReport::of(&members, &args.names);
    let problem = report.problem();
    Ok(CommandOutput::read(report).with_problem(problem))
}
