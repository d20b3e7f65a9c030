//! Compares the output of all commands with the files in tests/golden.

use std::collections::{BTreeMap, BTreeSet};

use elastickv_admin::args::OutputFormat;
use elastickv_admin::certs::reports::{Credential, CredentialReport};
use elastickv_admin::client::{CommandFacts, MemberRole, MemberRow};
use elastickv_admin::cluster::reports::{
    DigestReport, DigestRow, DrainReport, LeaderTransferReport, MembershipChangeReport, MembershipStep,
    SnapshotReport, SnapshotRow, StatusReport, WaitReport, status_warnings,
};
use elastickv_admin::data::dynamodb::reports::DynamodbTablesReport;
use elastickv_admin::data::kv::reports::{
    DeleteRangeReport, ExportReport, GetReport, ImportReport, KeyHistoryReport, KeyValuePair, PutReport,
    ScanReport, TxnReport, TxnRow, TxnVerb, VersionRow,
};
use elastickv_admin::demo::reports::{DemoReport, StageView, WritesView};
use elastickv_admin::encryption::reports::{NodeIdsReport, ResyncKey, ResyncReport};
use elastickv_admin::encryption::scan::reports::{LeakFinding, LeakReport};
use elastickv_admin::error::{Blocker, CliError, Code, Warning};
use elastickv_admin::kms::reports::{KekCheckReport, KekMadeReport, KekPolicyReport, KekSchemesReport};
use elastickv_admin::output::amounts::{Decimal, Millis, utc};
use elastickv_admin::output::notation::{DisplayBytes, Notation};
use elastickv_admin::report::{FinishedCommand, Report, Strictness, envelope};
use elastickv_admin::schema::KINDS;
use elastickv_admin::tools::reports::ExplainReport;
use elastickv_proto::v1;
use elastickv_types::KekLabel;
use serde_json::Value;

use crate::golden_files::{self, CLI, check, check_report, compare, finished};
use crate::samples;

fn status(survey: &elastickv_admin::client::Survey) -> FinishedCommand<StatusReport> {
    let report = StatusReport::of(survey, samples::NOW);
    finished(report.problem(), status_warnings(survey), report)
}

