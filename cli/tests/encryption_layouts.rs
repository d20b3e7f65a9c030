//! Compares the output of the encryption and diagnostic commands with the files in tests/golden.

use elastickv_admin::client::{LogView, Survey};
use elastickv_admin::cluster::reports::{LogLevelReport, LogLevelRow};
use elastickv_admin::doctor::reports::{DoctorReport, Examination, of_encryption, of_gate, of_survey};
use elastickv_admin::encryption::reports::{
    CheckReport, DisableReport, EncryptionStage, EncryptionStatusReport, EvidenceReport, Gathered,
    JudgementView, KeyBudget, KeyReport, KeyView, KeysReport, LeakEvidence, MemberKek, MemberReply,
    OperationHistoryReport, OperationKind, OperationReport, OperationView, RegisteredReport, RegisteredRow,
    SimulationReport,
};
use elastickv_admin::error::Code;
use elastickv_admin::output::amounts::Decimal;
use elastickv_admin::report::service::ServiceView;
use elastickv_admin::report::{FinishedCommand, Strictness};
use elastickv_admin::support_bundle::reports::{BundledFile, LeftOut, SupportReport};
use elastickv_proto::v1;

use crate::backup_layouts::backups;
use crate::encryption_samples::{self as responses, OLD_KEY, RAFT_KEY, STORAGE_KEY};
use crate::golden_files::{self, CLI, check, check_report, finished};
use crate::samples;

const RETRY_COMMAND: &str =
    "{cli} encryption rotate-dek --purpose storage --op-id 01937a5e-0000-7000-8000-000000000001";

fn encryption(survey: &Survey, replies: &MemberReply) -> EncryptionStatusReport {
    EncryptionStatusReport::of(survey, replies, samples::NOW)
}

fn status(survey: &Survey, replies: &MemberReply) -> FinishedCommand<EncryptionStatusReport> {
    let report = encryption(survey, replies);
    finished(report.problem(), report.warnings(), report)
}

#[test]
fn encryption_status() {
    let healthy = samples::healthy();
    check("encryption-status", 0, &status(&healthy, &responses::encrypted()));
    check("encryption-status-clear", 0, &status(&healthy, &responses::clear(&healthy)));
    let troubled = status(&samples::troubled(), &responses::troubled());
    check("encryption-status-troubled", 7, &troubled);
    golden_files::assert_ascii(&troubled.result.unwrap().report);
}

/// Without a leader, the report uses the state of the only member that answers.
#[test]
fn status_without_a_leader() {
    let mut replies = responses::encrypted();
    replies.retain(|name, _| name == "n1");
    let finished = status(&samples::without_quorum(), &replies);
    assert_eq!(finished.exit.code(), 7);
    let report = &finished.result.as_ref().unwrap().report;
    assert_eq!((report.leader.as_deref(), report.told_by.as_deref()), (None, Some("n1")));
    assert_eq!(report.stage, Some(EncryptionStage::StorageEncrypted));
}

#[test]
fn different_states_at_the_same_index_are_a_fault() {
    let mut replies = responses::encrypted();
    let facts = replies.get_mut("n3").unwrap().as_mut().ok().unwrap().facts.as_mut().unwrap();
    facts.fingerprint = vec![0xcd; 32].into();
    let finished = status(&samples::healthy(), &replies);
    assert_eq!((finished.error().unwrap().code(), finished.exit.code()), (Code::StateDiffers, 9));
    let facts = replies.get_mut("n3").unwrap().as_mut().ok().unwrap().facts.as_mut().unwrap();
    facts.control_index = Some(184_101);
    assert_eq!(status(&samples::healthy(), &replies).exit.code(), 0);
}

fn checked(passes: bool) -> FinishedCommand<CheckReport> {
    let judgement = JudgementView::from(&responses::judgement(passes));
    let keks = MemberKek::of(&encryption(&samples::healthy(), &responses::encrypted()));
    let report = CheckReport { cluster_name: "prod-tokyo".to_owned(), judgement, keks };
    finished(report.judgement.refusal(), report.judgement.warnings(), report)
}

