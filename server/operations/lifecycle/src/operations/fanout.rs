//! Queries all members in parallel. Each request has its own timeout. Answers are not cached.

use std::time::Duration;

use elastickv_consensus::Member;
use elastickv_types::millis;
use futures_util::future::join_all;

use super::Operations;
use crate::member_report::{MemberReport, NoAnswer};
use crate::ports::{CapabilityRequest, ClusterView};

/// Timeout of the request to one member, including the member's call to its KEK provider.
const TIMEOUT: Duration = Duration::from_secs(3);

impl Operations {
    /// Requests a report from all members. The members are not asked to test their KEK.
    pub(crate) async fn ask_members(&self, view: &ClusterView) -> Vec<MemberReport> {
        self.ask_each(view.membership.members.values(), &CapabilityRequest::default()).await
    }

    pub(crate) async fn ask_each(
        &self,
        members: impl IntoIterator<Item = &Member>,
        request: &CapabilityRequest,
    ) -> Vec<MemberReport> {
        join_all(members.into_iter().map(|member| self.ask(member, request))).await
    }

    /// Requests a report from one node, which does not have to be a member.
    pub(crate) async fn ask(&self, member: &Member, request: &CapabilityRequest) -> MemberReport {
        let clock = &self.parts.clock;
        let (began, began_ms) = (clock.now(), clock.unix_ms());
        let answer = tokio::time::timeout(TIMEOUT, self.parts.members.ask(member, request)).await;
        let answer = answer.unwrap_or_else(|_| Err(NoAnswer(format!("timeout after {TIMEOUT:?}"))));
        let took = clock.now().since(began);
        let asked_ms = began_ms.saturating_add(millis(took) / 2);
        MemberReport { member: member.clone(), asked_ms, took, answer }
    }
}
