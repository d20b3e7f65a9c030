//! Preflight checks (gates) with real nodes. Every problem of every member must be found before an operation
//! changes anything.
//!
//! If the checks fail, the operation reports all problems at once, and it only adds a record to the history.
//! `--dry-run` reports the same problems and changes nothing at all.
//!
//! Three rules protect against two members with the same short node id. First, the leader does not admit a node whose
//! short id is already in use. Second, if such a node was admitted anyway, the preflight checks report both members.
//! Third, a restarted member refuses to start as long as the duplicate id exists.

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::process::ProcessConfig;
use elastickv_tests::test_slots;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::TIMEOUT;
use elastickv_types::FullNodeId;

use crate::keys::admin::{Blocker, CONFIRM_FLAGS, admin, blocker, blockers_in, encryption};
use crate::keys::common::{ENCRYPTION_FLAGS, EXIT_START_REFUSED, refused_start, replace_flags};

const SKEW_MS: i64 = 60_000;
/// The name of the check for duplicate short ids, and the reason that it reports.
const SHORT_IDS: (&str, &str) = ("short-id-unique", "NodeIdCollision");

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MemberProblem {
    Unreachable,
    EncryptionDisabled,
    WrongKek,
    ClockSkew,
}

impl MemberProblem {
    const ALL: [MemberProblem; 4] = [
        MemberProblem::Unreachable,
        MemberProblem::EncryptionDisabled,
        MemberProblem::WrongKek,
        MemberProblem::ClockSkew,
    ];

    /// Returns the name of the check that finds the problem, and the reason that the check reports.
    fn expected_finding(self) -> (&'static str, &'static str) {
        match self {
            MemberProblem::Unreachable => ("reachable", "Unreachable"),
            MemberProblem::EncryptionDisabled => ("encryption-enabled", "EncryptionNotEnabled"),
            MemberProblem::WrongKek => ("kek-unwraps-probe", "KekMismatch"),
            MemberProblem::ClockSkew => ("clock", "ClockSkew"),
        }
    }

    /// Check that status commands warn about the problem.
    fn check_warning(self, operator: &mut Operator) -> Result<()> {
        let result = match self {
            MemberProblem::EncryptionDisabled => operator.expect_error("EK-1247", "encryption status", 0),
            MemberProblem::WrongKek => operator.expect_error("EK-1508", "encryption status", 0),
            MemberProblem::ClockSkew => operator.expect_error("EK-2011", "doctor", 9),
            MemberProblem::Unreachable => return Ok(()),
        };
        result.map(drop)
    }

    /// Change the configuration of a stopped node.
    fn inject(self, cluster: &Cluster, index: NodeIndex) -> Result<()> {
        let process = &cluster.node(index).process;
        match self {
            MemberProblem::Unreachable => {}
            MemberProblem::EncryptionDisabled => replace_flags(process, ENCRYPTION_FLAGS, Vec::new()),
            MemberProblem::WrongKek => {
                let other = cluster.scratch().join(format!("{}.kek", cluster.node(index).name));
                kek::create(&other)?;
                replace_flags(process, ENCRYPTION_FLAGS, kek::arguments(&other));
            }
            MemberProblem::ClockSkew => cluster.set_clock_offset(index, SKEW_MS)?,
        }
        Ok(())
    }
}

/// Restart a node with these problems. With [`MemberProblem::Unreachable`], the node stays stopped.
async fn restart_with(cluster: &Cluster, index: NodeIndex, problems: &[MemberProblem]) -> Result<()> {
    cluster.kill(&[index])?;
    problems.iter().try_for_each(|problem| problem.inject(cluster, index))?;
    if !problems.contains(&MemberProblem::Unreachable) {
        cluster.start(index)?;
        cluster.wait_for_answer(index, TIMEOUT).await?;
    }
    cluster.settle(TIMEOUT).await?;
    Ok(())
}

pub fn blockers(findings: &[v1::Finding]) -> Vec<Blocker> {
    let blocking = findings.iter().filter(|finding| finding.verdict() == v1::Verdict::Blocks);
    let mut found: Vec<_> =
        blocking.map(|finding| blocker(&finding.member, &finding.check, &finding.reason)).collect();
    found.sort();
    found
}