#[test]
fn preflight_checks() {
    check("encryption-check-refused", 3, &checked(false));
    let finished = checked(true);
    check("encryption-check-passed", 0, &finished);
    let strict = Strictness { fail_on_warnings: true, ..Strictness::default() };
    let again = FinishedCommand::new("encryption bootstrap", finished.result, finished.facts, strict);
    assert_eq!(again.exit.code(), 4);
}

#[test]
fn simulated_retirement() {
    let judgement = JudgementView::from(&responses::blocked_retirement());
    let problem = judgement.refusal();
    let backups = Some(backups().keks);
    let report = SimulationReport::new("prod-tokyo".to_owned(), OLD_KEY, judgement, backups);
    check("encryption-retire-simulated", 3, &finished(problem, Vec::new(), report));
}

fn operation(operation: OperationView) -> FinishedCommand<OperationReport> {
    let report =
        OperationReport { cluster_name: "prod-tokyo".to_owned(), applied_index: None, operation, next: None };
    finished(report.operation.problem(RETRY_COMMAND), Vec::new(), report)
}

#[test]
fn operations() {
    for (name, exit_status, response) in [
        ("encryption-rotate-done", 0, responses::rotation(v1::OperationState::Done)),
        ("encryption-rotate-running", 8, responses::rotation(v1::OperationState::Running)),
        ("encryption-rotate-refused", 11, responses::rotation(v1::OperationState::Refused)),
        ("encryption-cutover-waiting", 8, responses::partial_cutover()),
    ] {
        let view = OperationView::from(&response);
        assert!(response.done.is_none() || view.changed == Some(true), "{name}");
        check(name, exit_status, &operation(view));
    }
}

#[test]
fn cutover_with_failed_checks() {
    let judgement = JudgementView::from(&responses::judgement(false));
    let kind = OperationKind::EnableStorageEnvelope;
    let finished = operation(OperationView::stopped_by(judgement, &responses::OPERATION, kind));
    assert_eq!(finished.error().unwrap().blocking().len(), 2);
    check("encryption-cutover-refused", 3, &finished);
}

#[test]
fn data_keys() {
    use v1::{KeyState, Purpose};
    let raft = v1::EncryptionKey {
        closed_index: Some(190_000),
        last_encrypted: vec![v1::LastEncrypted { group_id: 1, index: 184_299 }],
        floors: vec![1],
        ..responses::key(RAFT_KEY, Purpose::Raft, KeyState::Closed, 30)
    };
    let retired = v1::EncryptionKey {
        kek: None,
        closed_index: Some(180_000),
        retired_index: Some(181_000),
        writers: Vec::new(),
        ..responses::key(OLD_KEY, Purpose::Storage, KeyState::Retired, 92)
    };
    let keys = [retired, responses::key(STORAGE_KEY, Purpose::Storage, KeyState::Active, 3), raft];
    let list = KeysReport {
        budgets: KeyBudget::all(
            &samples::healthy(),
            &encryption(&samples::healthy(), &responses::encrypted()),
        ),
        cluster_name: "prod-tokyo".to_owned(),
        applied_index: Decimal(184_302),
        keys: keys.iter().map(KeyView::from).collect(),
    };
    check_report("encryption-keys-list", list);
    let key = KeyView::from(&keys[2]);
    let show = KeyReport { cluster_name: "prod-tokyo".to_owned(), applied_index: Decimal(184_302), key };
    check_report("encryption-keys-show", show);
}

#[test]
fn history_of_operations() {
    let operations = [
        responses::rotation(v1::OperationState::Running),
        responses::rotation(v1::OperationState::Refused),
        responses::partial_cutover(),
        responses::rotation(v1::OperationState::Done),
    ];
    let report = OperationHistoryReport {
        cluster_name: "prod-tokyo".to_owned(),
        applied_index: Decimal(184_302),
        operations: operations.iter().map(OperationView::from).collect(),
        more: true,
    };
    check_report("encryption-history", report);
}

#[test]
fn registered_writers() {
    let row = |key_id: u32, changed| RegisteredRow {
        key_id,
        key_hex: format!("{key_id:#010x}"),
        node: Some("n3".to_owned()),
        full_id_hex: "0x08b37d07b558d826".to_owned(),
        local_epoch: 8,
        changed,
    };
    let report = RegisteredReport {
        cluster_name: "prod-tokyo".to_owned(),
        applied_index: Some(Decimal(184_306)),
        rows: vec![row(STORAGE_KEY, true), row(RAFT_KEY, false)],
    };
    check_report("encryption-register-writer", report);
}

