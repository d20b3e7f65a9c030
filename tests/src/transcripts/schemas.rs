//! Validate JSON documents against their schemas with Python's `jsonschema`, an independent implementation.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::Operator;
use crate::{python, workspace};

/// Validate the recorded JSON documents. The check is skipped if Python is missing.
pub fn validate(operator: &Operator) -> Result<()> {
    let Some(interpreter) = python::environment()? else { return Ok(()) };
    let mut schemas: BTreeMap<String, Value> = BTreeMap::new();
    let mut documents = Vec::new();
    for run in operator.recorded() {
        let Some(document) = &run.document else { continue };
        let kind = document["kind"].as_str().context("the document has no `kind`")?.to_owned();
        if !schemas.contains_key(&kind) {
            let printed = operator.run(&format!("schema {kind}"), "", &[])?;
            ensure!(printed.status.success(), "{kind} has no schema");
            schemas.insert(kind.clone(), serde_json::from_slice(&printed.stdout)?);
        }
        documents.push(json!({ "line": run.line, "kind": kind, "document": document }));
    }
    let script = workspace::root().join("tests/python/contract.py");
    let mut validator =
        Command::new(interpreter).arg(script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let input = json!({ "schemas": schemas, "documents": documents });
    validator.stdin.take().context("a pipe")?.write_all(input.to_string().as_bytes())?;
    let output = validator.wait_with_output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    Ok(())
}