/// The state that a rejected operation must not change.
#[derive(PartialEq, Eq, Debug)]
struct ProtectedState {
    control_index: Option<u64>,
    keys: usize,
    stages: [Option<u64>; 3],
}

async fn protected_state(
    cluster: &Cluster,
    leader: NodeIndex,
) -> Result<(ProtectedState, Vec<v1::Operation>)> {
    let client = cluster.node(leader).client();
    let status = client.encryption_status().await?;
    let facts = status.facts.context("no facts")?;
    let stage = facts.stage.unwrap_or_default();
    let stages = [stage.bootstrap_index, stage.storage_index, stage.raft_index];
    let state = ProtectedState { control_index: facts.control_index, keys: status.keys.len(), stages };
    Ok((state, client.operations().await?))
}

/// Run the checks with each RPC and command, and compare the results.
async fn check_rejected(cluster: &Cluster, leader: NodeIndex, expected: &[Blocker]) -> Result<()> {
    let client = cluster.node(leader).client();
    let (before, history) = protected_state(cluster, leader).await?;
    let probes = async || cluster.node(leader).metric("elastickv_commit_probes_total").await;
    let earlier_probes = probes().await?;
    let log = client.status().await?.last_log_index;

    let result = client.check_gate(v1::OperationKind::EnableStorage).await?;
    let found = blockers(&result.findings);
    ensure!(!result.passed && found == expected, "check: {found:?}");
    let checked = encryption(cluster, "enable-storage-envelope --dry-run", 3).await?;
    ensure!(blockers_in(&checked)? == expected, "encryption check: {checked}");
    let rejected = encryption(cluster, &format!("enable-storage-envelope {CONFIRM_FLAGS}"), 3).await?;
    ensure!(blockers_in(&rejected)? == expected && rejected["changed"] == false, "enable: {rejected}");
    let entries = client.status().await?.last_log_index - log;
    ensure!(entries <= probes().await? - earlier_probes, "a check proposed a log entry");

    let error = client.enable_storage().await.err().context("the checks passed")?;
    ensure!(error.is("GateRefused"), "{error}");
    let mut members: Vec<_> = expected.iter().map(|(member, ..)| member.as_str()).collect();
    members.retain(|member| !member.is_empty());
    members.dedup();
    ensure!(error.metadata.get("members") == Some(&members.join(",")), "{:?}", error.metadata);
    let (after, records) = protected_state(cluster, leader).await?;
    ensure!(after == before, "{after:?}, expected {before:?}");
    ensure!(records.len() == history.len() + 1, "expected one new record in the history");
    let record = records.first().context("no record")?;
    ensure!(record.state() == v1::OperationState::Refused, "the record shows no rejection");
    let found = record.judgement.as_ref().context("the record contains no result of the checks")?;
    ensure!(blockers(&found.findings) == expected, "record: {:?}", blockers(&found.findings));
    ensure!(record.actor == "anonymous@127.0.0.1", "{}", record.actor);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: slow"]
async fn preflight_checks_find_all_problems_and_change_nothing() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut cluster = ClusterConfig::on_tmpfs("gates").encrypted().with_adjustable_clocks().start().await?;
    let [leader, second, third] = [NodeIndex(0), NodeIndex(1), NodeIndex(2)];
    cluster.transfer_leadership(leader, TIMEOUT).await?;
    let original = cluster.node(third).process.config().arguments;
    let mut operator = Operator::of(&cluster)?;
    for problem in MemberProblem::ALL {
        restart_with(&cluster, third, &[problem]).await?;
        let (check, reason) = problem.expected_finding();
        check_rejected(&cluster, leader, &[blocker("n3", check, reason)])
            .await
            .with_context(|| format!("{problem:?}"))?;
        problem.check_warning(&mut operator)?;
        if problem == MemberProblem::WrongKek {
            operator.advice("EK-1508").shows("n3.kek");
            operator.advice("EK-1507").printed_by("doctor").shows("n3.kek");
        }
        cluster.set_clock_offset(third, 0)?;
        let original = original.clone();
        cluster.node(third).process.change(move |config| config.arguments = original);
        if problem == MemberProblem::EncryptionDisabled {
            restart_with(&cluster, third, &[]).await?;
            operator.advice("EK-1247").resolves();
        }
    }
    let page = cluster.node(leader).http("/metrics").await?.body;
    for (check, _) in MemberProblem::ALL.map(MemberProblem::expected_finding) {
        let metric = format!("elastickv_encryption_gate_refusals_total{{check=\"{check}\"}} 1");
        ensure!(page.lines().any(|line| line == metric), "missing metric: {metric}");
    }

    let colliding = check_colliding_name(&cluster, leader).await?;
    let new_node = cluster.add_joining_node().await?;
    MemberProblem::WrongKek.inject(&cluster, new_node)?;
    cluster.start(new_node)?;
    cluster.wait_for_answer(new_node, TIMEOUT).await?;
    let address = cluster.node(new_node).address.to_string();
    admin(&cluster, &format!("cluster add n4={address} --no-wait"), 0).await?;
    let lenient =
        |config: &mut ProcessConfig| config.arguments.push("--testing-without=unique-short-ids".into());
    cluster.node(third).process.change(lenient);
    restart_with(&cluster, third, &[]).await?;
    restart_with(&cluster, second, &[MemberProblem::ClockSkew]).await?;
    let colliding = admit(&mut cluster, third, &colliding).await?;
    cluster.transfer_leadership(leader, TIMEOUT).await?;
    restart_with(&cluster, third, &[MemberProblem::Unreachable]).await?;
    let mut all = vec![blocker("", "quorum-answers", "NoQuorum")];
    all.extend(["n1", &cluster.node(colliding).name].map(|member| blocker(member, SHORT_IDS.0, SHORT_IDS.1)));
    for (member, problem) in [
        ("n2", MemberProblem::ClockSkew),
        ("n3", MemberProblem::Unreachable),
        ("n4", MemberProblem::WrongKek),
    ] {
        let (check, reason) = problem.expected_finding();
        all.push(blocker(member, check, reason));
    }
    all.sort();
    check_rejected(&cluster, leader, &all).await.context("all problems together")?;
    let check = "encryption enable-storage-envelope --dry-run";
    let ended = operator.terminal_in(check, &[("COLUMNS", "120")])?.wait_for_exit(3).await?;
    operator.capture("encryption-check-problems", check, &[&ended.screen]);
    operator.compare_with_golden()?;

    // A restarted member refuses to start, and its error names both colliding nodes. Running members continue.
    let error = refused_start(&cluster.node(third).process, EXIT_START_REFUSED, SHORT_IDS.1).await?;
    ensure!(error.contains("n1") && error.contains(&cluster.node(colliding).name), "{error}");
    cluster.kill(&[colliding])?;
    cluster.remove(&[leader, second], colliding).await?;
    let result = cluster.node(leader).client().check_gate(v1::OperationKind::EnableStorage).await?;
    let collision = blocker("n1", SHORT_IDS.0, SHORT_IDS.1);
    ensure!(blockers(&result.findings).contains(&collision), "the removed member was forgotten");
    cluster.check_digests().await?;
    cluster.finish().await
}

