//! Runs the preflight checks on the reports of all members. The result depends only on the arguments. The order of the
//! reports does not matter.
//!
//! A missing or invalid answer never counts as success. If a check fails, the checks that depend on it are
//! skipped.

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_fsm::{ClusterVersion, EncryptionWriter};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{FullNodeId, GroupId, KeyId, LoadToken, LocalEpoch, LogIndex, Purpose, millis};

use super::{
    Gate, GateCheck, GateFinding, GateProblem, GateVerdict, GroupRanges, JudgedMember, Judgement, retirement,
};
use crate::member_report::{KekProbeResult, MemberCapabilities, MemberReport};
use crate::ports::ClusterView;

/// Clock skew above `WARN_SKEW` causes a warning. Clock skew above `MAX_SKEW` blocks all operations except a
/// rotation.
const WARN_SKEW: Duration = Duration::from_millis(500);
const MAX_SKEW: Duration = Duration::from_secs(10);
/// Warn if the free disk space is below this multiple of the reserve.
const DISK_LOW_FACTOR: u64 = 2;

pub fn judge(gate: Gate, view: &ClusterView, reports: &[MemberReport], unix_ms: u64) -> Judgement {
    let mut reports: Vec<_> = reports.iter().collect();
    reports.sort_by(|one, other| one.member.name.cmp(&other.member.name));
    let context = CheckContext {
        gate,
        view,
        probed: has_probe(view, &reports),
        last_encrypted: gate.key().map_or_default(|key| retirement::last_encrypted(&reports, key)),
    };
    let members: Vec<_> =
        reports.iter().map(|report| MemberChecks::judge(&context, report).with_groups(view)).collect();
    let changing = view.changing.then_some(GateProblem::MembershipChanging);
    let mut findings = vec![cluster_finding(GateCheck::Membership, changing), quorum(view, &members)];
    findings.extend(gate.key().map(|key| key_state(gate, view, key)));
    findings.extend(members.iter().flat_map(|checks| checks.findings.clone()));
    findings.sort_by_key(|finding| finding.check);
    Judgement {
        gate,
        membership: view.membership_id,
        unix_ms,
        members: members.iter().map(|checks| checks.summary(view)).collect(),
        findings,
        cohort: members.iter().filter_map(MemberChecks::writer).collect(),
    }
}

/// Checks a node before it becomes a member or a voter. The node does not need the current state or the keys yet.
pub fn check_candidate<'a>(
    view: &ClusterView,
    report: &'a MemberReport,
) -> Result<(&'a MemberCapabilities, LoadToken), Vec<GateFinding>> {
    let context = CheckContext { gate: Gate::Bootstrap, view, probed: true, last_encrypted: BTreeMap::new() };
    let checks = MemberChecks::judge(&context, report);
    let writer = checks.writer();
    let applies = |check| !matches!(check, GateCheck::State | GateCheck::Keys | GateCheck::Epochs);
    let blocks = |finding: &GateFinding| finding.verdict == GateVerdict::Blocks && applies(finding.check);
    let blockers: Vec<_> = checks.findings.into_iter().filter(blocks).collect();
    match (&report.answer, writer) {
        (Ok(facts), Some(writer)) if blockers.is_empty() => Ok((facts, writer.token)),
        _ => Err(blockers),
    }
}

/// Why a member prevents the cluster from moving to a version. A member that does not answer prevents it too, because
/// it could not start again with its current build.
pub fn version_blocker(view: &ClusterView, report: &MemberReport, to: ClusterVersion) -> Option<GateProblem> {
    match &report.answer {
        Ok(facts) => identity(view, report, facts).or_else(|| version(to, facts)).map(|(_, problem)| problem),
        Err(no_answer) => Some(GateProblem::NoAnswer(no_answer.0.clone())),
    }
}

/// Whether the members got a probe (a wrapped test key). A leader without a KEK cannot create a probe. In that case,
/// the KEK check of the other members is skipped.
fn has_probe(view: &ClusterView, reports: &[&MemberReport]) -> bool {
    let own = reports.iter().find(|report| report.member.id() == view.me);
    let facts = own.and_then(|report| report.answer.as_ref().ok());
    facts.is_none_or(|facts| facts.encryption && facts.kek.is_some())
}

