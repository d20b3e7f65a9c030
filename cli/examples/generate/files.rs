//! Generates completion scripts, manual pages and documentation tables from the command-line definition and the error
//! catalogue. The files are committed to Git, and a test checks that they are up to date.

use std::fmt::Write;

use clap::{Command, CommandFactory, ValueEnum};
use clap_complete::{Generator, Shell};
use elastickv_admin::args::PROGRAM;
use elastickv_admin::command_list::Cli;
use elastickv_admin::completion;
use elastickv_admin::error::Code;
use elastickv_admin::man_pages::{GeneratedFile, manual};

/// The documentation page that contains the generated tables.
pub const DOCUMENT: &str = "docs/cli.md";

const CODES_BEGIN: &str = "<!-- codes: generated -->\n";
const CODES_END: &str = "<!-- end of codes -->\n";
const COMMANDS_BEGIN: &str = "<!-- commands: generated -->\n";
const COMMANDS_END: &str = "<!-- end of commands -->\n";

/// All generated files of the source tree. `document` is the current text of [`DOCUMENT`].
pub fn generated_files(document: &str) -> Result<Vec<GeneratedFile>, String> {
    let script = |shell: &Shell| GeneratedFile {
        name: format!("completions/{}", shell.file_name(PROGRAM)),
        bytes: completion::script(*shell),
    };
    let mut pages: Vec<_> = Shell::value_variants().iter().map(script).collect();
    pages.extend(
        manual().into_iter().map(|page| GeneratedFile { name: format!("man/{}", page.name), ..page }),
    );
    let document = replace_between(document, COMMANDS_BEGIN, COMMANDS_END, &command_table())?;
    let document = replace_between(&document, CODES_BEGIN, CODES_END, &code_table())?;
    pages.push(GeneratedFile { name: DOCUMENT.to_owned(), bytes: document.into_bytes() });
    Ok(pages)
}

fn replace_between(text: &str, begin: &str, end: &str, inside: &str) -> Result<String, String> {
    let missing = || format!("{DOCUMENT} lacks the lines {begin:?} and {end:?}");
    let (before, rest) = text.split_once(begin).ok_or_else(missing)?;
    let (_, after) = rest.split_once(end).ok_or_else(missing)?;
    Ok(format!("{before}{begin}\n{inside}\n{end}{after}"))
}

fn code_table() -> String {
    let mut text =
        String::from("| code | name | exit | meaning | state of the data |\n|---|---|---|---|---|\n");
    for code in Code::ALL {
        let entry = code.entry();
        let row = [entry.name, &entry.exit.code().to_string(), entry.title, entry.state].join(" | ");
        writeln!(text, "| {code} | {row} |").expect("writing to a string does not fail");
    }
    text
}

fn command_table() -> String {
    let mut text = String::from("| command | what it does |\n|---|---|\n");
    add_command_rows(&Cli::command(), &mut text, "");
    text
}

fn add_command_rows(command: &Command, text: &mut String, path: &str) {
    for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
        let path = format!("{path} {}", sub.get_name());
        // A command that has subcommands is listed only if it also works without a subcommand.
        if !sub.has_subcommands() || !sub.is_subcommand_required_set() {
            let about = sub.get_about().map_or_default(ToString::to_string);
            writeln!(text, "| `{}` | {about} |", path.trim()).expect("writing to a string does not fail");
        }
        add_command_rows(sub, text, &path);
    }
}
