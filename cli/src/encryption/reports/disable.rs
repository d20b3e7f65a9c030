//! `encryption disable`: encryption cannot be disabled, but the data can be moved to another cluster.

use schemars::JsonSchema;
use serde::Serialize;

use crate::error::{CliError, Code};
use crate::output::Table;
use crate::report::Report;

const STEPS: [&str; 7] = [
    "start a new cluster without encryption, with other node names, beside this one",
    "stop all clients that write to this cluster",
    "elastickv-admin --endpoint OLD kv export --file dump.ndjson",
    "elastickv-admin --endpoint NEW kv import --file dump.ndjson",
    "check that the new cluster has as many keys as the export has reported, and compare a few values",
    "copy the data of Redis, DynamoDB, SQS and S3 clients through their own protocols; the export lacks it",
    "connect your clients to the new cluster; destroy the dump and, when you no longer need them, the old disks",
];

/// The steps to move the data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DisableReport {
    pub steps: Vec<&'static str>,
}

impl Default for DisableReport {
    fn default() -> Self {
        Self { steps: STEPS.to_vec() }
    }
}

impl DisableReport {
    pub fn problem(&self) -> CliError {
        CliError::new(Code::NoWayBack, "encryption cannot be disabled").hint("follow the steps above")
    }
}

impl Report for DisableReport {
    const KIND: &'static str = "EncryptionDisable";

    fn table(&self) -> Table {
        let intro = "To remove encryption, export the data as plaintext and import it into a new cluster:";
        let steps = self.steps.iter().enumerate().map(|(at, step)| format!("{}. {step}", at + 1));
        Table::new().line(intro).lines(steps)
    }

    fn short(&self) -> String {
        self.steps.iter().map(|step| format!("{step}\n")).collect()
    }
}
