//! Collects the reports of the members. It starts without knowledge in each term, so a new leader declares a node dead
//! only after it has watched the node for the whole timeout.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::Catalog;
use elastickv_store::StoreError;
use elastickv_sys::task;
use elastickv_types::{FullNodeId, LogIndex, RangeId};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::BalancerParts;
use super::survey::{MeasuredRange, ObservedMember, Survey};
use crate::RangesError;
use crate::report::NodeReport;
use crate::statistics::RangeUsage;

pub(super) struct Observer {
    parts: Arc<BalancerParts>,
    observations: Arc<Mutex<Observations>>,
    /// The last survey, and when it started.
    latest: tokio::sync::Mutex<Option<(Instant, Arc<Survey>)>>,
}

#[derive(Default)]
struct Observations {
    members: BTreeMap<FullNodeId, ObservedMember>,
    /// An entry stays when its group changes the leader, because the new leader needs time to measure.
    usage: Arc<HashMap<RangeId, MeasuredRange>>,
    /// The version of the catalog for which `usage` was last pruned.
    pruned: LogIndex,
}

impl Observer {
    pub fn new(parts: Arc<BalancerParts>) -> Self {
        Self { parts, observations: Arc::default(), latest: tokio::sync::Mutex::default() }
    }

    /// Concurrent callers share one survey, and surveys are rate-limited. So clients cannot overload the members.
    pub async fn survey(&self) -> Result<Arc<Survey>, RangesError> {
        let (requested, heartbeat) = (Instant::now(), self.parts.control().config().heartbeat);
        let mut latest = self.latest.lock().await;
        match &*latest {
            Some((started, survey)) if *started >= requested => return Ok(survey.clone()),
            Some((started, _)) => tokio::time::sleep_until(*started + heartbeat / 2).await,
            None => {}
        }
        let started = Instant::now();
        let survey = Arc::new(self.collect(heartbeat).await?);
        *latest = Some((started, survey.clone()));
        Ok(survey)
    }

    /// Asks all members. If a member did not answer the last time, the survey waits for it only for `retry_timeout`.
    pub async fn collect(&self, retry_timeout: Duration) -> Result<Survey, RangesError> {
        let members = self.parts.control().status().membership.members;
        self.observations.lock().members.retain(|id, _| members.contains_key(id));
        for (id, member) in members {
            self.observations.lock().members.entry(id).or_insert_with(|| ObservedMember::new(member.name));
        }
        let members = self.observations.lock().members.clone();
        join_all(members.iter().map(|(id, member)| self.poll(*id, member, retry_timeout))).await;
        // The catalog must be newer than the reports. Otherwise, a new replica could look like an unlisted one.
        self.parts.control().wait_for_acknowledged_writes().await?;
        Ok(self.observations.lock().survey(self.parts.store.groups().catalog()))
    }

    async fn poll(&self, node: FullNodeId, member: &ObservedMember, retry_timeout: Duration) {
        let (parts, observations) = (self.parts.clone(), self.observations.clone());
        let known_hash = member.report.as_ref().map(|report| report.usage_hash);
        let polled = task::spawn(async move {
            let (asked, timeout) = (Instant::now(), parts.control().config().longest_election_timeout());
            let answer = parts.store.call_member(&*parts.reporter, node, &known_hash, timeout).await;
            observations.lock().record(node, asked, answer, &parts.store.groups().catalog());
        });
        match member.silence {
            Some(_) => drop(tokio::time::timeout(retry_timeout, polled).await),
            None => drop(polled.await),
        }
    }
}

impl Observations {
    fn record(
        &mut self,
        node: FullNodeId,
        asked: Instant,
        answer: Result<NodeReport, StoreError>,
        catalog: &Catalog,
    ) {
        let Some(member) = self.members.get_mut(&node).filter(|member| member.asked <= asked) else { return };
        member.asked = asked;
        match answer {
            Ok(mut report) => {
                let usage = std::mem::take(&mut report.usage);
                let since = |replica| member.problems_since.get(replica).copied().unwrap_or(asked);
                member.problems_since = report.node.problems.keys().map(|key| (*key, since(key))).collect();
                (member.report, member.silence) = (Some(Arc::new(report)), None);
                usage.into_iter().for_each(|usage| self.record_usage(usage, catalog));
            }
            Err(_) => member.silence = member.silence.or(Some(asked)),
        }
    }

    fn record_usage(&mut self, usage: RangeUsage, catalog: &Catalog) {
        if let Some(range) = catalog.range(usage.id).filter(|range| range.generation == usage.generation) {
            Arc::make_mut(&mut self.usage)
                .insert(range.id, MeasuredRange { span: range.span.clone(), usage });
        }
    }

    fn survey(&mut self, catalog: Arc<Catalog>) -> Survey {
        if std::mem::replace(&mut self.pruned, catalog.version) != catalog.version {
            Arc::make_mut(&mut self.usage).retain(|id, _| catalog.range(*id).is_some());
        }
        let (members, usage) = (self.members.clone(), self.usage.clone());
        Survey { settings: catalog.placement, catalog, members, usage, taken: Instant::now() }
    }
}