/// Checks that a majority of the voters can accept a new key. A joint configuration needs both majorities.
fn quorum(view: &ClusterView, members: &[MemberChecks<'_>]) -> GateFinding {
    let fit = |id: &&FullNodeId| members.iter().any(|checks| checks.id() == **id && checks.can_hold_keys());
    let short = view.membership.voters.iter().find_map(|voters| {
        let (fit, needed) = (voters.iter().filter(fit).count(), voters.len() / 2 + 1);
        (fit < needed).then_some(GateProblem::NoMajority { fit, needed, voters: voters.len() })
    });
    cluster_finding(GateCheck::Quorum, short)
}

/// Checks the state of the key. If the key is only about to be closed, `NotClosed` and `NotInFloor` are expected, so
/// they are ignored.
fn key_state(gate: Gate, view: &ClusterView, key: KeyId) -> GateFinding {
    let problem = retirement::key_problem(view, key);
    let closing = matches!(gate, Gate::Close(_));
    let expected = |problem: &GateProblem| {
        matches!(problem, GateProblem::NotClosed { .. } | GateProblem::NotInFloor { .. })
    };
    cluster_finding(GateCheck::Key, problem.filter(|problem| !(closing && expected(problem))))
}

fn cluster_finding(check: GateCheck, problem: Option<GateProblem>) -> GateFinding {
    let verdict = if problem.is_some() { GateVerdict::Blocks } else { GateVerdict::Passes };
    GateFinding { check, member: None, verdict, problem, groups: Vec::new() }
}

/// The input that is the same for all members.
struct CheckContext<'a> {
    gate: Gate,
    view: &'a ClusterView,
    /// The members were asked to unwrap a probe.
    probed: bool,
    /// If a key is being closed or retired: for each group, the last entry that any member has seen under that key.
    last_encrypted: BTreeMap<GroupId, LogIndex>,
}

/// The findings about one member, in the order of the checks.
struct MemberChecks<'a> {
    report: &'a MemberReport,
    findings: Vec<GateFinding>,
}

/// The result of one check. `None` means that the check passed.
type CheckOutcome = Option<(GateVerdict, GateProblem)>;

fn blocks(problem: GateProblem) -> CheckOutcome {
    Some((GateVerdict::Blocks, problem))
}

fn warns(problem: GateProblem) -> CheckOutcome {
    Some((GateVerdict::Warns, problem))
}

impl<'a> MemberChecks<'a> {
    fn judge(context: &CheckContext<'_>, report: &'a MemberReport) -> Self {
        let CheckContext { gate, view, probed, .. } = *context;
        let mut checks = Self { report, findings: Vec::new() };
        checks.record(GateCheck::ShortId, short_id(view, report.member.id()));
        let facts = match &report.answer {
            Ok(facts) => facts,
            Err(no_answer) => {
                let problem = GateProblem::NoAnswer(no_answer.0.clone());
                let found = if gate.requires_all_members() { blocks(problem) } else { warns(problem) };
                checks.record(GateCheck::Reachable, found);
                return checks.skip_from(GateCheck::Identity);
            }
        };
        checks.record(GateCheck::Reachable, None);
        if !checks.record(GateCheck::Identity, identity(view, report, facts)) {
            return checks.skip_from(GateCheck::Version);
        }
        checks.record(GateCheck::Version, version(view.control.cluster_version, facts));
        if checks.record(GateCheck::Encryption, encryption(facts)) {
            match (&facts.probe, probed) {
                (KekProbeResult::NotAsked, false) => checks.skip(GateCheck::Kek),
                _ => drop(checks.record(GateCheck::Kek, kek(gate, facts))),
            }
            checks.record(GateCheck::State, state(gate, view, facts));
            checks.record(GateCheck::Keys, keys(gate, view, facts));
        } else {
            checks.skip(GateCheck::Kek);
            checks.record(GateCheck::State, state(gate, view, facts));
            checks.skip(GateCheck::Keys);
        }
        checks.record(GateCheck::Epochs, epochs(gate, view, facts));
        checks.record(GateCheck::Clock, clock(gate, report, facts));
        let unsupported = (!facts.syncs_directories).then_some(GateProblem::UnsupportedFilesystem);
        checks.record(GateCheck::FileSystem, unsupported.and_then(blocks));
        checks.record(GateCheck::Disk, disk(facts));
        checks.check_key(context, facts);
        checks
    }

    fn check_key(&mut self, context: &CheckContext<'_>, facts: &MemberCapabilities) {
        let CheckContext { gate, view, last_encrypted, .. } = context;
        let Some(key) = gate.key() else { return };
        self.record(GateCheck::EncryptingKey, retirement::encrypts_under(facts, key).and_then(blocks));
        if matches!(gate, Gate::Close(_)) {
            return;
        }
        for (check, found) in retirement::member_problems(view, facts, key, last_encrypted) {
            let (group, problem) = found.unzip();
            self.record(check, problem.and_then(blocks));
            if let Some(finding) = self.findings.last_mut().filter(|_| view.has_placement()) {
                finding.groups.extend(group.flatten().map(|group| GroupRanges::of(&view.catalog, group)));
            }
        }
    }

