//! One attempt to execute a script, from its start timestamp to the commit.

use std::collections::{BTreeMap, BTreeSet};

use elastickv_proto::v1;
use elastickv_types::RequestId;

use super::script::{ScriptAction, ScriptStep};
use crate::client::{CallPlan, CallTarget, Session, rpc};
use crate::data::kv::args::TxnArgs;
use crate::data::kv::commit;
use crate::data::kv::reports::{TxnReport, TxnRow, TxnVerb};
use crate::error::CliError;
use crate::output::amounts::Decimal;
use crate::output::notation::DisplayBytes;

pub struct TxnAttempt<'a> {
    pub session: &'a Session,
    pub args: &'a TxnArgs,
    pub plan: CallPlan,
    pub steps: &'a [ScriptStep],
    /// All attempts use the same id. This is safe, because a failed attempt has no effect.
    pub op_id: RequestId,
}

type Read = BTreeMap<Vec<u8>, v1::ReadResult>;
/// The last write of each key.
type Written = BTreeMap<Vec<u8>, v1::Mutation>;

impl TxnAttempt<'_> {
    pub(crate) async fn run(&self) -> Result<TxnReport, CliError> {
        self.session.progress().say("reading");
        let begun = self
            .session
            .call(CallPlan::read(CallTarget::Anyone), &v1::BeginRequest { at: 0 }, rpc::begin)
            .await?;
        let start_ts = begun.message.ts;
        let read = self.read(start_ts).await?;
        let (rows, written) = self.rows(&read)?;
        let conditions: Vec<v1::Condition> = self.steps.iter().filter_map(condition).collect();
        let mut report = TxnReport {
            rows,
            start_ts: Decimal(start_ts),
            commit_ts: None,
            commit_index: None,
            already_applied: false,
            retries: 0,
        };
        if written.is_empty() && conditions.is_empty() {
            // Without writes and conditions, there is nothing to commit.
            return Ok(report);
        }
        self.session.progress().say("waiting for the transaction to be acknowledged");
        let request = v1::CommitRequest {
            start_ts,
            read_keys: read.into_keys().map(Into::into).collect(),
            read_ranges: Vec::new(),
            conditions,
            mutations: written.into_values().collect(),
            request_id: self.op_id.as_bytes().to_vec().into(),
        };
        self.session.preview(commit::effects(&request))?;
        let told = self.session.call(self.plan.clone(), &request, rpc::commit).await?.message;
        report.commit_ts = Some(Decimal(told.commit_ts)).filter(|ts| ts.0 > 0);
        report.commit_index = Some(Decimal(told.index)).filter(|index| index.0 > 0);
        report.already_applied = told.already_applied;
        Ok(report)
    }

    /// Reads the keys of all `get` lines.
    async fn read(&self, ts: u64) -> Result<Read, CliError> {
        let keys: BTreeSet<&Vec<u8>> =
            self.steps.iter().filter(|step| step.act == ScriptAction::Get).map(|step| &step.key).collect();
        let mut wanted: Vec<bytes::Bytes> = keys.into_iter().map(|key| key.clone().into()).collect();
        let mut read = Read::new();
        while !wanted.is_empty() {
            let request = v1::ReadRequest { ts, keys: wanted.clone() };
            let told =
                self.session.call(CallPlan::read(CallTarget::Anyone), &request, rpc::read).await?.message;
            let answered = told.results.len().clamp(1, wanted.len());
            let keys = wanted.drain(..answered).map(|key| key.to_vec());
            read.extend(keys.zip(told.results));
        }
        Ok(read)
    }

    /// Executes the script with the values that were read.
    fn rows(&self, read: &Read) -> Result<(Vec<TxnRow>, Written), CliError> {
        let mut written = Written::new();
        let mut rows = Vec::new();
        for step in self.steps {
            let mut row = TxnRow {
                line: step.line,
                verb: TxnVerb::Get,
                key: DisplayBytes::new(step.key.clone(), self.args.notation.keys),
                value: None,
                commit_ts: None,
            };
            match &step.act {
                ScriptAction::Get => self.show(&mut row, &step.key, read, &written),
                ScriptAction::Check(_) => row.verb = TxnVerb::Check,
                ScriptAction::Put { value, ttl } => {
                    row.verb = TxnVerb::Put;
                    written.insert(step.key.clone(), commit::put(step.key.clone(), value.clone(), *ttl)?);
                }
                ScriptAction::Delete => {
                    row.verb = TxnVerb::Delete;
                    written.insert(step.key.clone(), commit::delete(step.key.clone()));
                }
            }
            rows.push(row);
        }
        Ok((rows, written))
    }

    fn show(&self, row: &mut TxnRow, key: &[u8], read: &Read, written: &Written) {
        let shown = |value: &bytes::Bytes| Some(DisplayBytes::new(value.clone(), self.args.notation.values));
        match (written.get(key).and_then(|mutation| mutation.change.as_ref()), read.get(key)) {
            (Some(v1::mutation::Change::Put(value)), _) => row.value = shown(value),
            (None, Some(found)) if found.found => {
                row.value = shown(&found.value);
                row.commit_ts = Some(Decimal(found.commit_ts));
            }
            _ => {}
        }
    }
}

fn condition(step: &ScriptStep) -> Option<v1::Condition> {
    match &step.act {
        ScriptAction::Check(expected) => {
            Some(v1::Condition { key: step.key.clone().into(), expected: Some(*expected) })
        }
        ScriptAction::Get | ScriptAction::Put { .. } | ScriptAction::Delete => None,
    }
}
