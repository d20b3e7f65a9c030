//! Shell completion.
//!
//! When the user presses Tab, a script from `completions/` runs this program. The script passes the typed words as
//! arguments, and the shell's name in [`VARIABLE`]. The program prints the candidates. Commands and options come from
//! clap. Values such as member names come from a short query to the cluster. If the query fails, the program prints
//! nothing, because an error message would corrupt the command line.

mod bash;
mod candidates;

use std::ffi::{OsStr, OsString};

use clap::{Arg, Command, CommandFactory};
use clap_complete::aot::Shell;
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use clap_complete::env::{CompleteEnv, Elvish, Fish, Powershell, Shells, Zsh};

use crate::args::PROGRAM;
use crate::command_list::{Cli, documented};
use crate::error::{Code, ExitStatus};
use crate::report::CommandOutput;
use crate::tools::args::CompletionsArgs;
use crate::tools::reports::CompletionsReport;

/// The scripts set this environment variable to the name of the shell.
pub const VARIABLE: &str = "ELASTICKV_ADMIN_COMPLETE";

const SHELLS: Shells<'static> = Shells(&[&bash::BashCompletion, &Elvish, &Fish, &Powershell, &Zsh]);

/// Zsh loads the script at the first Tab press. This code also runs the completion, so that this press is not lost.
const ZSH_FIRST_TAB: &str = r#"
if [[ ${funcstack[1]} == _elastickv-admin ]]; then
    _clap_dynamic_completer_elastickv_admin "$@"
fi
"#;

/// Prints completion candidates if a shell asks for them.
pub fn answer(line: &[OsString]) -> Option<ExitStatus> {
    if line.is_empty() {
        return None;
    }
    let dir = std::env::current_dir().ok();
    let completed = CompleteEnv::with_factory(|| documented(with_completers(Cli::command())))
        .var(VARIABLE)
        .bin(PROGRAM)
        .completer(PROGRAM)
        .shells(SHELLS)
        .try_complete(line, dir.as_deref());
    match completed {
        Ok(false) => None,
        Ok(true) => Some(ExitStatus::Done),
        Err(_) => Some(Code::Unexpected.exit()),
    }
}

fn with_completers(command: Command) -> Command {
    let name = command.get_name().to_owned();
    let with_completer = |arg: Arg| {
        let completer: fn(&OsStr) -> Vec<CompletionCandidate> = match (name.as_str(), arg.get_id().as_str()) {
            (_, "context") | ("use" | "remove" | "show" | "test", "name") => candidates::contexts,
            (_, "member") | (_, "node") | ("recover", "lost") | ("move", "to") => candidates::members,
            (command, "user") if command != "add" => candidates::users,
            (_, "range_id" | "left_range_id" | "right_range_id") => candidates::ranges,
            ("register-writer", "key_id") => candidates::keys,
            // In `range show` and `kv show`, the key is that of a user.
            ("show", "key") if arg.get_value_names().is_some_and(|names| names == ["ID"]) => candidates::keys,
            (_, "key_id") => candidates::retirable_keys,
            (_, "table") => candidates::tables,
            (_, "queue") | ("redrive", "to") => candidates::queues,
            (_, "bucket") => candidates::buckets,
            (_, "backup_id") | ("delete" | "restore" | "verify" | "drill", "id") => candidates::backups,
            ("explain", "code") => candidates::codes,
            ("schema", "kind") => candidates::kinds,
            _ => return arg,
        };
        arg.add(ArgValueCompleter::new(completer))
    };
    command.mut_args(with_completer).mut_subcommands(with_completers)
}

pub fn script(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    SHELLS
        .completer(&shell.to_string())
        .expect("all shells are supported")
        .write_registration(VARIABLE, PROGRAM, PROGRAM, PROGRAM, &mut script)
        .expect("writing to a vector does not fail");
    // End the file with exactly one newline.
    script.truncate(script.trim_ascii_end().len());
    script.push(b'\n');
    if shell == Shell::Zsh {
        script.extend_from_slice(ZSH_FIRST_TAB.as_bytes());
    }
    script
}

pub fn run(args: &CompletionsArgs) -> CommandOutput<CompletionsReport> {
    let script = String::from_utf8_lossy_owned(script(args.shell));
    CommandOutput::read(CompletionsReport { shell: args.shell.to_string(), script })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_the_arguments_that_have_candidates() {
        fn visit(command: &Command, found: &mut Vec<String>) {
            let completed = |arg: &&Arg| arg.get::<ArgValueCompleter>().is_some();
            let name = |arg: &Arg| format!("{} {}", command.get_name(), arg.get_id());
            found.extend(command.get_arguments().filter(completed).map(name));
            command.get_subcommands().for_each(|sub| visit(sub, found));
        }
        let mut found = Vec::new();
        visit(&with_completers(Cli::command()), &mut found);
        found.sort();
        let expected = [
            "activity node",
            "can user",
            "delete id",
            "drain member",
            "drill id",
            "elastickv-admin context",
            "explain code",
            "grant user",
            "limit user",
            "list bucket",
            "list node",
            "list table",
            "list user",
            "log-level node",
            "map user",
            "merge left_range_id",
            "merge right_range_id",
            "move range_id",
            "move to",
            "promote member",
            "purge queue",
            "recover backup_id",
            "recover lost",
            "redrive queue",
            "redrive to",
            "register-writer key_id",
            "remove member",
            "remove name",
            "remove user",
            "restore bucket",
            "restore id",
            "restore queue",
            "restore table",
            "retire-dek key_id",
            "revoke user",
            "rotate user",
            "schema kind",
            "show bucket",
            "show key",
            "show name",
            "show queue",
            "show range_id",
            "show table",
            "show user",
            "snapshot member",
            "test name",
            "transfer-leader member",
            "undrain member",
            "use name",
            "verify id",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn ignores_normal_command_lines() {
        assert!(answer(&[]).is_none());
        assert!(answer(&[PROGRAM.into(), "version".into()]).is_none());
    }
}
