//! Tests of `elastickv-admin` that need no cluster.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use assert_cmd::assert::OutputAssertExt;
use predicates::prelude::*;
use predicates::str::{contains, starts_with};
use serde_json::Value;

use crate::program::{PROGRAM, RunWithJson, admin, assert_contains, parse, unused_address};

/// Builds a command with an endpoint on which no server listens.
fn unconnected(line: &str) -> assert_cmd::Command {
    admin(&format!("{line} --endpoint {}", unused_address()))
}

#[test]
fn invalid_command_lines_are_usage_errors() {
    let mut bad_name = admin("cluster add");
    bad_name.arg("bad name=a:1");
    let lines = [
        "cluster stats",
        "cluster status --frobnicate",
        "kv get",
        "kv list --prefix a --start b",
        "cluster wait --for miracle",
        "cluster add n4=host:bad --no-wait",
        "kv put a b --op-id 7",
        "kv put a b --op-id 01937a5e-0000-4000-8000-000000000001",
        "kv put a b --if-version present",
        "kv put a b --ttl 0s",
        "kv export --resume",
        "kv delete-range --all --prefix a",
        "kv delete-range",
        "--endpoint nonsense cluster status",
        "--deadline soon cluster status",
    ];
    for mut command in lines.map(admin).into_iter().chain([bad_name]) {
        let four_lines = predicate::function(|text: &str| text.lines().count() == 4);
        command.assert().code(2).stdout("").stderr(starts_with("error EK-0001: ").and(four_lines));
    }
}

#[test]
fn reads_endpoints_from_the_environment() {
    let bad = admin("cluster status").env("ELASTICKV_ENDPOINT", "nonsense").assert().code(2);
    bad.stderr(starts_with("error EK-0001: ELASTICKV_ENDPOINT: \"nonsense\""));
    admin("version").env("ELASTICKV_ENDPOINT", "").assert().code(0);
}

#[test]
fn suggests_the_group_of_a_command() {
    for (typed, wanted) in
        [("status", "cluster status   # or audit status, encryption status"), ("get", "kv get\n")]
    {
        let refused = admin(typed).assert().code(2);
        refused.stderr(contains(format!("  try   elastickv-admin {wanted}")));
    }
}

#[test]
fn an_omitted_value_is_read_from_standard_input_if_it_has_data() {
    unconnected("kv put k").assert().code(2).stderr(starts_with("error EK-0001: no value given"));
    unconnected("kv put k").write_stdin("v").assert().code(5);
}

#[test]
fn usage_errors_have_an_envelope() {
    for flags in ["-o json", "-ojson", "--output=json", "--output json"] {
        let document = parse(&admin(&format!("cluster wait {flags}")).assert().code(2).get_output().stdout);
        assert_eq!(document["ok"], false);
        assert_eq!(document["command"], "cluster wait");
        assert_eq!(document["error"]["code"], "EK-0001");
        assert_eq!(document["exit_code"], 2);
    }
    // `--raw` conflicts with JSON output.
    admin("kv get a --raw").fails_with(2, "EK-0001");
}

#[test]
fn shows_the_help_and_fails_if_there_are_no_arguments() {
    admin("").assert().code(2).stdout("").stderr(contains("Usage:"));
    admin("kv").assert().code(2).stdout("").stderr(contains("list"));
}

#[test]
fn prints_requested_help_to_standard_output() {
    admin("cluster --help").assert().code(0).stderr("").stdout(contains("Terms:"));
    admin("--version").assert().code(0).stdout(starts_with("elastickv-admin "));
}

#[test]
fn only_the_top_level_help_lists_global_options() {
    let global = contains("--tls-ca");
    admin("--help").assert().code(0).stdout(global.clone());
    let get = admin("kv get --help").assert().code(0).stdout(global.not());
    get.stdout(contains("--key-file").and(contains("\nGlobal options (")));
}

