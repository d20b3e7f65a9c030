//! Save JSON documents with their schemas. The second tier validates all saved documents with Python's `jsonschema`, an
//! independent implementation (tests/python/contract.py).

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::Operator;
use crate::workspace;

pub fn save(operator: &Operator) -> Result<()> {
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
    let dir = workspace::target_dir().join("documents");
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let content = json!({ "schemas": schemas, "documents": documents });
    Ok(fs::write(dir.join(format!("{}.json", uuid::Uuid::new_v4())), content.to_string())?)
}
