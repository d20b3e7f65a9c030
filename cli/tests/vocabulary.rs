//! The rules for the names and the options of all commands (ADR 99).

use std::collections::{BTreeMap, BTreeSet};

use clap::{Command, CommandFactory};
use elastickv_admin::args::PROGRAM;
use elastickv_admin::command_list::{Cli, documented};
use elastickv_admin::man_pages::manual;

const CHANGES: &str = include_str!("changes.txt");
const EXAMPLES: [(&str, &str); 4] = [
    ("HOME", "/home"),
    ("NEW_NODE", "n4=10.0.0.14"),
    ("REDIS_SOURCE", "10.0.0.5:6379"),
    ("REDIS_TARGET", "10.0.0.11:6379"),
];
/// The last words of the other commands. Some write their output to a file. Each step of `ui` is a command of its own.
const READS: &str = "activity attached can check completions demo digest disable doctor drill explain export get history \
    hot-keys list list-schemes man policy probe-node-id report resolve scan schema show status support-bundle test ui verify \
    version wait watch";
/// These change no data or setting of a running cluster, so a protected context does not restrict them.
const UNPROTECTED: [&str; 10] = [
    "backup create",
    "certs access-key",
    "certs ca",
    "certs client",
    "certs node",
    "certs token",
    "cluster init",
    "context",
    "encryption resync-sidecar",
    "kms",
];

/// All commands that can run, including the hidden ones.
fn commands(parent: &Command, path: &str) -> BTreeMap<String, Command> {
    let mut found = BTreeMap::new();
    for command in parent.get_subcommands() {
        let path = format!("{path} {}", command.get_name()).trim_start().to_owned();
        found.extend(commands(command, &path));
        found.extend((!command.is_subcommand_required_set()).then(|| (path, command.clone())));
    }
    found
}

fn parse(line: &str, options: &str) -> Cli {
    let mut line = line.split(" # ").next().unwrap().to_owned();
    for (placeholder, example) in EXAMPLES {
        line = line.replace(placeholder, example);
    }
    let (start, program) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
    let words =
        Vec::from_iter(format!("{PROGRAM} {start} {options}{program}").split_whitespace().map(Into::into));
    Cli::of_line(&words).unwrap_or_else(|error| panic!("{line} {options}: {error}"))
}

/// The lines with a command. The test `sharing::agreement` runs them on a cluster.
fn cases() -> impl Iterator<Item = &'static str> {
    CHANGES.lines().filter(|line| line.starts_with(char::is_lowercase))
}

fn violations(program: &Command) -> Vec<String> {
    let paths = |is_refused: bool| {
        let lines = cases().filter(|line| line.contains(" # ") == is_refused);
        BTreeSet::from_iter(lines.map(|line| parse(line, "").path))
    };
    let (accepted, refused) = (paths(false), paths(true));
    let mut found = Vec::new();
    for (path, command) in commands(program, "") {
        let has = |option| command.get_arguments().any(|arg| arg.get_long() == Some(option));
        let only_reads = READS.split(' ').any(|verb| verb == command.get_name()) && !has("dry-run");
        let rules = [
            (only_reads || accepted.contains(&path), "needs an accepted case in changes.txt"),
            (only_reads || refused.contains(&path), "needs a refused case in changes.txt"),
            (!["simulate", "check", "preview", "plan"].into_iter().any(has), "has its own way to preview"),
            (!has("continue") && (!has("resume") || has("pause")), "has its own way to resume"),
        ];
        found.extend(rules.iter().filter(|(holds, _)| !holds).map(|(_, text)| format!("{path} {text}")));
    }
    found
}

#[test]
fn each_command_is_a_read_or_a_known_change() {
    assert_eq!(violations(&Cli::command()), [""; 0]);
    let careless =
        Command::new("wipe").args(["simulate", "resume"].map(|name| clap::Arg::new(name).long(name)));
    assert_eq!(violations(&Cli::command().subcommand(careless)).len(), 4);
}

#[test]
fn each_change_can_be_previewed_and_confirmed_and_is_protected() {
    for line in cases() {
        let preview = parse(line, "--dry-run");
        assert!(preview.consent.dry_run && preview.command.safety().is_none(), "{line}");
        assert!(parse(line, "--yes").consent.yes, "{line}");
        if !UNPROTECTED.iter().any(|start| line.starts_with(start)) {
            assert!(parse(line, "--reason why --expect-cluster demo").command.safety().is_some(), "{line}");
        }
    }
}

#[test]
fn the_help_has_at_most_21_names_and_begins_with_encryption() {
    let mut program = documented(Cli::command());
    let help = program.render_help().to_string();
    let (sections, _) = help.split_once("Options:").unwrap();
    let listed =
        Vec::from_iter(sections.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next()));
    let visible = program.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name);
    assert_eq!(listed, Vec::from_iter(visible));
    assert!(listed.len() <= 21 && listed[0] == "encryption", "{listed:?}");
}

#[test]
fn each_protocol_has_list_and_show_and_the_lifecycle_keeps_its_names() {
    let lifecycle =
        "bootstrap enable-storage-envelope enable-raft-envelope rotate-dek rewrite retire-dek resync-sidecar";
    let protocols = ["kv", "redis", "dynamodb", "sqs", "s3"].map(|protocol| (protocol, "list show"));
    let all = commands(&Cli::command(), "");
    for (group, names) in protocols.into_iter().chain([("encryption", lifecycle)]) {
        for path in names.split(' ').map(|name| format!("{group} {name}")) {
            assert!(all.get(&path).is_some_and(|command| !command.is_hide_set()), "{path}");
        }
    }
}

#[test]
fn a_synopsis_shows_the_values_of_its_options() {
    let pages = BTreeMap::from_iter(manual().into_iter().map(|page| (page.name, page.bytes)));
    for (path, command) in commands(&Cli::command(), "").into_iter().filter(|(_, it)| !it.is_hide_set()) {
        let page = String::from_utf8_lossy(&pages[&format!("{PROGRAM} {path}.1").replace(' ', "-")])
            .replace(r"\-", "-");
        let synopsis = page.lines().skip_while(|line| *line != ".SH SYNOPSIS").nth(1).unwrap();
        for option in command
            .get_arguments()
            .filter(|arg| arg.get_action().takes_values() && !arg.is_hide_set())
            .filter_map(clap::Arg::get_long)
        {
            assert!(synopsis.contains(&format!(r"--{option}\fR \fI")), "{option}: {synopsis}");
        }
    }
}
