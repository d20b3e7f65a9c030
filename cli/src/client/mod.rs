//! Connects a command to a cluster, through the library `elastickv-client`.

mod call;
pub mod contexts;
mod credentials;
mod describe;
mod discovery;
mod facts;
mod failover;
pub mod outage;
mod preview;
mod resolve;
pub mod survey;
mod token;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use elastickv_client::raw::request_id_at;
use elastickv_client::{Client, Config};
use elastickv_sys::clock::{MonotonicTime, SharedClock, SystemClock};
use elastickv_types::{PeerAddress, RequestId};

pub use credentials::ClientCredentials;
pub use describe::{BuildView, DiskView, FailingWorker, LogView, ReasonView};
pub use elastickv_client::raw::rpc::{backup_rpc, encryption_rpc, jobs_rpc, ranges_rpc};
pub use elastickv_client::raw::{CallKind, CallPlan, CallTarget, NodeResponse, TimeLimit, rpc};
pub use elastickv_client::{ClusterPin, RpcFailure};
pub use facts::{CommandFacts, MemberRole, MemberRow, member_role};
pub use outage::no_leader;
pub use survey::{GroupDescription, MembershipEntry, NodeDescription, NodeReply, Survey, SurveyedMember};

use self::contexts::{KnownCluster, MembersFile};
use self::preview::DryRun;
use crate::args::{ConsentArgs, ContextName, PointInTime};
use crate::error::{CliError, Code, Warning};
use crate::progress::CommandProgress;

#[derive(Clone, Debug, Default)]
pub struct ClusterAccess {
    pub endpoints: Vec<PeerAddress>,
    /// Where the endpoints were configured, for error messages. May be empty.
    pub endpoint_source: String,
    /// The context in use.
    pub context: Option<ContextName>,
    /// True if the endpoints come from that context.
    pub has_saved_endpoints: bool,
    pub members_file: MembersFile,
    /// True if `--expect-cluster` was given.
    pub expects_cluster: bool,
    pub credentials: ClientCredentials,
    /// The cluster id from the context. Nodes of other clusters are rejected.
    pub pin: Option<ClusterPin>,
}

#[derive(Clone, Copy, Debug)]
pub struct Deadlines {
    /// The time limit of one call, from `--timeout`.
    pub call: Option<Duration>,
    /// The time limit of the whole command.
    pub command: Duration,
    /// The time limit of a step that processes all data.
    pub all_data: Duration,
}

/// The interaction of one command with one cluster.
#[derive(Debug)]
pub struct Session {
    access: ClusterAccess,
    /// The cluster of the endpoints. The value is first loaded from the cache, and is updated when members answer.
    known: RefCell<Option<KnownCluster>>,
    deadlines: Deadlines,
    started: Cell<MonotonicTime>,
    step_deadline: Cell<MonotonicTime>,
    clock: SharedClock,
    client: Client,
    op_id: Cell<RequestId>,
    /// True once `op_id` must not change, because the operator chose it or it has been sent.
    op_id_is_fixed: Cell<bool>,
    /// How far the time in new ids is ahead of this machine's clock, in milliseconds.
    clock_offset: Cell<i64>,
    /// How far the cluster's time is ahead of this machine's clock, in milliseconds.
    cluster_time_offset: Cell<i64>,
    /// True if the command writes key-value pairs.
    writes_keys: Cell<bool>,
    /// The output is for other people, so it must not name tables, queues or buckets.
    pub hides_names: Cell<bool>,
    /// The value of `--reason`.
    reason: String,
    consent: ConsentArgs,
    dry_run: RefCell<DryRun>,
    /// A write was sent and has not been answered.
    in_flight: Arc<AtomicBool>,
    /// A custom hint for the error `OutcomeUnknown`. The default hint suggests a retry with `--op-id`.
    unknown_outcome_hint: RefCell<Option<String>>,
    facts: RefCell<CommandFacts>,
    /// The error to report if the command is interrupted now.
    interruption_error: RefCell<Option<CliError>>,
    resume_hint: RefCell<Option<String>>,
    progress: CommandProgress,
}