#[test]
fn steps_to_remove_encryption() {
    let report = DisableReport::default();
    check("encryption-disable", 3, &finished(Some(report.problem()), Vec::new(), report));
}

fn doctor(survey: &Survey, replies: &MemberReply, gate: &v1::Judgement) -> DoctorReport {
    let mut examination = Examination::default();
    examination.clients = Some(ServiceView::of(&survey.health()));
    examination.examined("members, leader, disks", of_survey(survey));
    examination
        .examined("DEKs and their limits, sidecars, stage", of_encryption(&encryption(survey, replies)));
    examination.examined("KEKs, with a test on each member", of_gate(&JudgementView::from(gate)));
    examination.not_named("backups", "there are none; see `backup schedule`");
    let keks = MemberKek::of(&encryption(survey, replies));
    DoctorReport { keks, ..examination.report("prod-tokyo", samples::NOW, CLI) }
}

#[test]
fn doctor_findings() {
    let report = doctor(&samples::troubled(), &responses::troubled(), &responses::judgement(false));
    check("doctor-troubled", 9, &finished(report.problem(), Vec::new(), report));
    let report = doctor(&samples::healthy(), &responses::encrypted(), &v1::Judgement::default());
    check("doctor-well", 0, &finished(report.problem(), Vec::new(), report));
}

#[test]
fn evidence() {
    let survey = samples::healthy();
    let status = encryption(&survey, &responses::encrypted());
    let keys = [
        responses::key(OLD_KEY, v1::Purpose::Storage, v1::KeyState::Retiring, 95),
        responses::key(STORAGE_KEY, v1::Purpose::Storage, v1::KeyState::Active, 3),
        responses::key(RAFT_KEY, v1::Purpose::Raft, v1::KeyState::Active, 95),
    ];
    let done = OperationView::from(&responses::rotation(v1::OperationState::Done));
    let scan =
        br#"{"kind":"LeakScan","data":{"directory":"/var/lib/elastickv","files":"41","bytes":"3221225472",
        "canaries":"1000","canaries_found":"0"}}"#;
    let report = EvidenceReport::of(Gathered {
        survey: &survey,
        status: &status,
        keys: &keys,
        operations: vec![done],
        operations_cut: false,
        leak_scans: vec![LeakEvidence::parse("n1.json", scan).unwrap()],
        backup_keks: Some(backups().keks),
    });
    assert!(report.leak().is_none());
    check_report("encryption-report", report);
}

#[test]
fn log_levels() {
    let view = |level: &str, until: Option<&str>| LogView {
        level: level.to_owned(),
        configured: "info".to_owned(),
        until: until.map(str::to_owned),
    };
    let row = |name: &str, log: Option<LogView>, before: Option<&str>| LogLevelRow {
        name: name.to_owned(),
        error: log.is_none().then(|| "no answer (2.0s)".to_owned()),
        log,
        before: before.map(str::to_owned),
        ..LogLevelRow::default()
    };
    let members = vec![
        row("n1", Some(view("debug", Some("2026-11-01T08:24:03.007Z"))), Some("info")),
        row("n2", Some(view("info", None)), None),
        row("n3", None, None),
    ];
    let report = LogLevelReport { cluster_name: "prod-tokyo".to_owned(), members };
    check("log-level", 7, &finished(report.problem(), Vec::new(), report));
}

#[test]
fn support_bundles() {
    let file = |name: &str, bytes| BundledFile {
        name: name.to_owned(),
        bytes: Decimal(bytes),
        sha256: "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08".to_owned(),
    };
    let left_out = vec![
        LeftOut { what: "keys and values of users".into(), because: "they are never requested".into() },
        LeftOut { what: "settings and metrics of n3".into(), because: "no answer (2.0s)".into() },
    ];
    let files = vec![file("status.json", 4711), file("nodes/n1/metrics.txt", 20_113)];
    let name = "elastickv-support-prod-tokyo-20261101T081403Z.tar.gz";
    let silent = vec!["n3".to_owned()];
    let report = SupportReport::new(std::path::Path::new(name), 31_232, files, left_out).without(silent);
    check_report("support-bundle", report);
}
