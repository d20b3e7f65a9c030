//! Validate JSON documents against their schemas with Python's `jsonschema`, an independent implementation.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::Operator;
use crate::{process, python, workspace};

/// The gate and the release tier ask for this check. The README's test command must work without Python.
pub fn validate(operator: &Operator) -> Result<()> {
    if std::env::var_os("ELASTICKV_CHECK_SCHEMAS").is_none() {
        return Ok(());
    }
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
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, json!({ "schemas": schemas, "documents": documents }).to_string())?;
    let script = workspace::root().join("tests/python/contract.py");
    process::run(Command::new(python::environment()?).arg(script).arg(file.path())).map(drop)
}