#[test]
fn dynamodb_tables() {
    let key = |name: &str, kind: &str| v1::DynamodbKey { name: name.to_owned(), r#type: kind.to_owned() };
    let table = |name: &str, keys, items| v1::DynamodbTable {
        name: name.to_owned(),
        status: "ACTIVE".to_owned(),
        keys,
        items,
        bytes: items * 300,
        ..Default::default()
    };
    let (name, status, keys) = ("by-state".to_owned(), "CREATING".to_owned(), vec![key("state", "S")]);
    let indexes = vec![v1::DynamodbIndex { name, global: true, status, keys, items: 1200, bytes: 48_000 }];
    let orders = v1::DynamodbTable {
        indexes,
        ..table("orders", vec![key("customer", "S"), key("time", "N")], 52_000)
    };
    let sessions = v1::DynamodbTable {
        ttl_attribute: "until".to_owned(),
        ..table("sessions", vec![key("id\n", "B")], 7)
    };
    let tables = vec![orders.into(), sessions.into()];
    check_report("dynamodb-tables", DynamodbTablesReport { cluster_name: "prod-tokyo".to_owned(), tables });
}

#[test]
fn credentials() {
    let made = |kind, name: &str, files: &[&str], access_entry: Option<&str>| CredentialReport {
        kind,
        name: name.to_owned(),
        files: files.iter().map(|file| (*file).to_owned()).collect(),
        valid_until: (kind != Credential::Token).then(|| "2027-11-21T20:00:00.000Z".to_owned()),
        access_list: access_entry.map(|_| "certificates"),
        access_entry: access_entry.map(str::to_owned),
    };
    let authority = made(Credential::Authority, "elastickv", &["certs/ca.key", "certs/ca.crt"], None);
    check_report("certs-ca", authority);
    let entry = "- name: alice\n  roles: [read]";
    let client = made(Credential::Client, "alice", &["certs/alice.key", "certs/alice.crt"], Some(entry));
    check_report("certs-client", client);
}

#[test]
fn wrapping_keys() {
    let file = "/etc/elastickv/kek".to_owned();
    let uri = format!("file:{file}");
    let made = KekMadeReport { file, uri: uri.clone(), version: "b9a0478b".to_owned() };
    check_report("kms-generate", made);
    let kek = KekLabel { provider: "file".into(), key: "kek".into(), version: "b9a0478b".into() };
    let found = |context_bound| KekCheckReport {
        uri: uri.clone(),
        kek: kek.clone(),
        identity: None,
        key_state: None,
        open_ms: 0.146,
        wrap_ms: 0.03,
        unwrap_ms: 0.019,
        context_bound,
    };
    check_report("kms-check", found(true));
    check_report("kms-check-unbound", found(false));
    check_report("kms-list-schemes", KekSchemesReport::default());
    let policy = "path \"transit/decrypt/elastickv\" { capabilities = [\"update\"] }\n".to_owned();
    check_report(
        "kms-policy",
        KekPolicyReport { uri: "vault-transit://transit/elastickv".to_owned(), policy },
    );
}

#[test]
fn leak_scan_results() {
    let report = |findings: Vec<LeakFinding>, total| LeakReport {
        directory: "/var/lib/elastickv".to_owned(),
        files: Decimal(41),
        bytes: Decimal(3_221_225_472),
        canaries: Decimal(1000),
        canaries_found: Decimal(findings.len() as u64),
        findings_total: Decimal(total),
        findings,
    };
    let file = |name: &str| format!("/var/lib/elastickv/groups/1/{name}");
    let found = vec![
        LeakFinding { file: file("log/000001.log"), offset: Decimal(4096), canary_line: 3, spelling: "raw" },
        LeakFinding { file: file("state/7"), offset: Decimal(17), canary_line: 912, spelling: "base64" },
    ];
    let problem = CliError::new(Code::LeakFound, "2 of 1000 canaries were found");
    check("scan-leak-found", 9, &finished(Some(problem), Vec::new(), report(found, 7)));
    check_report("scan-leak-clean", report(Vec::new(), 0));
}

#[test]
fn demonstrations() {
    let stage =
        |stage, ok, ms, text: &str| StageView { stage, ok, took_ms: Millis(ms), evidence: text.into() };
    let report = |last: StageView, directory: Option<&str>| DemoReport {
        stages: vec![
            stage("create cluster", true, 912, "n1, n2, n3 are ready; 40 writes acknowledged"),
            stage("raft cutover", true, 2_310, "n1 killed, n2 leads; encrypted from index 57"),
            last,
        ],
        writes: WritesView {
            acknowledged: Decimal(1834),
            read: Decimal(229),
            refused: Decimal(2),
            unknown: Decimal(1),
            longest_gap_ms: Millis(1_402),
        },
        took_ms: Millis(25_020),
        directory: directory.map(str::to_owned),
    };
    let good = stage("last leak scan", true, 2_101, "NONE found in 163 files of 7 directories, 262 MiB");
    check_report("demo", report(good, None));
    let bad = stage("read back", false, 52, "live/000017 was acknowledged, but is lost");
    let problem = CliError::new(Code::StageFailed, "read back: live/000017 was acknowledged, but is lost");
    let failed = report(bad, Some("/tmp/elastickv-demo-0b1f"));
    check("demo-failed", 9, &finished(Some(problem), Vec::new(), failed));
}

#[test]
fn recreated_sidecar() {
    let key = |key_id: u32, purpose| ResyncKey {
        key_id,
        key_hex: format!("{key_id:#010x}"),
        purpose,
        state: "active",
        local_epoch: 8,
    };
    let file = "/var/lib/elastickv/encryption/keys.json";
    let report = ResyncReport {
        directory: "/var/lib/elastickv".to_owned(),
        node: "n3".to_owned(),
        in_order: false,
        source: "store",
        leader_asked: true,
        control_index: Decimal(184_100),
        kept_aside: Some(format!("{file}.aside-1")),
        damage: Some(format!("{file} is damaged: field active is missing")),
        keys: vec![key(0x1234_5678, "storage"), key(0x9abc_def0, "raft")],
    };
    check_report("resync", report);
}

#[test]
fn node_ids() {
    let names = |of: &[&str]| of.iter().map(|name| name.parse().unwrap()).collect::<Vec<_>>();
    let report = NodeIdsReport::of(&names(&["n1", "n2"]), &names(&["n4"]));
    check_report("node-ids", report);
}

#[test]
fn cluster_status() {
    for (name, exit_status, survey) in [
        ("status-healthy", 0, samples::healthy()),
        ("status-troubled", 7, samples::troubled()),
        ("status-no-quorum", 7, samples::without_quorum()),
    ] {
        let finished = status(&survey);
        check(name, exit_status, &finished);
        golden_files::assert_ascii(&finished.result.unwrap().report);
    }
}

#[test]
fn all_document_formats_contain_the_same_data() {
    let finished = status(&samples::troubled());
    let json: Value = serde_json::from_str(&envelope::json(&finished, CLI).unwrap()).unwrap();
    let yaml: Value = serde_yaml::from_str(&envelope::yaml(&finished, CLI).unwrap()).unwrap();
    let line = envelope::ndjson(&finished, CLI).unwrap();
    assert_eq!(yaml, json);
    assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), json);
    assert_eq!(line.lines().count(), 1);
}

