//! The alerts and the dashboard must use only metrics that exist.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};
use elastickv_tests::workspace;

const PREFIXES: [&str; 2] = ["elastickv_encryption_", "elastickv_"];
/// Suffixes that the text format adds to the names of counters and histograms.
const SUFFIXES: [&str; 4] = ["_total", "_bucket", "_count", "_sum"];

fn metric_names(text: &str) -> BTreeSet<String> {
    let is_name =
        |character: char| character.is_ascii_lowercase() || character.is_ascii_digit() || character == '_';
    let words = text.split(|character| !is_name(character));
    words.filter(|word| word.starts_with("elastickv_")).map(str::to_owned).collect()
}

fn base_name(name: &str) -> &str {
    let name = PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
    SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name)
}

fn source(file: &str) -> Result<String> {
    Ok(fs::read_to_string(workspace::root().join("server/src").join(file))?)
}

fn page(name: &str) -> Result<String> {
    Ok(fs::read_to_string(workspace::root().join("docs/monitoring").join(name))?)
}

#[test]
fn alerts_and_dashboard_use_existing_metrics() -> Result<()> {
    let files = [
        "metrics/mod.rs",
        "metrics/health.rs",
        "metrics/encryption.rs",
        "metrics/redis.rs",
        "recorder/mod.rs",
        "recorder/aws.rs",
        "metrics/sqs.rs",
        "metrics/s3.rs",
        "metrics/quotas.rs",
    ];
    let sources: String = files.into_iter().map(source).collect::<Result<_>>()?;
    let exists = |name: &str| {
        let name = base_name(name);
        [format!("\"{name}\""), format!("\"encryption_{name}\"")]
            .iter()
            .any(|quoted| sources.contains(quoted))
    };
    for file in ["alerts.yaml", "dashboard.json"] {
        let used = metric_names(&page(file)?);
        ensure!(used.len() > 10, "{file} uses only {used:?}");
        let unknown: Vec<_> = used.iter().filter(|name| !exists(name)).collect();
        ensure!(unknown.is_empty(), "{file} uses unknown metrics: {unknown:?}");
    }
    ensure!(!exists("elastickv_raft_is_leading"), "an unknown metric must not be found");
    Ok(())
}

#[test]
fn the_dashboard_is_valid_and_every_alert_has_an_action() -> Result<()> {
    let dashboard: serde_json::Value = serde_json::from_str(&page("dashboard.json")?)?;
    ensure!(
        dashboard["panels"].as_array().is_some_and(|panels| panels.len() > 10),
        "the dashboard has too few panels"
    );
    let alerts = page("alerts.yaml")?;
    let count_lines = |key: &str| alerts.lines().filter(|line| line.trim_start().starts_with(key)).count();
    let alerts = count_lines("- alert:");
    ensure!(alerts > 10, "{alerts} alerts");
    for key in ["expr:", "labels:", "summary:", "action:"] {
        ensure!(count_lines(key) == alerts, "only {} of {alerts} alerts have {key}", count_lines(key));
    }
    Ok(())
}