impl Session {
    pub fn new(access: ClusterAccess, deadlines: Deadlines, op_id: Option<RequestId>) -> Self {
        let pinned = access.pin.as_ref().map(|pin| pin.cluster_id.to_string());
        let known = access.members_file.find(&access.endpoints, pinned, access.expects_cluster);
        let clock = SystemClock::shared();
        let progress = CommandProgress::default();
        let in_flight = Arc::<AtomicBool>::default();
        let client = Client::unconnected(Config {
            endpoints: access.endpoints.clone(),
            credentials: access.credentials.loaded.clone(),
            pin: access.pin.clone(),
            timeout: deadlines.command,
            attempt_timeout: deadlines.call,
            observer: call::observer(access.clone(), progress.text.clone(), in_flight.clone()),
            ..Config::default()
        });
        client.set_members(known.as_ref().and_then(KnownCluster::members));
        Self {
            client,
            access,
            known: RefCell::new(known),
            deadlines,
            started: Cell::new(clock.now()),
            step_deadline: Cell::new(clock.now().after(deadlines.command)),
            op_id: Cell::new(op_id.unwrap_or_else(|| request_id_at(clock.unix_ms()))),
            op_id_is_fixed: Cell::new(op_id.is_some()),
            clock,
            clock_offset: Cell::new(0),
            cluster_time_offset: Cell::new(0),
            writes_keys: Cell::new(false),
            hides_names: Cell::new(false),
            reason: String::new(),
            consent: ConsentArgs::default(),
            dry_run: RefCell::default(),
            in_flight,
            unknown_outcome_hint: RefCell::new(None),
            facts: RefCell::new(CommandFacts::default()),
            interruption_error: RefCell::new(None),
            resume_hint: RefCell::new(None),
            progress,
        }
    }

    /// Sends the reason with every call.
    pub fn with_reason(self, reason: String) -> Self {
        Self { reason, ..self }
    }

    pub fn with_consent(self, consent: ConsentArgs) -> Self {
        Self { consent, ..self }
    }

    /// A session for the same command, with new connections.
    pub fn with_credentials(&self, credentials: ClientCredentials) -> Self {
        let access = ClusterAccess { credentials, ..self.access.clone() };
        Self::new(access, self.deadlines, None).with_consent(self.consent).with_reason(self.reason.clone())
    }

    pub fn is_dry_run(&self) -> bool {
        self.consent.dry_run
    }

    /// The value of `--yes`.
    pub fn is_confirmed(&self) -> bool {
        self.consent.yes
    }

    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// Adds the operation id to the result. Commands that change something call this method.
    pub fn begin_change(&self) {
        self.facts.borrow_mut().op_id = (!self.is_dry_run()).then(|| self.op_id.get());
    }

    /// Returns the operation id, which contains its creation time. Call this method only after the leader is found.
    /// Before that, the time comes from the local clock. If the local clock is ahead, the servers may reject the id.
    pub fn change_id(&self) -> RequestId {
        self.op_id_is_fixed.set(true);
        self.begin_change();
        self.op_id.get()
    }

    /// Uses the operation id of an earlier command.
    pub fn continue_change(&self, id: RequestId) {
        self.op_id.set(id);
        self.op_id_is_fixed.set(true);
    }

    /// Records that the command writes key-value pairs. Call this method before the leader is found.
    pub fn begin_writes(&self) {
        self.writes_keys.set(true);
    }

    /// Makes new ids use the leader's clock. For writes, the client also considers the last commit.
    fn adopt_clock(&self, survey: &Survey) {
        let leader = survey.leader().and_then(|member| member.reply.as_ref());
        let Some((offset, _)) = leader.and_then(NodeReply::clock_offset) else { return };
        let facts = survey.leader().and_then(|member| member.facts());
        let lead = facts.and_then(|facts| facts.cluster_time_ms?.checked_signed_diff(facts.unix_ms));
        self.cluster_time_offset.set(offset.saturating_add(lead.unwrap_or(0)));
        let offset = if self.writes_keys.get() { self.client.clock_offset_ms() } else { offset };
        self.clock_offset.set(offset);
        if !self.op_id_is_fixed.get() {
            self.op_id.set(self.new_request_id());
            let mut facts = self.facts.borrow_mut();
            facts.op_id = facts.op_id.map(|_| self.op_id.get());
        }
    }

    pub fn unix_ms(&self) -> u64 {
        self.clock.unix_ms()
    }

    /// The cluster's time, if the leader was found before.
    pub fn cluster_unix_ms(&self) -> u64 {
        self.unix_ms().saturating_add_signed(self.cluster_time_offset.get())
    }

    /// The time in a new request id.
    pub fn request_unix_ms(&self) -> u64 {
        self.unix_ms().saturating_add_signed(self.clock_offset.get())
    }

