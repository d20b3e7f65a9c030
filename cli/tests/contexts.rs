//! Tests how contexts (saved connection settings) are stored, selected and applied.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use assert_cmd::Command;
use elastickv_proto::v1;
use serde_json::Value;

use crate::fake::{FakeNode, FakeState, node_state};
use crate::program::{RunWithJson, admin, assert_contains, unused_address};

/// The id of the fake node's cluster, and the id of another cluster.
const OURS: &str = "07070707-0707-0707-0707-070707070707";
const THEIRS: &str = "08080808-0808-0808-0808-080808080808";

/// The configuration directory of a user.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("elastickv/admin.yaml")
    }

    fn admin(&self, line: &str) -> Command {
        let mut command = admin(line);
        command.env("XDG_CONFIG_HOME", self.0.path());
        command
    }

    fn succeeds(&self, line: &str) -> Value {
        self.admin(line).ends_with(0)
    }

    fn refused(&self, line: &str, status: i32, code: &str) -> Value {
        self.admin(line).fails_with(status, code)
    }
}

#[test]
fn manages_contexts() {
    let home = Home::new();
    assert_eq!(home.succeeds("context list")["data"]["contexts"].as_array().unwrap().len(), 0);
    home.refused("context add dev", 2, "EK-0001");
    let added = home.succeeds("context add dev --endpoint d:1,e:2 --token-file t --tls-ca /ca.crt");
    assert_eq!((&added["data"]["step"], &added["changed"]), (&"added".into(), &true.into()));
    home.succeeds("context add prod --endpoint p:1 --protected --rewrite-rate 5MiB/s --use");
    home.refused("context add prod --endpoint p:2", 3, "EK-0014");
    home.succeeds("context add prod --endpoint p:2 --replace");
    let kept = home.succeeds("context list")["data"]["contexts"][1].clone();
    assert_eq!(kept["protected"], true, "--replace must keep the protection: {kept}");
    home.succeeds("context add prod --endpoint p:2 --replace --unprotected");
    let rows = home.succeeds("context list")["data"]["contexts"].clone();
    assert_eq!(rows[1]["protected"], false);
    assert_eq!((&rows[0]["name"], &rows[0]["current"]), (&"dev".into(), &false.into()));
    assert_eq!((&rows[1]["name"], &rows[1]["current"]), (&"prod".into(), &true.into()));
    assert_eq!(rows[1]["endpoints"], serde_json::json!(["p:2"]));

    let shown = home.succeeds("context show dev")["data"]["settings"].clone();
    let token = shown.as_array().unwrap().iter().find(|row| row["name"] == "token-file").unwrap();
    assert!(token["value"].as_str().unwrap().starts_with('/'), "{token}");
    home.refused("context use prud", 2, "EK-0013");
    assert_eq!(home.succeeds("context use dev")["changed"], true);
    assert_eq!(home.succeeds("context use dev")["changed"], false);
    home.succeeds("context remove dev");
    home.refused("context show", 2, "EK-0013");
    let mode = std::fs::metadata(home.file()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn rejects_contradicting_context_names() {
    let home = Home::new();
    home.succeeds("context add prod --endpoint p:1");
    home.succeeds("context add dev --endpoint d:1 --use");
    let before = std::fs::read(home.file()).unwrap();
    for line in [
        "--context prod context add third --endpoint t:1",
        "--context prod context add dev --endpoint t:1 --replace",
        "--context prod context use dev",
        "--context prod context remove dev",
        "--context prod context list",
        "--context prod context show dev",
        "--context none context show dev",
        "--context prod context test dev",
    ] {
        let document = home.refused(line, 2, "EK-0001");
        let message = document["error"]["message"].as_str().unwrap();
        assert!(message.contains(" applies to ") && message.contains(", not to --context "), "{message}");
    }
    assert_eq!(std::fs::read(home.file()).unwrap(), before);
    for line in [
        "--context prod context show",
        "--context prod context show prod",
        "--context none context list",
        "--context prod context add prod --endpoint p:2 --replace",
        "--context none context add third --endpoint t:1",
        "--context third context remove third",
    ] {
        home.succeeds(line);
    }
    // The suggested command must not repeat the wrong `--context`.
    let document = home.refused("--context prud cluster status", 2, "EK-0013");
    assert_eq!(document["error"]["try"], "elastickv-admin context list");
}

#[test]
fn shows_the_source_of_each_setting() {
    let home = Home::new();
    home.succeeds("context add prod --endpoint p:1 --tls-ca /ca.crt --use");
    let endpoint = Some(("ELASTICKV_ENDPOINT", "v:1"));
    for (variable, flags, setting, wanted) in [
        (None, "", "endpoints", "p:1 from context prod"),
        (None, "", "context", "prod from context file"),
        (None, "", "token-file", "- from default"),
        (endpoint, "", "endpoints", "v:1 from environment (ELASTICKV_ENDPOINT)"),
        (endpoint, "--endpoint f:1", "endpoints", "f:1 from command line"),
        (Some(("ELASTICKV_CONTEXT", "none")), "", "tls-ca", "- from default"),
    ] {
        let document = home.admin(&format!("{flags} context show --resolved")).envs(variable).ends_with(0);
        let rows = document["data"]["settings"].as_array().unwrap();
        let row = rows.iter().find(|row| row["name"] == setting).unwrap();
        let (value, source) = (row["value"].as_str().unwrap_or("-"), row["source"].as_str().unwrap());
        assert_eq!(format!("{value} from {source}"), wanted, "{setting}");
    }
}

#[test]
fn an_invalid_file_stops_only_commands_that_need_it() {
    let home = Home::new();
    home.succeeds("context add prod --endpoint p:1 --protected");
    let text = std::fs::read_to_string(home.file()).unwrap();
    std::fs::write(home.file(), text.replace("protected", "protekted")).unwrap();
    let document = home.refused("cluster status", 2, "EK-0012");
    let message = document["error"]["message"].as_str().unwrap();
    assert!(message.contains("line 7") && message.ends_with("did you mean protected?"), "{message}");
    home.refused("context list", 2, "EK-0012");
    home.refused("context use prod", 2, "EK-0012");
    home.succeeds("version");
    home.succeeds("explain EK-0012");
    home.refused("--context none --endpoint 127.0.0.1:1 --deadline 1s cluster status", 5, "EK-1001");
}

#[test]
fn sends_requests_only_to_the_pinned_cluster() {
    let (home, node) = (Home::new(), FakeNode::start(node_state(v1::OperationKind::Rotate)));
    let endpoint = &node.address;
    let added = home.succeeds(&format!("context add ours --endpoint {endpoint} --pin --use"));
    assert_eq!(added["data"]["cluster_id"], OURS);
    home.succeeds("cluster status");
    home.succeeds("encryption rotate-dek --purpose raft");
    assert_eq!(home.succeeds("context test")["data"]["pinned"], true);
    let sent = node.inspect(|state| (state.requests.len(), state.checks));

    home.succeeds(&format!("context add theirs --endpoint {endpoint} --cluster-id {THEIRS}"));
    for line in [
        "cluster status",
        "cluster activity",
        "kv get a",
        "kv put a b",
        "kv list",
        "encryption status",
        "encryption keys list",
        "encryption rotate-dek --purpose raft",
        "encryption rewrite status",
        "context test theirs",
    ] {
        let document = home.refused(&format!("--context theirs {line}"), 3, "EK-1229");
        assert_contains(&document["error"]["message"], OURS);
        assert_eq!(document["changed"], false);
    }
    assert_eq!(node.inspect(|state| (state.requests.len(), state.checks)), sent);
    // For comparison, the same endpoint works without a pinned id.
    home.succeeds(&format!("--context none --endpoint {endpoint} encryption rotate-dek --purpose raft"));
    assert_eq!(node.inspect(|state| state.requests.len()), sent.0 + 1);
}

#[test]
fn a_protected_context_requires_a_reason_and_the_clusters_name() {
    let (home, node) = (Home::new(), FakeNode::start(node_state(v1::OperationKind::Rotate)));
    home.succeeds(&format!("context add prod --endpoint {} --protected --use", node.address));
    home.succeeds(&format!("context add open --endpoint {}", node.address));
    let rotate = "encryption rotate-dek --purpose raft";
    for line in [
        rotate,
        "kv put a b",
        "kv import --file /nowhere",
        "cluster drain n1",
        "encryption rewrite pause",
        "encryption bootstrap --yes --expect-cluster demo",
    ] {
        let document = home.refused(line, 2, "EK-0016");
        assert_contains(&document["error"]["message"], "--reason");
    }
    let document = home.refused(&format!("{rotate} --reason why"), 2, "EK-0016");
    assert_contains(&document["error"]["message"], "--expect-cluster");
    home.refused("encryption bootstrap --reason why", 2, "EK-0006");
    home.refused(&format!("{rotate} --reason why --expect-cluster other"), 3, "EK-1213");
    assert_eq!(node.inspect(|state| state.requests.len()), 0);
    // Read-only commands need no confirmation.
    home.succeeds(&format!("{rotate} --dry-run"));
    home.succeeds("cluster status");
    home.succeeds(&format!("{rotate} --reason why --expect-cluster demo"));
    assert_eq!(node.inspect(|state| state.requests.len()), 1);
    // For comparison, the same command works in an unprotected context.
    home.succeeds(&format!("--context open {rotate}"));
    assert_eq!(node.inspect(|state| state.requests.len()), 2);
}

#[test]
fn completes_names_of_contexts() {
    let home = Home::new();
    home.succeeds("context add prod-tokyo --endpoint p:1");
    home.succeeds("context add staging --endpoint s:1");
    let offered = |words: &[&str]| {
        let mut command = home.admin("");
        command.env("ELASTICKV_ADMIN_COMPLETE", "bash").args(["--", &(words.len() - 1).to_string()]);
        let output = command.args(words).output().unwrap();
        assert!(output.stderr.is_empty(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().filter(|word| !word.starts_with('-')).map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(offered(&["elastickv-admin", "--context", "p"]), ["prod-tokyo"]);
    assert_eq!(offered(&["elastickv-admin", "context", "use", ""]), ["prod-tokyo", "staging"]);
    std::fs::write(home.file(), "nonsense: [").unwrap();
    assert!(offered(&["elastickv-admin", "context", "use", ""]).is_empty());
}

#[test]
fn uses_a_remembered_member_if_the_endpoint_is_down() {
    let (home, node) = (Home::new(), FakeNode::start(FakeState::default()));
    let down = unused_address();
    let members = home.file().with_file_name("members.json");
    let line = format!("encryption history --limit 3 --endpoint {down}");

    let unknown = home.refused(&line, 5, "EK-1001");
    let message = unknown["error"]["message"].as_str().unwrap();
    assert!(message.ends_with("; endpoint source: --endpoint"), "{message}");

    home.succeeds(&format!("encryption history --limit 3 --endpoint {}", node.address));
    let remembered = std::fs::read_to_string(&members).unwrap();
    assert!(remembered.contains(OURS) && remembered.contains(&node.address), "{remembered}");
    let with_down_in = |list: &str| {
        remembered.replacen(&format!("\"{list}\": ["), &format!("\"{list}\": [\n      \"{down}\","), 1)
    };
    // If the endpoint is down, the program may try the other members that it remembers. It does so only if the endpoint
    // is a member's own address. Any other endpoint may be a tunnel to a different cluster.
    std::fs::write(&members, with_down_in("endpoints")).unwrap();
    home.refused(&line, 5, "EK-1001");
    std::fs::write(&members, with_down_in("members")).unwrap();
    let document = home.succeeds(&line);
    assert_eq!(document["data"]["operations"].as_array().unwrap().len(), 3);
    let warning = document["warnings"][0]["message"].as_str().unwrap();
    assert!([down.as_str(), &node.address, OURS].iter().all(|part| warning.contains(*part)), "{warning}");

    // A node of another cluster now has this address.
    std::fs::write(&members, with_down_in("members").replace(OURS, THEIRS)).unwrap();
    let foreign = home.refused(&line, 5, "EK-1001");
    assert_contains(&foreign["error"]["message"], "no longer belongs to cluster");
}

#[test]
fn the_error_for_an_unreachable_endpoint_names_the_context() {
    let home = Home::new();
    home.succeeds("context add forgotten --endpoint 127.0.0.1:1 --use");
    let message = home.refused("cluster status", 5, "EK-1001")["error"]["message"].to_string();
    assert!(message.contains("endpoint source: context forgotten"), "{message}");
}