#[test]
fn reports_that_nothing_was_sent_if_the_connection_fails() {
    for command in [
        "cluster status",
        "cluster activity",
        "cluster digest",
        "cluster snapshot --all",
        "cluster drain n1",
        "cluster rebalance",
        "dynamodb list",
        "sqs list",
        "s3 list",
        "range list",
        "range move 1 --to n1",
        "cluster remove n1 --yes --expect-cluster demo",
        "kv get a",
        "kv put a b",
        "kv delete a",
        "kv list",
        "kv show a",
        "kv export",
        "kv delete-range --all --yes --expect-cluster demo",
    ] {
        let endpoint = unused_address();
        let line = format!("{command} --endpoint {endpoint} --deadline 3s");
        let assert = admin(&line).assert().code(5).stdout("");
        let text = String::from_utf8(assert.get_output().stderr.clone()).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        let [what, state, hint, read] = lines.as_slice() else { panic!("{command:?}: {text}") };
        let cause = format!("cannot connect to {endpoint} (connection refused)");
        assert_eq!(*what, format!("error EK-1001: {cause}; endpoint source: --endpoint"), "{command}");
        assert_eq!(*state, "  state nothing was sent");
        assert!(hint.starts_with("  try   elastickv-admin "), "{hint}");
        assert_eq!(*read, "  read  elastickv-admin explain EK-1001");
    }
}

#[test]
fn reports_a_failed_connection_in_json_and_yaml() {
    let endpoint = unused_address();
    let line = format!("kv put a secret --endpoint {endpoint}");
    let result = admin(&line).ends_with(5);
    assert_eq!(result["schema"], "elastickv.admin/v1");
    assert_eq!(result["kind"], "KvPut");
    assert_eq!([&result["ok"], &result["changed"]], [false, false]);
    assert_eq!(result["exit_code"], 5);
    assert_eq!(result["error"]["name"], "CannotConnect");
    assert_eq!(result["error"]["blocking"][0]["member"], endpoint.as_str());
    assert!(result["op_id"].as_str().is_some_and(|id| id.len() == 36), "{result}");
    assert!(!result.to_string().contains("secret"));
    let yaml = admin(&line).args(["-o", "yaml"]).assert().code(5);
    let yaml: Value = serde_yaml::from_slice(&yaml.get_output().stdout).unwrap();
    assert_eq!(yaml["error"], result["error"]);
}

#[test]
fn reports_the_given_operation_id() {
    let id = "01937a5e-0000-7000-8000-000000000001";
    let assert = unconnected(&format!("kv delete a --op-id {id} -o ndjson")).assert().code(5);
    let output = &assert.get_output().stdout;
    assert_eq!(output.iter().filter(|byte| **byte == b'\n').count(), 1);
    assert_eq!(parse(output)["op_id"], id);
}

#[test]
fn tries_and_names_all_endpoints() {
    let (one, two) = (unused_address(), unused_address());
    admin("kv get a")
        .env("ELASTICKV_ENDPOINT", format!("{one},{two}"))
        .assert()
        .code(5)
        .stderr(contains(one.as_str()).and(contains(two.as_str())))
        .stderr(contains("endpoint source: ").and(contains("ELASTICKV_ENDPOINT")))
        // The hint omits `--endpoint`, because the environment variable also applies to the suggested command.
        .stderr(contains("--endpoint 127").not());
}

/// The server accepts connections but never answers. The program sends a write only after a node has answered a status
/// query. So the program sends no write here.
#[test]
fn stops_waiting_for_a_silent_peer_after_the_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let options = format!("--endpoint {} --timeout 300ms --deadline 1s", listener.local_addr().unwrap());
    for command in ["cluster status", "kv get a", "kv put a b"] {
        let result = admin(&format!("{command} {options}")).fails_with(5, "EK-1006");
        assert_eq!(result["changed"], false, "{command}");
        let message = &result["error"]["message"];
        assert_contains(message, "no answer");
        assert!(message.as_str().unwrap().ends_with("; endpoint source: --endpoint"), "{result}");
    }
}

#[test]
fn an_unsuccessful_wait_has_its_own_exit_status() {
    let result = unconnected("cluster wait --for ready --deadline 400ms").fails_with(8, "EK-1601");
    assert_eq!(result["data"]["met"], false);
}

#[test]
fn rejects_invalid_input_before_connecting() {
    for line in [
        "kv get --keys hex abc",
        "kv put --values base64 k %%%",
        "kv put k --value-file /does/not/exist",
        "kv list --keys escaped --prefix \\q",
    ] {
        admin(line).assert().code(2).stderr(contains("EK-0004"));
    }
}

#[test]
fn rejects_a_misspelled_query_before_connecting() {
    let refused = unconnected("cluster status --query /data/laeder").assert().code(2).stdout("");
    refused.stderr(starts_with("error EK-0001: --query: ClusterStatus documents have no /data/laeder\n"));
}

#[test]
fn every_error_code_has_an_explanation() {
    assert!(admin("explain").ends_with(0)["data"]["codes"].as_array().unwrap().len() > 40);
    for code in ["EK-1003", "1003", "noquorum"] {
        admin("explain").arg(code).assert().code(0).stdout(starts_with("EK-1003 NoQuorum"));
    }
    admin("explain EK-9999").assert().code(2).stderr(contains("EK-0005"));
}

