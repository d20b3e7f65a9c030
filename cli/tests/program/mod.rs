//! Runs the program. If a check fails, its message shows the command line and the output.

use assert_cmd::Command;
use serde_json::Value;

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_elastickv-admin");

/// Builds a command with the words of `line` as arguments. The command ignores the user's configuration.
pub fn admin(line: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    for variable in ["ELASTICKV_ENDPOINT", "ELASTICKV_CONTEXT", "COLUMNS", "NO_COLOR", "CLICOLOR_FORCE"] {
        command.env_remove(variable);
    }
    command.env("XDG_CONFIG_HOME", "/nonexistent").timeout(std::time::Duration::from_secs(60));
    command.args(line.split_whitespace());
    command
}

pub trait RunWithJson {
    /// Runs the command with `-o json`, checks its exit status and returns its document.
    fn ends_with(&mut self, status: i32) -> Value;

    /// Like `ends_with`, but also checks the error code.
    #[track_caller]
    fn fails_with(&mut self, status: i32, code: &str) -> Value {
        let document = self.ends_with(status);
        assert_eq!(document["error"]["code"], code, "{document}");
        document
    }
}

impl RunWithJson for Command {
    #[track_caller]
    fn ends_with(&mut self, status: i32) -> Value {
        parse(&self.args(["-o", "json"]).assert().code(status).get_output().stdout)
    }
}

pub fn parse(output: &[u8]) -> Value {
    serde_json::from_slice(output).unwrap_or_else(|error| panic!("{error}: {}", output.escape_ascii()))
}

#[track_caller]
pub fn assert_contains(text: &Value, part: &str) {
    assert!(text.as_str().is_some_and(|text| text.contains(part)), "{text} does not contain {part:?}");
}

/// An address on which no server listens.
pub fn unused_address() -> String {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string()
}
