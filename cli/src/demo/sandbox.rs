//! The environment of a demonstration: its directory, its ports, and the programs that it runs.

use std::cell::{Cell, RefCell};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use elastickv_sys::random::SystemRandom;
use serde_json::Value;

use super::args::DemoArgs;
use super::child::attached;
use crate::error::{CliError, Code};
use crate::local_files;
use crate::runner::file_error;

/// The demo's ports are below the ephemeral ports, which the kernel uses for outgoing connections.
const FIRST_PORT: u16 = 11_000;
const PORTS: u16 = 4_000;
/// The time limit of a command. If a command ignores this limit, it is killed after `KILL_TIMEOUT`.
const DEADLINE: &str = "90s";
const KILL_TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Debug)]
pub struct Sandbox {
    pub dir: PathBuf,
    pub server: PathBuf,
    next_port: Cell<u16>,
    /// The preferred Redis port. The first node takes it.
    redis_port: Cell<Option<u16>>,
    reservations: RefCell<Vec<UdpSocket>>,
    keep: bool,
}

#[derive(Debug)]
pub struct AdminOutput {
    pub command: String,
    pub status: i32,
    pub document: Value,
}

impl Sandbox {
    pub fn new(args: &DemoArgs) -> Result<Self, CliError> {
        let mut sandbox = Self::create(&std::env::temp_dir(), "demo", args.server.as_deref())?;
        sandbox.redis_port.set(Some(args.redis_port).filter(|port| *port != 0));
        sandbox.keep = args.keep;
        Ok(sandbox)
    }

    /// Creates a private directory below `parent`, which is deleted when the sandbox is dropped.
    pub fn create(parent: &Path, purpose: &str, server: Option<&Path>) -> Result<Self, CliError> {
        let server = find_server(server)?;
        let mut random = [0; 6];
        SystemRandom::shared().fill(&mut random);
        let dir = parent.join(format!("elastickv-{purpose}-{}", hex::encode(random)));
        local_files::create_private_directory(&dir).map_err(file_error(dir.display()))?;
        let [low, high, ..] = random;
        let sandbox = Self {
            dir,
            server,
            next_port: Cell::new(u16::from_le_bytes([low, high]) % PORTS),
            redis_port: Cell::new(None),
            reservations: RefCell::default(),
            keep: false,
        };
        local_files::create_directory(&sandbox.path("logs")).map_err(file_error(sandbox.dir.display()))?;
        Ok(sandbox)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub fn kek_uri(&self) -> String {
        format!("file:{}", self.path("kek").display())
    }

    pub fn free_address(&self) -> Result<SocketAddr, CliError> {
        for _ in 0..PORTS {
            let port = FIRST_PORT + self.next_port.get() % PORTS;
            self.next_port.set(self.next_port.get() + 1);
            if let Some(address) = self.reserve(port) {
                return Ok(address);
            }
        }
        Err(CliError::new(Code::Unexpected, "no loopback port is free"))
    }

    pub fn free_redis_address(&self) -> Result<SocketAddr, CliError> {
        let preferred = self.redis_port.take().and_then(|port| self.reserve(port));
        preferred.map_or_else(|| self.free_address(), Ok)
    }

    /// Reserves a TCP port if it is free. The UDP port with the same number serves as a lock until the demo ends. So
    /// another demo cannot take the port while the node starts or restarts.
    fn reserve(&self, port: u16) -> Option<SocketAddr> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let lock = UdpSocket::bind(address).ok()?;
        TcpListener::bind(address).ok()?;
        self.reservations.borrow_mut().push(lock);
        Some(address)
    }