    /// The timestamp for a request. Zero means now.
    pub fn timestamp_of(&self, at: Option<PointInTime>) -> u64 {
        at.map_or(0, |at| at.timestamp(self.cluster_unix_ms()))
    }

    pub fn progress(&self) -> &CommandProgress {
        &self.progress
    }

    pub fn remaining(&self) -> Duration {
        self.step_deadline.get().since(self.clock.now())
    }

    /// Restarts the time limit of the command.
    pub fn begin_again(&self) {
        self.started.set(self.clock.now());
        self.begin_step();
    }

    /// Runs optional work with the short time limit of a single call. If the leader has lost its quorum, the work then
    /// fails quickly, instead of delaying the command until its deadline.
    pub(crate) async fn with_call_time_limit<T>(&self, work: impl Future<Output = T>) -> T {
        let deadline =
            self.step_deadline.replace(self.clock.now().after(self.client().time_limit(TimeLimit::Write)));
        let result = work.await;
        self.step_deadline.set(deadline);
        result
    }

    /// Starts one of many steps. Each step has the full time limit of the command.
    pub fn begin_step(&self) {
        self.step_deadline.set(self.clock.now().after(self.deadlines.command));
    }

    /// Starts a step in which servers process all of the data. The step gets the time limit `Deadlines::all_data`.
    pub fn begin_step_on_all_data(&self) {
        self.step_deadline.set(self.clock.now().after(self.deadlines.all_data));
    }

    /// Starts the next query of `--watch`, without the results of the previous one.
    pub fn begin_next_query(&self) {
        self.forget();
        self.begin_step();
    }

    /// Discards the collected results. The time limit is not reset.
    pub fn forget(&self) {
        *self.facts.borrow_mut() = CommandFacts::default();
    }

    /// Creates a request id. Commands that send several writes need one id for each write.
    pub fn new_request_id(&self) -> RequestId {
        request_id_at(self.request_unix_ms())
    }

    pub fn set_unknown_outcome_hint(&self, hint: impl Into<String>) {
        *self.unknown_outcome_hint.borrow_mut() = Some(hint.into());
    }

    pub fn elapsed(&self) -> Duration {
        self.clock.now().since(self.started.get())
    }

    pub fn allowed(&self) -> Duration {
        self.deadlines.command
    }

    pub fn warn(&self, warning: Warning) {
        let mut facts = self.facts.borrow_mut();
        if !facts.warnings.contains(&warning) {
            facts.warnings.push(warning);
        }
    }

    pub fn learn_cluster(&self, cluster_id: String) {
        self.facts.borrow_mut().cluster_id = Some(cluster_id);
    }

    pub fn learn(&self, survey: &Survey) {
        if !survey.cluster_id.is_empty() {
            self.learn_cluster(survey.cluster_id.clone());
        }
        let members = survey.members.iter().map(|member| MemberRow::of(survey, member));
        self.facts.borrow_mut().members = members.collect();
    }

    pub fn access(&self) -> &ClusterAccess {
        &self.access
    }

    pub fn credentials(&self) -> &ClientCredentials {
        &self.access.credentials
    }

    pub fn without_secrets(&self, text: &str) -> String {
        self.access.credentials.redact_token(text)
    }

    pub fn facts(&self) -> CommandFacts {
        CommandFacts { is_dry_run: self.is_dry_run(), ..self.facts.borrow().clone() }
    }

    /// The error of a command that was stopped by a signal.
    pub fn interrupted(&self, code: Code) -> CliError {
        if self.in_flight.load(Ordering::Relaxed) {
            return self.unknown_outcome("interrupted after the change was sent".to_owned());
        }
        if let Some(error) = self.interruption_error.borrow().as_ref() {
            return error.clone();
        }
        let error = CliError::new(code, code.entry().title);
        match self.resume_hint.borrow().as_ref() {
            Some(hint) => error.hint(hint.clone()),
            None => error,
        }
    }

    /// Sets the hint that tells the user how to resume the command after an interruption.
    pub fn set_resume_hint(&self, hint: impl Into<String>) {
        *self.resume_hint.borrow_mut() = Some(hint.into());
    }

    /// Records that the servers will finish the work even if this process is interrupted. An interruption is then
    /// reported with the error code `code`, and with `command` as the hint.
    pub fn continue_in_background(&self, code: Code, command: &str) {
        self.set_interruption_error(CliError::new(code, "interrupted; the servers continue").hint(command));
    }

    /// Sets the error to report if the command is interrupted between two changes.
    pub fn set_interruption_error(&self, error: CliError) {
        *self.interruption_error.borrow_mut() = Some(error);
    }

