//! Prints help texts and usage errors.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory, Parser, ValueEnum};

use crate::args::{GlobalArgs, OutputFormat, PROGRAM};
use crate::client::CommandFacts;
use crate::command_list::Cli;
use crate::error::{CliError, Code, ExitStatus};
use crate::report::{CommandOutput, FinishedCommand, NoReport, Strictness};
use crate::ui::Ui;

/// Prints help and version as clap formats them. Prints usage errors in this program's own error format.
pub fn show(line: &[OsString], error: &clap::Error) -> ExitStatus {
    let ui = Ui::new(&guess_output_options(line));
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => ui.text(&error.render().to_string()),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand
            if !ui.format().is_for_machines() =>
        {
            ui.aside(&error.render().to_string());
            ExitStatus::Usage
        }
        _ => refuse(&ui, &subcommands(line).join(" "), to_cli_error(line, error)),
    }
}

/// Prints the error of a command that could not start, and returns the exit status.
pub fn refuse(ui: &Ui, command: &str, error: CliError) -> ExitStatus {
    let result: Result<CommandOutput<NoReport>, CliError> = Err(error);
    ui.finish(FinishedCommand::new(command, result, CommandFacts::default(), Strictness::default()))
}

/// Converts a clap error. Its first paragraph becomes the message, and its tip becomes the hint.
fn to_cli_error(line: &[OsString], error: &clap::Error) -> CliError {
    let text = error.render().to_string();
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let first = lines.iter().take_while(|line| !line.is_empty()).copied().collect::<Vec<_>>().join(" ");
    let first = first.trim_prefix("error: ").to_owned();
    let tip = lines.iter().find_map(|line| line.strip_prefix("tip: "));
    let possible =
        lines.iter().find(|line| line.starts_with("[possible values")).filter(|line| !first.contains(*line));
    let message = possible.map_or_else(|| first.clone(), |values| format!("{first} {values}"));
    let path: String = subcommands(line).iter().map(|name| format!(" {name}")).collect();
    let help = format!("{PROGRAM}{path} --help");
    let hint = match tip {
        Some(tip) => format!("{help}   # {tip}"),
        None => command_elsewhere(error).unwrap_or(help),
    };
    CliError::new(Code::Usage, message).hint(hint)
}

/// Suggests the full path of an unknown subcommand. For example, `status` gives `cluster status`.
fn command_elsewhere(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand) else { return None };
    let mut paths = paths_to(&Cli::command(), name, "");
    paths.sort_by_key(|path| (!path.starts_with("cluster "), path.len()));
    let (first, others) = paths.split_first()?;
    let others = if others.is_empty() { String::new() } else { format!("   # or {}", others.join(", ")) };
    Some(format!("{PROGRAM} {first}{others}"))
}

fn paths_to(command: &Command, name: &str, path: &str) -> Vec<String> {
    let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
    let paths = visible.flat_map(|sub| {
        let path = format!("{path} {}", sub.get_name()).trim_start().to_owned();
        let below = paths_to(sub, name, &path);
        (sub.get_name() == name).then_some(path).into_iter().chain(below)
    });
    paths.collect()
}

/// The subcommands that were recognized.
fn subcommands(line: &[OsString]) -> Vec<String> {
    let mut command = &Cli::command();
    let mut names = Vec::new();
    for word in line.iter().skip(1).filter_map(|word| word.to_str()) {
        let Some(next) = command.find_subcommand(word) else { continue };
        command = next;
        names.push(next.get_name().to_owned());
        // Stop after two subcommands. A later word may be an argument that happens to equal a command name.
        if names.len() == 2 {
            break;
        }
    }
    names
}

/// Extracts `--output` and `--ascii` from a command line that clap could not parse.
fn guess_output_options(line: &[OsString]) -> GlobalArgs {
    let words: Vec<&str> = line.iter().filter_map(|word| word.to_str()).collect();
    let format = words.iter().enumerate().find_map(|(at, word)| {
        let value = match *word {
            "-o" | "--output" => words.get(at + 1).copied(),
            word => ["--output=", "-o=", "-o"].iter().find_map(|flag| word.strip_prefix(flag)),
        };
        OutputFormat::from_str(value?, false).ok()
    });
    let defaults = Cli::try_parse_from([PROGRAM, "version"]).expect("the defaults are a valid command line");
    GlobalArgs {
        output: format.unwrap_or(OutputFormat::Table),
        ascii: words.contains(&"--ascii"),
        ..defaults.global
    }
}