    /// Names the groups of the member in each problem of the whole member.
    fn with_groups(mut self, view: &ClusterView) -> Self {
        let id = self.id();
        let hosted = view.catalog.groups.iter().filter(|(_, group)| group.replicas.contains_key(&id));
        let groups = std::iter::once(GroupId::CONTROL).chain(hosted.map(|(group, _)| *group));
        let groups =
            groups.filter(|_| view.has_placement()).map(|group| GroupRanges::of(&view.catalog, group));
        let concerns_member = |finding: &&mut GateFinding| finding.check <= GateCheck::EncryptingKey;
        for finding in self.findings.iter_mut().filter(concerns_member).filter(|it| it.problem.is_some()) {
            finding.groups = groups.clone().filter(|group| !group.ranges.is_empty()).collect();
        }
        self
    }

    /// Records the result of a check. Returns `false` if the result blocks the operation.
    fn record(&mut self, check: GateCheck, outcome: CheckOutcome) -> bool {
        let (verdict, problem) = outcome.unzip();
        let verdict = verdict.unwrap_or(GateVerdict::Passes);
        let member = Some(self.report.member.name.clone());
        self.findings.push(GateFinding { check, member, verdict, problem, groups: Vec::new() });
        verdict != GateVerdict::Blocks
    }

    fn skip(&mut self, check: GateCheck) {
        let member = Some(self.report.member.name.clone());
        let verdict = GateVerdict::NotAsked;
        self.findings.push(GateFinding { check, member, verdict, problem: None, groups: Vec::new() });
    }

    fn skip_from(mut self, from: GateCheck) -> Self {
        GateCheck::ALL.into_iter().filter(|check| *check >= from).for_each(|check| self.skip(check));
        self
    }

    fn id(&self) -> FullNodeId {
        self.report.member.id()
    }

    fn passes(&self, check: GateCheck) -> bool {
        let finding = self.findings.iter().find(|finding| finding.check == check);
        finding.is_some_and(|finding| matches!(finding.verdict, GateVerdict::Passes | GateVerdict::Warns))
    }

    /// Whether the member can unwrap and store a new key.
    fn can_hold_keys(&self) -> bool {
        use GateCheck::{Encryption, Identity, Kek, ShortId, Version};
        let required = [ShortId, Identity, Version, Encryption, Kek];
        self.report.answer.is_ok() && required.into_iter().all(|check| self.passes(check))
    }

    /// Returns this member's registration as a writer of a new key. For a new key, every node begins at epoch 0.
    fn writer(&self) -> Option<EncryptionWriter> {
        let facts = self.report.answer.as_ref().ok().filter(|_| self.can_hold_keys())?;
        Some(EncryptionWriter { node: self.id(), epoch: LocalEpoch::ZERO, token: facts.load? })
    }

    fn summary(&self, view: &ClusterView) -> JudgedMember {
        let facts = self.report.answer.as_ref().ok();
        JudgedMember {
            name: self.report.member.name.clone(),
            id: self.id(),
            address: self.report.member.address.clone(),
            voter: view.membership.is_voter(self.id()),
            leader: self.id() == view.me,
            answered: facts.is_some(),
            took: self.report.took,
            build: facts.map(|facts| facts.build.clone()),
            sidecar: facts.is_some_and(|facts| facts.sidecar),
            encryption: facts.is_some_and(|facts| facts.encryption),
        }
    }
}

fn short_id(view: &ClusterView, id: FullNodeId) -> CheckOutcome {
    let members = view.membership.members.keys();
    let mut known = members.chain(&view.admitted);
    let colliding = known.find(|other| **other != id && other.short() == id.short());
    colliding.and_then(|colliding| blocks(GateProblem::NodeIdCollision { with: *colliding }))
}

fn identity(view: &ClusterView, report: &MemberReport, facts: &MemberCapabilities) -> CheckOutcome {
    if facts.name != report.member.name {
        return blocks(GateProblem::WrongNode { found: facts.name.clone() });
    }
    if facts.store != report.member.store_id {
        return blocks(GateProblem::WrongStore { found: facts.store });
    }
    if facts.cluster != Some(view.cluster) {
        return blocks(GateProblem::WrongCluster);
    }
    None
}

