//! Runs a runbook whose nodes belong to the test. The runbook calls a script to stop or start a node. The script writes
//! the request to a file, and waits until the test has performed it.

use std::convert::Infallible;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::process::Command;

use crate::workspace;

const SCRIPT: &str = r#"#!/bin/sh
set -eu
[ ! -e "$REQUESTS/away" ] || exit 255
ask=$(mktemp "$REQUESTS/XXXXXX")
printf '%s\n' "$*" >"$ask"
mv "$ask" "$ask.ask"
while [ -e "$ask.ask" ]; do sleep 0.02; done
"#;

#[derive(Debug)]
pub struct Runbooks {
    requests: PathBuf,
}

impl Runbooks {
    pub fn new(requests: PathBuf) -> Result<Self> {
        fs::create_dir_all(&requests)?;
        let script = requests.join("on-node");
        fs::write(&script, SCRIPT)?;
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
        Ok(Self { requests })
    }

    /// Let all requests fail, as if the machines were unreachable.
    pub fn set_unreachable(&self, unreachable: bool) -> Result<()> {
        let marker = self.requests.join("away");
        let result = if unreachable { fs::write(marker, "") } else { fs::remove_file(marker) };
        Ok(result?)
    }

    pub fn command(&self, name: &str) -> Result<Command> {
        let mut command = Command::new(workspace::root().join("docs/runbooks").join(name));
        command.env("EK_ADMIN", workspace::admin()?);
        command.env("EK_NODE", self.requests.join("on-node")).env("REQUESTS", &self.requests);
        command.stdin(Stdio::null()).kill_on_drop(true);
        Ok(command)
    }

    /// Returns the exit status and the output. `perform` gets each request, such as `n1 restart`.
    pub async fn run(
        &self,
        mut command: Command,
        perform: impl AsyncFn(&str) -> Result<()>,
    ) -> Result<(i32, String)> {
        let output = tokio::select! {
            output = command.output() => output?,
            failed = self.perform_requests(perform) => match failed? {},
        };
        let status = output.status.code().unwrap_or(-1);
        Ok((status, String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()))
    }

    async fn perform_requests(&self, perform: impl AsyncFn(&str) -> Result<()>) -> Result<Infallible> {
        loop {
            for entry in fs::read_dir(&self.requests)? {
                let path = entry?.path();
                if path.extension().is_some_and(|extension| extension == "ask") {
                    let line = fs::read_to_string(&path)?;
                    perform(line.trim()).await.with_context(|| format!("request: {line}"))?;
                    fs::remove_file(&path)?;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