    pub(crate) async fn admin(
        &self,
        endpoints: &[SocketAddr],
        line: &[&str],
    ) -> Result<AdminOutput, CliError> {
        let program = std::env::current_exe().map_err(file_error("this program"))?;
        let mut child = attached(&program).map_err(file_error("this program"))?;
        child.args(line).args(["-o", "json", "--progress", "off", "--deadline", DEADLINE]);
        for endpoint in endpoints {
            child.args(["--endpoint", &endpoint.to_string()]);
        }
        let mut child = tokio::process::Command::from(child);
        child.kill_on_drop(true);
        let command = line.join(" ");
        let output = tokio::time::timeout(KILL_TIMEOUT, child.output()).await;
        let output = output.map_err(|_| stage_error(format!("`{command}` does not end")))?;
        let output = output.map_err(file_error(&command))?;
        let document = serde_json::from_slice(&output.stdout)
            .map_err(|_| stage_error(format!("`{command}`: {}", String::from_utf8_lossy(&output.stderr))))?;
        Ok(AdminOutput { command, status: output.status.code().unwrap_or(-1), document })
    }
}

fn find_server(given: Option<&Path>) -> Result<PathBuf, CliError> {
    let beside = || Some(std::env::current_exe().ok()?.with_file_name("elastickv"));
    let path = given.map(Path::to_owned).or_else(beside).unwrap_or_else(|| "elastickv".into());
    if path.is_file() {
        return std::path::absolute(&path).map_err(file_error(path.display()));
    }
    let text = format!("{} does not exist, but this command needs the server program", path.display());
    Err(CliError::new(Code::Usage, text).hint("add --server FILE"))
}

impl AdminOutput {
    /// The data of the result, if the command succeeded.
    pub fn data(self) -> Result<Value, CliError> {
        self.data_if(self.status == 0)
    }

    /// The data of the result, if the command had this exit status and error code.
    pub fn refused(self, status: i32, code: &str) -> Result<Value, CliError> {
        self.data_if(self.status == status && text(&self.document, "/error/code") == code)
    }

    fn data_if(&self, is_expected: bool) -> Result<Value, CliError> {
        let data = self.document.get("data").cloned().unwrap_or_default();
        if is_expected { Ok(data) } else { Err(self.unexpected()) }
    }

    pub fn unexpected(&self) -> CliError {
        let error = self.document.pointer("/error/message").and_then(Value::as_str).unwrap_or("no error");
        stage_error(format!("`{}` ended with {}: {error}", self.command, self.status))
    }
}

/// The JSON value at `pointer`, as text.
pub fn text(value: &Value, pointer: &str) -> String {
    match value.pointer(pointer) {
        Some(Value::String(text)) => text.clone(),
        Some(Value::Null) | None => "-".to_owned(),
        Some(other) => other.to_string(),
    }
}

pub fn number(value: &Value, pointer: &str) -> u64 {
    text(value, pointer).parse().unwrap_or_default()
}

pub fn list<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    value.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if !self.keep {
            // If this fails, the operating system will remove the temporary files.
            let _ = local_files::remove_directory(&self.dir);
        }
    }
}

pub fn stage_error(text: impl Into<String>) -> CliError {
    CliError::new(Code::StageFailed, text)
}

pub fn ensure(holds: bool, text: impl FnOnce() -> String) -> Result<(), CliError> {
    if holds { Ok(()) } else { Err(stage_error(text())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(status: i32, code: Option<&str>) -> AdminOutput {
        let error = code.map(|code| serde_json::json!({ "code": code, "message": "why" }));
        let document = serde_json::json!({ "data": { "found": "x" }, "error": error });
        AdminOutput { command: "encryption scan".to_owned(), status, document }
    }

    #[test]
    fn compares_exit_status_and_error_code() {
        let found = output(9, Some("EK-2002")).refused(9, "EK-2002").unwrap();
        assert_eq!(text(&found, "/found"), "x");
        for (status, code) in [(9, "EK-2001"), (3, "EK-2002"), (0, "EK-2002")] {
            let failure = output(status, Some(code)).refused(9, "EK-2002").unwrap_err();
            assert_eq!(failure.code(), Code::StageFailed);
            assert_eq!(failure.message(), format!("`encryption scan` ended with {status}: why"));
        }
        assert!(output(9, None).refused(9, "EK-2002").is_err());
        assert!(output(0, None).data().is_ok() && output(7, Some("EK-1203")).data().is_err());
    }
}