    pub fn clear_interruption_error(&self) {
        *self.interruption_error.borrow_mut() = None;
    }

    /// Call this before sending a change to several members. An interruption is then reported as an unknown outcome.
    pub fn begin_concurrent_changes(&self, hint: &str) {
        self.set_unknown_outcome_hint(hint);
        self.in_flight.store(!self.is_dry_run(), Ordering::Relaxed);
    }

    pub fn end_concurrent_changes(&self) {
        *self.unknown_outcome_hint.borrow_mut() = None;
        self.in_flight.store(false, Ordering::Relaxed);
    }

    fn unknown_outcome(&self, message: String) -> CliError {
        let rerun = || format!("run the same command again with --op-id {}", self.change_id());
        let hint = self.unknown_outcome_hint.borrow().clone().unwrap_or_else(rerun);
        CliError::new(Code::OutcomeUnknown, message).hint(hint)
    }
}

#[cfg(test)]
mod tests {
    use super::survey::tests::{address, reply, three_voters};
    use super::*;

    fn session() -> Session {
        let second = Duration::from_secs(1);
        let deadlines = Deadlines { call: None, command: second, all_data: second * 9 };
        let cluster_access = ClusterAccess { endpoints: vec![address("a:1")], ..ClusterAccess::default() };
        Session::new(cluster_access, deadlines, None)
    }

    fn created_ms(id: RequestId) -> u64 {
        let uuid = uuid::Uuid::from_bytes(*id.as_bytes());
        assert_eq!(uuid.get_version_num(), 7);
        let (seconds, nanos) = uuid.get_timestamp().unwrap().to_unix();
        seconds * 1000 + u64::from(nanos) / 1_000_000
    }

    #[test]
    fn ids_use_the_leaders_clock_until_the_first_id_is_sent() {
        const LEADER_MS: u64 = 1_000_000_000_000;
        let [mut leader, ..] = three_voters();
        leader.unix_ms = LEADER_MS;
        let session = session();
        let answer = NodeReply { received_ms: session.unix_ms(), ..reply("a:1", leader) };
        session.begin_change();
        session.adopt_clock(&Survey::of(vec![answer.clone()]));
        let id = session.change_id();
        assert!(created_ms(id).abs_diff(LEADER_MS) < 60_000, "{id}");
        assert!(created_ms(session.new_request_id()).abs_diff(LEADER_MS) < 60_000);
        assert_eq!(session.facts().op_id, Some(id));
        session.adopt_clock(&Survey::of(vec![answer]));
        assert_eq!(session.change_id(), id);
    }

    #[test]
    fn relative_times_ignore_a_step_that_the_cluster_refuses() {
        const CLUSTER_MS: u64 = 1_000_000_000_000;
        let session = session();
        let [mut leader, ..] = three_voters();
        leader.unix_ms = session.unix_ms();
        leader.cluster_time_ms = Some(CLUSTER_MS);
        let answer = NodeReply { received_ms: session.unix_ms(), ..reply("a:1", leader) };
        session.adopt_clock(&Survey::of(vec![answer]));
        assert!(session.cluster_unix_ms().abs_diff(CLUSTER_MS) < 60_000);
    }

    #[test]
    fn an_interrupted_write_has_an_unknown_outcome() {
        let session = session();
        assert_eq!(session.interrupted(Code::Interrupted).code(), Code::Interrupted);
        session.in_flight.store(true, Ordering::Relaxed);
        let error = session.interrupted(Code::Interrupted);
        assert_eq!(error.code(), Code::OutcomeUnknown);
        let op_id = session.facts().op_id.unwrap().to_string();
        assert!(error.hint_text("x").contains(&op_id));
    }

    #[test]
    fn a_step_that_processes_all_data_has_a_longer_time_limit() {
        let session = session();
        assert!(session.remaining() <= Duration::from_secs(1));
        session.begin_step_on_all_data();
        assert!(session.remaining() > Duration::from_secs(1));
        session.begin_step();
        assert!(session.remaining() <= Duration::from_secs(1));
    }

    #[test]
    fn an_interruption_does_not_stop_the_servers() {
        let session = session();
        for code in [Code::OperationGoesOn, Code::JobGoesOn] {
            session.continue_in_background(code, "follow it");
            let error = session.interrupted(Code::Interrupted);
            assert_eq!((error.code(), error.exit().code()), (code, 8));
            assert_eq!(error.hint_text("x"), "follow it");
        }
    }
}
