//! The data of one customer in all five protocols.

use std::process::Command;

use anyhow::{Result, ensure};
use elastickv_tests::process::run;
use elastickv_tests::{python, workspace};
use serde_json::{Value, json};

use crate::artifacts::setup::Trial;

/// Each protocol appends its word to the text of a value.
pub const PROTOCOLS: [&str; 5] = ["kv", "redis", "table", "queue", "bucket"];

/// The customer has a table, a queue, a bucket and a prefix with its name, and a Redis database.
pub struct Customer<'a> {
    trial: &'a Trial,
    name: &'a str,
    database: u8,
    settings: Value,
}

impl<'a> Customer<'a> {
    pub fn log_in(trial: &'a Trial, user: &str, name: &'a str, database: u8) -> Result<Self> {
        let user = trial.run(&format!("user add {user} all=* --access-key"))?;
        let settings = json!({
            "host": "127.0.0.11",
            "ca": trial.path("trial/ca.crt"),
            "redis": trial.redis_port,
            "dynamodb": trial.dynamodb_port,
            "sqs": trial.sqs_port,
            "s3": trial.s3_port,
            "token": user["token"],
            "key_id": user["user"]["access_key_id"],
            "secret": user["secret_access_key"],
        });
        Ok(Self { trial, name, database, settings })
    }

    pub fn create(trial: &'a Trial, name: &'a str, database: u8) -> Result<Self> {
        let customer = Self::log_in(trial, &format!("app-{database}"), name, database)?;
        customer.call(&["create", name, &database.to_string()])?;
        Ok(customer)
    }

    fn call(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(python::environment()?);
        command.arg(workspace::root().join("tests/python/customer_data.py")).arg(self.settings.to_string());
        run(command.args(arguments).env("NO_PROXY", "*").env("no_proxy", "*"))
    }

    pub fn run_python(&self, code: &str) -> Result<()> {
        self.call(&["run", code]).map(drop)
    }

    /// In the order of [`PROTOCOLS`].
    pub fn resources(&self) -> [String; 5] {
        PROTOCOLS.map(|protocol| match protocol {
            "kv" => format!("kv:{}/*", self.name),
            "redis" => format!("redis/{}", self.database),
            kind => format!("{kind}:{}", self.name),
        })
    }

    pub fn write(&self, text: &str) -> Result<()> {
        for key in ["key", &format!("{text}kv")] {
            self.trial.run(&format!("kv put {}/{key} {text}kv", self.name))?;
        }
        self.call(&["write", self.name, &self.database.to_string(), text]).map(drop)
    }

    pub fn check(&self, text: &str) -> Result<()> {
        ensure!(self.trial.has_value(&format!("{}/key", self.name), &format!("{text}kv"))?);
        let values: Value =
            serde_json::from_str(&self.call(&["read", self.name, &self.database.to_string()])?)?;
        ensure!(
            PROTOCOLS[1..].iter().all(|protocol| values[protocol] == format!("{text}{protocol}")),
            "{values}"
        );
        Ok(())
    }
}
