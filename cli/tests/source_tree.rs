//! Checks two lists in `elastickv-admin` against the source tree. The program must know all error reasons of the
//! server. It must also have a schema for every kind of document.

use std::collections::BTreeSet;
use std::path::Path;

use elastickv_admin::error::{Code, RejectionReason};
use elastickv_admin::schema::KINDS;

/// In the server's code, each error reason follows one of these prefixes.
const REASON_PREFIXES: [&str; 4] = ["Code::", "bad_request(", "precondition(", "limited("];

/// The text of a source file, or of all source files below a directory. The path is relative to this crate.
fn sources(path: impl AsRef<Path>) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    if path.is_dir() {
        path.read_dir().unwrap().map(|entry| sources(entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        std::fs::read_to_string(path).unwrap()
    } else {
        String::new()
    }
}

/// Extracts the error reason from the text after a prefix. The reason is the first string literal.
fn name_after(text: &str) -> Option<&str> {
    let (between, rest) = text.split_once('"')?;
    let name = rest.split('"').next()?;
    let plain = between.chars().all(|c| c.is_alphanumeric() || c.is_whitespace() || c == ',');
    let pascal =
        name.starts_with(|c: char| c.is_ascii_uppercase()) && name.chars().all(|c| c.is_ascii_alphanumeric());
    (between.len() < 80 && plain && pascal).then_some(name)
}

fn assert_known<'a>(names: impl IntoIterator<Item = &'a str>) {
    for name in names {
        let code = RejectionReason::parse(name).unwrap_or_else(|| panic!("no code for {name}")).code();
        assert_eq!(Code::find(&code.to_string()), Some(code));
    }
}

#[test]
fn all_reasons_in_the_servers_code_are_known() {
    let text = sources("../server/src");
    let after_prefixes = REASON_PREFIXES.into_iter().flat_map(|prefix| text.split(prefix).skip(1));
    let names: BTreeSet<&str> = after_prefixes.filter_map(name_after).collect();
    // Make sure that the search itself works.
    for name in ["NotLeader", "NoQuorum", "OutcomeUnknown", "Busy", "EmptyKey", "KeyTooLarge", "UnknownGroup"]
    {
        assert!(names.contains(name), "{name} was not found in {names:?}");
    }
    assert_known(names);
}

/// The documentation also lists reasons that the server currently never sends.
#[test]
fn all_documented_reasons_have_a_code() {
    assert_known(["NotLeader", "NoLeader", "NoQuorum", "OutcomeUnknown", "Busy", "StorageFull", "NotReady"]);
    assert_known(["KeyTooLarge", "ValueTooLarge", "EmptyKey", "BadRequestId", "UnknownGroup", "Fault"]);
    assert_known(["MembershipConflict", "ChangeInProgress", "UnknownMember", "NodeNameUsed", "NotAVoter"]);
    assert_known(["AlreadyAMember", "LastVoter", "LaggingLearner"]);
    assert_known(["ForeignCluster", "WrongNode", "Unreachable"]);
}

/// The server uses the name of a rejection as the error reason.
#[test]
fn all_rejections_of_the_state_machine_have_a_code() {
    let text = sources("../server/replication/fsm/src/state/rejection.rs");
    let variants = text.split("\npub enum Rejection {\n").nth(1).unwrap().split("\n}\n").next().unwrap();
    let names = variants.lines().filter_map(|line| line.strip_prefix("    ")?.split([' ', ',', '(']).next());
    let names = names.filter(|name| name.starts_with(char::is_uppercase));
    let names: Vec<&str> = names.chain(["Refused"]).collect();
    assert!(names.len() >= 29 && names.contains(&"OperationRunning"), "{names:?}");
    assert_known(names);
}

#[test]
fn all_kinds_have_a_schema() {
    let text = sources("src");
    let after_prefix = text.split("const KIND: &'static str = \"").skip(1);
    let found: BTreeSet<&str> = after_prefix.filter_map(|rest| rest.split('"').next()).collect();
    let listed: BTreeSet<&str> = KINDS.iter().map(|kind| kind.name).collect();
    assert!(found.len() > 40, "{found:?}");
    assert_eq!(listed, found, "cli/src/schema.rs lists the kinds");
    assert_eq!(listed.len(), KINDS.len(), "a kind is listed twice");
}