fn version(needed: ClusterVersion, facts: &MemberCapabilities) -> CheckOutcome {
    let error = facts.versions.check(needed).err()?;
    blocks(GateProblem::VersionUnsupported { build: facts.build.clone(), error })
}

fn encryption(facts: &MemberCapabilities) -> CheckOutcome {
    match (facts.encryption, &facts.kek) {
        (false, _) => blocks(GateProblem::EncryptionNotEnabled),
        (true, None) => blocks(GateProblem::NoKek),
        (true, Some(_)) => None,
    }
}

fn kek(gate: Gate, facts: &MemberCapabilities) -> CheckOutcome {
    match &facts.probe {
        KekProbeResult::Unwrapped => None,
        // A rewrap uses the KEK of the leader, which may be the one that the operator is about to destroy.
        KekProbeResult::UnwrappedByPrevious if gate == Gate::Rewrap && !SafetyRule::SameKek.is_disabled() => {
            blocks(GateProblem::KekDiffers)
        }
        KekProbeResult::UnwrappedByPrevious => warns(GateProblem::KekIsPrevious),
        // The leader sent a test key, so `NotAsked` is not a valid answer.
        KekProbeResult::Mismatch | KekProbeResult::NotAsked => blocks(GateProblem::KekMismatch),
        KekProbeResult::Unavailable(text) => blocks(GateProblem::KekUnavailable(text.clone())),
        KekProbeResult::Refused(text) => blocks(GateProblem::KekRefused(text.clone())),
        KekProbeResult::NoKek => blocks(GateProblem::NoKek),
    }
}

fn state(gate: Gate, view: &ClusterView, facts: &MemberCapabilities) -> CheckOutcome {
    let (own, theirs) = (view.control.control_index, facts.control_index);
    if own == theirs {
        let same = facts.fingerprint == view.control.fingerprint();
        return if same { None } else { blocks(GateProblem::StateDiffers { at: own.unwrap_or_default() }) };
    }
    let problem = match own {
        Some(wanted) if theirs < own => GateProblem::StateBehind { applied: facts.control.applied, wanted },
        _ => GateProblem::StateAhead,
    };
    if gate.requires_all_members() { blocks(problem) } else { warns(problem) }
}

fn keys(gate: Gate, view: &ClusterView, facts: &MemberCapabilities) -> CheckOutcome {
    let active = |purpose| Some((view.control.keys.active(purpose)?, purpose));
    let (key, purpose) =
        Purpose::ALL.into_iter().filter_map(active).find(|(key, _)| !facts.has_unwrapped(*key))?;
    let problem = GateProblem::KeyNotUnwrapped { key, purpose };
    if gate.requires_unwrapped_keys() { blocks(problem) } else { warns(problem) }
}

fn epochs(gate: Gate, view: &ClusterView, facts: &MemberCapabilities) -> CheckOutcome {
    let encrypting = facts
        .keys
        .iter()
        .filter(|held| view.control.keys.get(held.key).is_some_and(|row| row.state.encrypts()));
    let worst = encrypting.max_by_key(|held| held.epoch)?;
    match worst.epoch {
        LocalEpoch::EXHAUSTED if gate.requires_all_members() => {
            blocks(GateProblem::LocalEpochExhausted { key: worst.key })
        }
        LocalEpoch::EXHAUSTED => warns(GateProblem::LocalEpochExhausted { key: worst.key }),
        epoch if epoch > LocalEpoch::WARN_ABOVE => {
            warns(GateProblem::LocalEpochNearEnd { key: worst.key, epoch })
        }
        _ => None,
    }
}

/// Checks the clock skew. Network latency can look like skew, so half of the round-trip time is subtracted.
fn clock(gate: Gate, report: &MemberReport, facts: &MemberCapabilities) -> CheckOutcome {
    let difference = Duration::from_millis(facts.unix_ms.abs_diff(report.asked_ms));
    let skew = difference.saturating_sub(report.took / 2);
    let problem = GateProblem::ClockSkew { ms: millis(skew) };
    match skew {
        skew if skew > MAX_SKEW && gate.requires_all_members() => blocks(problem),
        skew if skew > WARN_SKEW => warns(problem),
        _ => None,
    }
}

fn disk(facts: &MemberCapabilities) -> CheckOutcome {
    let (free, reserve) = (facts.disk.free, facts.disk.reserve);
    match free {
        free if free < reserve => blocks(GateProblem::DiskFull { free, reserve }),
        free if free < reserve.saturating_mul(DISK_LOW_FACTOR) => {
            warns(GateProblem::DiskLow { free, reserve })
        }
        _ => None,
    }
}
