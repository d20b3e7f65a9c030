//! The committed completions, manual pages and tables must be up to date.

#[path = "../examples/generate/files.rs"]
mod files;

use std::path::Path;

use files::{DOCUMENT, generated_files};

use crate::program;

const UPDATE_HINT: &str = "run: cargo run -p elastickv-admin --example generate";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

#[test]
fn generated_files_are_up_to_date() {
    let document = std::fs::read_to_string(root().join(DOCUMENT)).unwrap();
    let pages = generated_files(&document).unwrap();
    for page in &pages {
        let found = std::fs::read(root().join(&page.name)).unwrap_or_default();
        assert!(found == page.bytes, "{} is stale; {UPDATE_HINT}", page.name);
    }
    // The server's own tests check its files.
    let of_server = [
        "man/elastickv.1",
        "completions/_elastickv",
        "completions/elastickv.bash",
        "completions/elastickv.fish",
    ];
    let is_wanted = |name: &str| pages.iter().any(|page| page.name == name) || of_server.contains(&name);
    for directory in ["completions", "man"] {
        for entry in std::fs::read_dir(root().join(directory)).unwrap() {
            let name = format!("{directory}/{}", entry.unwrap().file_name().to_string_lossy());
            assert!(is_wanted(&name), "{name} belongs to no command; remove it");
        }
    }
}

/// Runs the completion script in bash and returns the candidates for a command line.
fn offered_by_bash(words: &[&str]) -> Vec<String> {
    let script = root().join("completions/elastickv-admin.bash");
    let quoted: Vec<String> = words.iter().map(|word| format!("'{word}'")).collect();
    let last = words.len() - 1;
    let program = format!(
        "source '{}'; COMP_WORDS=({}); COMP_CWORD={last}; \
         _elastickv_admin elastickv-admin '{}' '{}'; printf '%s\\n' \"${{COMPREPLY[@]}}\"",
        script.display(),
        quoted.join(" "),
        words[last],
        words[last - 1],
    );
    let here = Path::new(program::PROGRAM).parent().unwrap();
    let path = format!("{}:{}", here.display(), std::env::var("PATH").unwrap());
    let output =
        std::process::Command::new("bash").args(["-c", &program]).env("PATH", path).output().unwrap();
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn bash_completes_commands_options_and_values() {
    let offers = |words: &[&str], wanted: &str| {
        let offered = offered_by_bash(words);
        assert!(offered.iter().any(|word| word == wanted), "{words:?} offers {offered:?}");
    };
    offers(&["elastickv-admin", "cl"], "cluster");
    offers(&["elastickv-admin", "cluster", "pro"], "promote");
    offers(&["elastickv-admin", "cluster", "promote", "--prev"], "--previous-index");
    offers(&["elastickv-admin", "cluster", "wait", "--output", ""], "ndjson");
    offers(&["elastickv-admin", "kv", "get", "--keys", "b"], "base64");
    offers(&["elastickv-admin", "explain", "EK-1003"], "EK-1003");
    offers(&["elastickv-admin", ""], "cluster");
    assert!(!offered_by_bash(&["elastickv-admin", ""]).iter().any(|word| word.starts_with('-')));
    // Global options are offered once the user has typed the start of their name.
    offers(&["elastickv-admin", "kv", "get", "--endp"], "--endpoint");
    let offered = offered_by_bash(&["elastickv-admin", "kv", "get", "--"]);
    assert!(offered.iter().any(|word| word == "--raw"), "{offered:?}");
    assert!(!offered.iter().any(|word| word == "--endpoint"), "{offered:?}");
}

#[test]
fn offers_no_values_if_the_cluster_does_not_answer() {
    let mut complete = program::admin("-- 5 elastickv-admin --endpoint 127.0.0.1:1 cluster remove");
    let assert = complete.arg("").env("ELASTICKV_ADMIN_COMPLETE", "bash").assert().success().stderr("");
    let offered = String::from_utf8_lossy(&assert.get_output().stdout);
    assert!(offered.lines().all(|word| word.is_empty() || word.starts_with('-')), "{offered:?}");
}