/// Check that a node is not admitted if a member has the same short id. Returns the name of the rejected node.
async fn check_colliding_name(cluster: &Cluster, leader: NodeIndex) -> Result<String> {
    let short = FullNodeId::of_name("n1").short();
    let mut names = (4_u32..).map(|number| format!("n{number}"));
    let colliding =
        names.find(|name| FullNodeId::of_name(name).short() == short).context("no colliding name")?;
    let configured = cluster.node(leader).client().status().await?.configuration_index;
    let rejected = admin(cluster, &format!("cluster add {colliding}=127.0.0.1:1 --no-wait"), 3).await?;
    let text = rejected["error"]["message"].as_str().unwrap_or_default();
    ensure!(text.contains("short id"), "{rejected}");
    let now = cluster.node(leader).client().status().await?.configuration_index;
    ensure!(now == configured, "a rejected node changed the membership");
    Ok(colliding)
}

/// Add the colliding node through a leader that does not check short ids.
async fn admit(cluster: &mut Cluster, lenient: NodeIndex, name: &str) -> Result<NodeIndex> {
    cluster.transfer_leadership(lenient, TIMEOUT).await?;
    let members = cluster.node_indexes();
    let colliding = cluster.add_joining_node_named(name.to_owned()).await?;
    cluster.start(colliding)?;
    cluster.add_learner(&members, colliding).await?;
    cluster.settle(TIMEOUT).await?;
    Ok(colliding)
}
