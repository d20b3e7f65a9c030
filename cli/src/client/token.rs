//! The token of this program comes from a file or from a command.
//!
//! The token of an issuer is short-lived. A thread gets a new one in time, so that long commands keep working.

use std::io::Read;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use elastickv_client::Credentials;
use elastickv_sys::clock::SystemClock;
use elastickv_sys::private_files::{self, OthersAccess};
use elastickv_sys::task;
use serde_json::Value;

use crate::error::{CliError, Code};

/// A node accepts 8 KiB for all headers of a call.
const MAX_TOKEN_BYTES: usize = 7 << 10;
const MAX_OUTPUT_BYTES: u64 = 64 << 10;
/// The thread reads the wall clock this often, because a timer stops while the machine sleeps.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MS: u64 = 10_000;

#[derive(Clone, Debug)]
pub enum TokenSource {
    File(PathBuf),
    Command(String),
}

/// The renewal ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct TokenRenewal {
    _stop: mpsc::Sender<()>,
}

impl TokenSource {
    pub fn read(&self) -> Result<String, CliError> {
        let output = match self {
            Self::File(path) => private_files::read(path, OthersAccess::Nothing, MAX_OUTPUT_BYTES)
                .map_err(|error| error.to_string()),
            Self::Command(line) => run(line),
        };
        output.and_then(parse).map_err(|cause| self.error(&cause))
    }

    /// The message quotes neither the command nor its output, because both can contain secrets.
    pub fn error(&self, cause: &str) -> CliError {
        match self {
            Self::File(path) => CliError::new(Code::BadCredentials, format!("{}: {cause}", path.display())),
            Self::Command(_) => {
                CliError::new(Code::TokenCommandFailed, format!("the token command: {cause}"))
            }
        }
    }

    /// Returns `None` if the token does not say when it ends.
    pub fn keep_renewed(self, credentials: Credentials) -> Option<TokenRenewal> {
        let clock = SystemClock::shared();
        let mut due_ms = renewal_ms(&credentials.bearer_token()?, clock.unix_ms())?;
        let (stop, stopped) = mpsc::channel();
        let renew = move || {
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if clock.unix_ms() >= due_ms {
                    let token = self.read().ok().filter(|token| credentials.replace_token(token).is_ok());
                    let now_ms = clock.unix_ms();
                    due_ms =
                        token.and_then(|token| renewal_ms(&token, now_ms)).unwrap_or(now_ms + RETRY_PAUSE_MS);
                }
            }
        };
        task::thread("token", renew).ok().map(|_| TokenRenewal { _stop: stop })
    }
}

/// The command can print a prompt for a login. It gets no input, because that belongs to this program.
fn run(line: &str) -> Result<Vec<u8>, String> {
    let mut output = Vec::new();
    let mut finish = || {
        let mut child =
            Command::new("sh").args(["-c", line]).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        child.stdout.take().map(|pipe| pipe.take(MAX_OUTPUT_BYTES).read_to_end(&mut output)).transpose()?;
        child.wait()
    };
    match finish() {
        Ok(status) if status.success() => Ok(output),
        Ok(status) => Err(format!("it has failed ({status})")),
        Err(error) => Err(format!("it cannot be run: {error}")),
    }
}

/// Also accepts an `ExecCredential`, which the credential plugins of kubectl print.
fn parse(bytes: Vec<u8>) -> Result<String, String> {
    let text = String::from_utf8(bytes).map_err(|_| "it is not a text file")?;
    let document: Value = serde_json::from_str(&text).unwrap_or_default();
    let token = document.pointer("/status/token").and_then(Value::as_str).unwrap_or(&text).trim();
    if token.split_whitespace().count() != 1 {
        return Err("it contains no token, or more than one".to_owned());
    }
    if token.len() > MAX_TOKEN_BYTES {
        return Err(format!("the token has more than {MAX_TOKEN_BYTES} bytes"));
    }
    Ok(token.to_owned())
}

/// Half of the time that a JSON Web Token has left. `None` for another token, and for one that has ended.
fn renewal_ms(token: &str, now_ms: u64) -> Option<u64> {
    let claims = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let end_ms = serde_json::from_slice::<Value>(&claims).ok()?.get("exp")?.as_u64()?.checked_mul(1000)?;
    Some(now_ms + end_ms.checked_sub(now_ms)? / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_prints_a_token_or_a_credential_of_kubectl() {
        let read = |line: &str| TokenSource::Command(line.to_owned()).read();
        assert_eq!(read("echo abc").unwrap(), "abc");
        assert_eq!(read(r#"echo '{"kind": "ExecCredential", "status": {"token": "abc"}}'"#).unwrap(), "abc");
        for line in ["echo hunter2; false", "echo hunter2 hunter2", "true", "yes hunter2 2>/dev/null"] {
            let error = read(line).unwrap_err();
            assert!(
                error.code() == Code::TokenCommandFailed && !error.message().contains("hunter2"),
                "{line}"
            );
        }
    }

    #[test]
    fn only_a_token_with_an_end_is_renewed() {
        let token = format!("e30.{}.c2ln", BASE64_URL_SAFE_NO_PAD.encode(r#"{"exp": 100}"#));
        assert_eq!(renewal_ms(&token, 40_000), Some(70_000));
        assert_eq!(renewal_ms("ekv_0123", 40_000), None);
    }
}