/// Collects the field names of a schema in `found`, grouped by the path of their parent object.
fn list_fields(path: &str, schema: &Value, types: &Value, found: &mut BTreeMap<String, BTreeSet<String>>) {
    let reference = schema["$ref"].as_str().and_then(|link| link.strip_prefix("#/$defs/"));
    let alternatives = ["anyOf", "oneOf", "allOf"].iter().filter_map(|key| schema[*key].as_array()).flatten();
    for same in reference.map(|name| &types[name]).into_iter().chain(alternatives) {
        list_fields(path, same, types, found);
    }
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        found.entry(path.to_owned()).or_default().insert(name.clone());
        list_fields(&format!("{path}.{name}"), field, types, found);
    }
    if let Some(items) = schema.get("items") {
        list_fields(&format!("{path}[]"), items, types, found);
    }
}

/// Clients rely on these field names. Within one version of the JSON output, fields are never removed or renamed.
#[test]
fn fields_of_all_documents() {
    let mut found = BTreeMap::new();
    for kind in KINDS {
        let schema = kind.schema();
        for part in ["data", "item"] {
            list_fields(kind.name, &schema["properties"][part], &schema["$defs"], &mut found);
        }
    }
    let line = |(path, fields): (&String, &BTreeSet<String>)| {
        format!("{path}: {}\n", fields.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
    };
    compare("json-fields.txt", &found.iter().map(line).collect::<String>());
}

#[test]
fn members_and_their_changes() {
    let report = MembershipChangeReport {
        cluster_name: "prod-tokyo".to_owned(),
        step: MembershipStep::Promote,
        member: "n4".to_owned(),
        address: "10.0.0.14:50051".to_owned(),
        membership_index: Decimal(184_303),
        unchanged: false,
    };
    check_report("promote", report);
    let report = LeaderTransferReport {
        cluster_name: "prod-tokyo".to_owned(),
        from: "n2".to_owned(),
        to: "n1".to_owned(),
        term: Some(Decimal(5)),
        unchanged: false,
    };
    check_report("transfer-leader", report);
    check_report(
        "drain",
        DrainReport {
            member: "n2".to_owned(),
            transferred: Decimal(1),
            replicas_moved: None,
            unchanged: false,
        },
    );
}

#[test]
fn digests_that_differ() {
    let row = |member: &str, digest: Option<u8>, differs| DigestRow {
        member: member.to_owned(),
        group_id: Decimal(1),
        role: MemberRole::Voter,
        digest: digest.map(|byte| format!("{byte:02x}").repeat(32)),
        rows: digest.map(|_| Decimal(190_211)),
        keys: digest.map(|_| Decimal(102_004)),
        differs,
        error: digest.is_none().then(|| "no answer (2.0s)".to_owned()),
    };
    let report = DigestReport {
        cluster_name: "prod-tokyo".to_owned(),
        group_id: Decimal(1),
        index: Decimal(184_302),
        ts: Decimal(117_540_181_968_000_000),
        equal: Some(false),
        members: vec![row("n1", Some(0xab), false), row("n2", Some(0xcd), true), row("n3", None, false)],
    };
    check("digest-differs", 9, &finished(report.problem(), Vec::new(), report));
}

#[test]
fn snapshots_of_some_members() {
    let row = |member: &str, error: Option<&str>| SnapshotRow {
        member: member.to_owned(),
        group_id: Decimal(1),
        index: error.is_none().then_some(Decimal(184_302)),
        bytes: error.is_none().then_some(Decimal(52_428_800)),
        first_log_index: error.is_none().then_some(Decimal(184_303)),
        error: error.map(str::to_owned),
    };
    let members = vec![row("n1", None), row("n3", Some("connection refused"))];
    let report =
        SnapshotReport { cluster_name: "prod-tokyo".to_owned(), group_id: Decimal(1), purged: true, members };
    check("snapshot-partial", 7, &finished(report.problem(), Vec::new(), report));
}

#[test]
fn unsuccessful_wait() {
    let report = WaitReport {
        conditions: vec!["ready".to_owned()],
        waited_ms: Millis(60_000),
        met: false,
        missing: vec!["n3 does not answer (connection refused)".to_owned()],
    };
    let problem =
        CliError::new(Code::WaitEnded, "not met after 60s: n3 does not answer (connection refused)");
    check("wait-ended", 8, &finished(Some(problem), Vec::new(), report));
}

fn bytes(bytes: impl AsRef<[u8]>) -> DisplayBytes {
    DisplayBytes::new(bytes.as_ref(), Notation::Text)
}

#[test]
fn keys_and_values() {
    let pair = |key: &[u8], value: &[u8]| KeyValuePair { key: bytes(key), value: Some(bytes(value)) };
    let report = ScanReport {
        pairs: vec![
            pair(b"user/1", "größe\n".as_bytes()),
            pair(b"user/\x00\xff", &[0xde, 0xad, 0xbe, 0xef]),
            pair(b"user/with-a-rather-long-key/and-a-long-value", &[b'x'; 60]),
        ],
        count: Decimal(3),
        more: false,
        read_ts: Some(Decimal(117_540_181_968_000_000)),
        stale: false,
        keys_only: false,
    };
    check_report("scan", report);
    let report = PutReport {
        key: bytes(b"user/1"),
        value_bytes: Decimal(8),
        commit_index: Decimal(184_303),
        commit_ts: Some(Decimal(117_540_181_968_000_000)),
        ttl_ms: Some(Millis(600_000)),
        already_applied: false,
    };
    check_report("put", report);
}

#[test]
fn key_history() {
    let row = |ms: u64, value: Option<&[u8]>, expires: Option<u64>| VersionRow {
        commit_ts: Decimal(ms << 16),
        committed: utc(ms),
        deleted: value.is_none(),
        expires: expires.map(utc),
        value: value.map(bytes),
    };
    let report = KeyHistoryReport {
        key: bytes(b"user/1"),
        versions: vec![
            row(1_793_520_843_007, Some("größe\n".as_bytes()), Some(1_793_521_443_007)),
            row(1_793_520_843_000, None, None),
            row(1_793_434_443_000, Some(&[b'x'; 60]), None),
        ],
        more: true,
    };
    check_report("history", report);
}

#[test]
fn a_transaction() {
    let row = |line, verb, key: &str, value: Option<&str>, commit_ts: Option<u64>| TxnRow {
        line,
        verb,
        key: bytes(key),
        value: value.map(bytes),
        commit_ts: commit_ts.map(Decimal),
    };
    let report = TxnReport {
        rows: vec![
            row(2, TxnVerb::Check, "seat/12", None, None),
            row(3, TxnVerb::Get, "guest/ada", Some("no seat yet"), Some(117_540_181_967_000_000)),
            row(4, TxnVerb::Get, "guest/bob", None, None),
            row(5, TxnVerb::Put, "guest/ada", None, None),
            row(6, TxnVerb::Delete, "waiting/ada", None, None),
        ],
        start_ts: Decimal(117_540_181_967_900_000),
        commit_ts: Some(Decimal(117_540_181_968_000_000)),
        commit_index: Some(Decimal(184_303)),
        already_applied: false,
        retries: 1,
    };
    check_report("txn", report);
}

#[test]
fn export_import_and_delete_range() {
    let report = ExportReport {
        file: Some("users.ndjson".to_owned()),
        read_ts: Decimal(117_540_181_968_000_000),
        pairs: Decimal(1_204_551),
        resumed_behind: Decimal(800_000),
    };
    let piped = ExportReport { file: None, ..report.clone() };
    assert_eq!(piped.verbatim(OutputFormat::Table).as_deref(), Some(&b""[..]));
    check_report("export", report);
    let report = ImportReport {
        file: Some("users.ndjson".to_owned()),
        pairs: Decimal(1_204_551),
        over: Decimal(12),
        resumed_behind: Decimal(0),
        last_commit_ts: Some(Decimal(117_540_181_968_000_000)),
    };
    check_report("import", report);
    let report = DeleteRangeReport {
        start: bytes(b"user/"),
        end: bytes(b"user0"),
        deleted: Decimal(1_204_551),
        at_least: false,
        commit_ts: Some(Decimal(117_540_181_968_000_000)),
    };
    check_report("delete-range", report);
}

#[test]
fn get_prints_only_the_value() {
    let report = |raw, value: Option<&[u8]>| GetReport {
        key: bytes(b"k"),
        exists: value.is_some(),
        value: value.map(bytes),
        read_at_index: Decimal(9),
        commit_ts: None,
        read_ts: None,
        expires: None,
        stale: false,
        raw,
    };
    assert_eq!(report(false, Some(b"a\x00")).verbatim(OutputFormat::Table).unwrap(), b"a\\x00\n");
    assert_eq!(report(true, Some(b"a\x00")).verbatim(OutputFormat::Table).unwrap(), b"a\x00");
    assert_eq!(report(false, None).verbatim(OutputFormat::Table).unwrap(), b"");
    assert_eq!(report(false, Some(b"a")).verbatim(OutputFormat::Wide), None);
    check_report("get", report(false, Some(b"hello")));
}

#[test]
fn explained_error() {
    check_report("explain", ExplainReport::one(Code::NoQuorum, CLI));
}

#[test]
fn errors_have_the_same_envelope() {
    let error = CliError::new(Code::NoQuorum, "leader n2 has no quorum: 1 of 3 voters answer, 2 are needed")
        .blocked_by(vec![Blocker { member: "n3".to_owned(), reason: "no answer (2.0s)".to_owned() }]);
    let warnings = vec![Warning::new(Code::MixedBuilds, "members run different builds: 71ab03f, 9f2c1e0")];
    let row = |id: &str, role, reachable: bool| MemberRow {
        id: id.to_owned(),
        address: format!("10.0.0.1{}:50051", id.trim_start_matches('n')),
        role,
        reachable: Some(reachable),
        age_ms: reachable.then_some(Millis(2)),
        last_error: (!reachable).then(|| "no answer (2.0s)".to_owned()),
    };
    let members = vec![
        row("n1", MemberRole::Leader, true),
        row("n2", MemberRole::Voter, true),
        row("n3", MemberRole::Voter, false),
    ];
    let cluster_id = Some("c7e1f0aa-3c52-4f1e-9d0b-6a1f2e3d4c5b".to_owned());
    let facts = CommandFacts { cluster_id, members, warnings, ..CommandFacts::default() };
    let finished: FinishedCommand<PutReport> =
        FinishedCommand::new("kv put", Err(error), facts, Strictness::default());
    compare("failure.json", &envelope::json(&finished, CLI).unwrap());
}