#[test]
fn the_version_output_identifies_the_build() {
    let result = admin("version").ends_with(0);
    assert_eq!(result["kind"], "Version");
    assert!(result["data"]["build_sha"].as_str().is_some_and(|sha| !sha.is_empty()));
}

#[test]
fn prints_completion_scripts() {
    for (shell, mark) in [
        ("bash", "complete -o nosort"),
        ("zsh", "#compdef elastickv-admin"),
        ("fish", "complete --keep-order --exclusive --command elastickv-admin"),
    ] {
        admin("completions").arg(shell).assert().code(0).stdout(contains(mark));
    }
}

#[test]
fn writes_manual_pages() {
    let directory = tempfile::tempdir().unwrap();
    admin("man").arg(directory.path()).assert().code(0);
    assert!(directory.path().join("elastickv-admin-cluster-status.1").exists());
    admin("man /does/not/exist").assert().code(1).stderr(contains("EK-0011"));
}

/// The test closes the pipe early, as `| head` does.
#[test]
fn a_closed_pipe_is_no_error() {
    for line in ["explain", "completions zsh", "explain -o json", "--help"] {
        let mut command = std::process::Command::new(PROGRAM);
        command.args(line.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        drop(child.stdout.take());
        child.wait_with_output().unwrap().assert().append_context("line", line).code(0).stderr("");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_full_disk_is_an_error() {
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let output = std::process::Command::new(PROGRAM).args(["explain", "1003"]).stdout(full).output().unwrap();
    output.assert().code(1).stderr(contains("EK-0011"));
}

#[test]
fn prints_colors_only_on_request() {
    let escape = contains("\u{1b}[");
    admin("explain").assert().stdout(escape.clone().not());
    admin("explain --color always").assert().stdout(escape.clone());
    admin("explain --color always --color never").assert().code(2);
    unconnected("kv get a").assert().stderr(escape.clone().not());
    unconnected("kv get a --color always").assert().stderr(escape);
}

#[test]
fn tables_fit_the_terminal_width() {
    for columns in [40usize, 80, 200] {
        let assert = admin("explain").env("COLUMNS", columns.to_string()).assert().code(0);
        let text = String::from_utf8(assert.get_output().stdout.clone()).unwrap();
        assert!(text.lines().all(|line| line.chars().count() <= columns), "{columns}: {text}");
    }
}

#[test]
fn ascii_output_is_ascii() {
    let assert = admin("explain --ascii").assert().code(0);
    assert!(assert.get_output().stdout.is_ascii());
}

#[test]
fn prints_progress_to_standard_error() {
    let wait = |flags| unconnected(&format!("cluster wait --for leader --deadline 2600ms {flags}")).assert();
    let json = wait("--progress json -o json").code(8);
    let first_line = json.get_output().stderr.split(|byte| *byte == b'\n').next().unwrap();
    assert_contains(&parse(first_line)["progress"], "cannot connect");
    parse(&json.get_output().stdout);
    wait("--progress off -o short").code(8).stdout("not met\n").stderr(starts_with("error EK-1601"));
}

#[test]
fn creates_a_wrapping_key_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("kek");
    admin("kms generate").arg(&path).assert().code(0);
    let created = std::fs::read(&path).unwrap();
    assert_eq!((created.len(), path.metadata().unwrap().permissions().mode() & 0o7777), (32, 0o600));
    let again = admin("kms generate").arg(&path).assert().code(3);
    again.stderr(starts_with("error EK-1504"));
    assert_eq!(std::fs::read(&path).unwrap(), created, "the file has changed");

    let uri = format!("file:{}", path.display());
    let result = admin("kms check").arg(&uri).ends_with(0);
    assert_eq!(result["data"]["context_bound"], true, "{result}");
    assert_eq!(result["data"]["kek"]["provider"], "file");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
    admin("kms check").arg(&uri).fails_with(12, "EK-1501");
    admin("kms check").arg(format!("{uri}-missing")).fails_with(12, "EK-1501");
}

#[test]
fn creates_certificates_and_tokens_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("certs");
    let certs = |line: &str| admin(&format!("certs {line} --dir {}", dir.display()));
    let mode = |name: &str| dir.join(name).metadata().unwrap().permissions().mode() & 0o7777;
    certs("node n1 --cluster-name demo").fails_with(2, "EK-1103");
    certs("ca").ends_with(0);
    certs("node n1 --cluster-name demo --host 10.0.0.11,n1.example.com").ends_with(0);
    assert!(certs("client alice").ends_with(0).to_string().contains("name: alice"));
    let token = certs("token backup").ends_with(0).to_string();
    for name in ["ca", "n1", "alice"] {
        assert_eq!((mode(&format!("{name}.key")), mode(&format!("{name}.crt"))), (0o600, 0o644), "{name}");
    }
    assert_eq!(mode("backup.token"), 0o600);
    let secret = std::fs::read_to_string(dir.join("backup.token")).unwrap();
    assert_eq!(secret.trim().len(), 43);
    assert!(!token.contains(secret.trim()), "the token itself is printed");
    for again in ["ca", "node n1 --cluster-name demo", "client alice", "token backup"] {
        certs(again).fails_with(3, "EK-1104");
    }
    assert_eq!(std::fs::read_to_string(dir.join("backup.token")).unwrap(), secret);
    certs("client ../alice").assert().code(2);
    certs("node n2").args(["--host", "not a host"]).assert().code(2);
}

#[test]
fn credentials_need_tls() {
    for flag in ["--tls-cert", "--tls-key", "--tls-server-name", "--token-file"] {
        admin("kv get k").args([flag, "x"]).assert().code(2).stderr(contains("needs --tls-ca"));
    }
}

#[test]
fn does_not_print_a_misplaced_key() {
    let secret = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";
    for uri in [secret.to_owned(), format!("env:{secret}"), format!("vault:{secret}")] {
        let no_key = || contains("00112233").not();
        admin("kms check")
            .arg(uri)
            .assert()
            .code(2)
            .stdout(no_key())
            .stderr(contains("EK-1503").and(no_key()));
    }
}

#[test]
fn warns_of_a_key_in_the_environment() {
    let key = "aa".repeat(32);
    let result = admin("kms check env:TRIAL_KEK").env("TRIAL_KEK", &key).ends_with(0);
    assert_eq!(result["warnings"][0]["code"], "EK-1506", "{result}");
    assert!(!result.to_string().contains(&key));
    admin("kms check env:TRIAL_KEK_THAT_IS_NOT_SET").fails_with(12, "EK-1501");
}

#[test]
fn kms_test_is_an_alias_of_kms_check() {
    admin("kms test env:TRIAL_KEK").env("TRIAL_KEK", "aa".repeat(32)).ends_with(0);
}

#[test]
fn only_a_key_in_a_kms_has_a_policy() {
    let result = admin("kms policy vault-transit://transit/elastickv").ends_with(0);
    assert!(result["data"]["policy"].as_str().unwrap().contains("transit/decrypt/elastickv"), "{result}");
    admin("kms policy file:/etc/elastickv/kek").assert().code(2);
}

#[test]
fn compares_the_short_ids_of_names() {
    admin("encryption probe-node-id n1 n2 n3").assert().code(0);
    admin("encryption probe-node-id").assert().code(2);
}

#[test]
fn finds_canaries_in_the_files_of_a_stopped_node() {
    let dir = tempfile::tempdir().unwrap();
    let (node, canaries) = (dir.path().join("n1"), dir.path().join("canaries"));
    std::fs::create_dir_all(node.join("groups/1")).unwrap();
    std::fs::write(&canaries, "# planted\ntext:a canary in a mine\n").unwrap();
    std::fs::write(node.join("groups/1/table"), b"0123456789a canary in a mine").unwrap();
    let scan = || {
        admin(&format!("encryption scan --data-dir {} --canary-file {}", node.display(), canaries.display()))
    };
    let held = elastickv_datadir::lock(&elastickv_sys::files::SystemFiles, &node).unwrap();
    scan().fails_with(11, "EK-1701");
    drop(held);
    let found = scan().ends_with(9);
    let finding = &found["data"]["findings"][0];
    assert!(finding["file"].as_str().unwrap().ends_with("groups/1/table"), "{finding}");
    assert_eq!((&finding["offset"], &finding["canary_line"]), (&"10".into(), &2.into()));
    assert!(!found.to_string().contains("a mine"), "{found}");
    std::fs::write(node.join("groups/1/table"), b"0123456789").unwrap();
    assert_eq!(scan().ends_with(0)["data"]["findings_total"], "0");
    std::fs::write(&canaries, "no canary").unwrap();
    assert_eq!(scan().ends_with(2)["error"]["name"], "BadCanaries");
}
