//! The cases of the project resp-compatibility: commands and their expected replies, up to Redis 7.2.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use elastickv_tests::conformance::Results;
use elastickv_tests::redis::{Connection, Reply};
use serde::Deserialize;
use serde_json::Value;

/// The precision of coordinates and distances.
const TOLERANCE: f64 = 0.01;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Case {
    name: String,
    command: Vec<String>,
    result: Vec<Value>,
    tags: String,
    skipped: bool,
    /// The commands contain escape sequences.
    command_binary: bool,
    sort_result: bool,
    float_result: bool,
}

pub async fn run(server: SocketAddr, skipped: &[&str]) -> Result<Results> {
    let cases: Vec<Case> = serde_json::from_str(include_str!("resp-compatibility.json"))?;
    let mut results = Results::default();
    for case in cases {
        if !case.skipped && case.tags != "cluster" && !skipped.contains(&case.name.as_str()) {
            results.add(&case.name, case.run(server).await.map_err(|error| format!("{error:#}")));
        }
    }
    Ok(results)
}

impl Case {
    async fn run(&self, server: SocketAddr) -> Result<()> {
        let mut connection = Connection::open(server).await?;
        connection.run("FLUSHALL").await?;
        for (line, expected) in self.command.iter().zip(&self.result) {
            let bytes = if self.command_binary { unescape(line)? } else { line.clone().into_bytes() };
            let (mut expected, mut reply) =
                (expected.clone(), to_json(connection.call(&split(&bytes)).await?));
            if self.sort_result {
                sort(&mut expected);
                sort(&mut reply);
            }
            ensure!(self.matches(&expected, &reply), "{line}: expected {expected}, got {reply}");
        }
        // The server notices a closed connection only later. Until then, the next case would see its subscriptions.
        if self.command.last().is_some_and(|line| line.contains("subscribe")) {
            connection.send(&["RESET"]).await?;
            while connection.receive().await? != Reply::Status("RESET".into()) {}
        }
        Ok(())
    }

    fn matches(&self, expected: &Value, reply: &Value) -> bool {
        if let (Some(expected), Some(reply)) = (expected.as_array(), reply.as_array()) {
            return expected.len() == reply.len()
                && expected.iter().zip(reply).all(|(a, b)| self.matches(a, b));
        }
        let number = |value: &Value| value.as_str()?.parse::<f64>().ok().filter(|_| self.float_result);
        number(expected).zip(number(reply)).map_or(expected == reply, |(a, b)| (a - b).abs() < TOLERANCE)
    }
}

fn to_json(reply: Reply) -> Value {
    match reply {
        Reply::Status(text) => text.into(),
        Reply::Error(text) => serde_json::json!({ "error": text }),
        Reply::Integer(number) => number.into(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(&bytes).into(),
        Reply::Nil => Value::Null,
        Reply::Array(items) => items.into_iter().map(to_json).collect(),
    }
}

/// Sort the innermost arrays.
fn sort(value: &mut Value) {
    match value {
        Value::Array(items) if items.iter().any(Value::is_array) => items.iter_mut().for_each(sort),
        Value::Array(items) => items.sort_by_key(Value::to_string),
        _ => {}
    }
}

/// Split at spaces, except between double quotes.
fn split(line: &[u8]) -> Vec<&[u8]> {
    let parts = line.split(|byte| *byte == b'"').zip([false, true].into_iter().cycle());
    let words = parts.flat_map(|(part, is_quoted)| part.split(move |byte| !is_quoted && *byte == b' '));
    words.filter(|word| !word.is_empty()).collect()
}

fn unescape(line: &str) -> Result<Vec<u8>> {
    let mut parts = line.split('\\');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let (byte, length) = match part.as_bytes().first() {
            Some(b'a') => (7, 1),
            Some(b'n') => (b'\n', 1),
            Some(b'r') => (b'\r', 1),
            _ => (u8::from_str_radix(part.get(1..3).context("invalid escape sequence")?, 16)?, 3),
        };
        bytes.push(byte);
        bytes.extend(&part.as_bytes()[length..]);
    }
    Ok(bytes)
}
