//! `cluster export` and `cluster apply`.

mod commands;
mod coverage;
mod new_user;
mod random;
mod refusals;

use std::fs;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{Trial, YES};

const APPLY: &str = "cluster apply -f settings.yaml --prune --secrets-dir secrets";
const STRONG_TOKEN: &str = "9f3b6c1d0e8a47525b7d9c0a1e6f4d83a2c5e7f1";

fn write(trial: &Trial, text: &str) -> Result<()> {
    Ok(fs::write(trial.operator.home().join("settings.yaml"), text)?)
}

fn apply(trial: &Trial, text: &str) -> Result<Value> {
    write(trial, text)?;
    trial.run(&format!("{APPLY} {YES}"))
}

fn export(trial: &Trial) -> Result<Value> {
    Ok(trial.run("cluster export")?["settings"].take())
}

/// The plan is empty, and a real run changes nothing.
fn ensure_no_drift(trial: &Trial) -> Result<()> {
    trial.run(&format!("{APPLY} --dry-run"))?;
    let again = trial.operator.run_json(APPLY)?;
    ensure!(again["ok"] == true && again["changed"] == false, "{again}");
    Ok(())
}
