//! Reports of the `kms` commands.

use std::time::Duration;

use elastickv_kek::kms::KmsService;
use elastickv_types::KekLabel;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;

use crate::args::OutputFormat;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

pub fn kek_label(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "properties": {
            "provider": { "type": "string" },
            "key": { "type": "string" },
            "version": { "type": "string" },
        },
        "required": ["provider", "key", "version"],
    })
}

pub fn kek_text(kek: &KekLabel) -> String {
    format!("{} {} version {}", kek.provider, kek.key, kek.version)
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct KekMadeReport {
    pub file: String,
    /// The value for the server's `--kek`.
    pub uri: String,
    /// Distinguishes this key from other keys at the same location. The version reveals nothing about the key.
    pub version: String,
}

impl Report for KekMadeReport {
    const KIND: &'static str = "KekMade";

    fn table(&self) -> Table {
        let warning = "Store a copy elsewhere: if you lose this KEK, you lose all data that it protects.";
        Table::new()
            .line(format!("{}   a new KEK, version {}", self.file, self.version))
            .line(Cell::new(Tone::Warn, warning))
    }

    fn short(&self) -> String {
        format!("{}\n", self.uri)
    }
}

/// The result of testing a KEK.
#[derive(Clone, PartialEq, Debug, Serialize, JsonSchema)]
pub struct KekCheckReport {
    pub uri: String,
    #[schemars(schema_with = "kek_label")]
    pub kek: KekLabel,
    /// The caller's identity in the KMS, or `unknown (REASON)`. Null if the KEK is not in a KMS.
    pub identity: Option<String>,
    /// The key state that the KMS reports, or `unknown (REASON)`. Null if the KEK is not in a KMS.
    pub key_state: Option<String>,
    pub open_ms: f64,
    pub wrap_ms: f64,
    pub unwrap_ms: f64,
    /// True if the KEK refused to unwrap the test key with a wrong cluster id, key id or purpose.
    pub context_bound: bool,
}

/// Milliseconds with three decimals. Operations with a KEK from a file take only microseconds.
pub fn precise_ms(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}

impl Report for KekCheckReport {
    const KIND: &'static str = "KekCheck";

    fn table(&self) -> Table {
        let took = |ms: f64| Cell::new(Tone::Good, format!("ok, {ms} ms"));
        let bound = match self.context_bound {
            true => Cell::new(Tone::Good, "rejected, as it must be"),
            false => Cell::new(Tone::Bad, "UNWRAPPED"),
        };
        let checks = [
            ("open the KEK", took(self.open_ms)),
            ("wrap a new key", took(self.wrap_ms)),
            ("unwrap it again", took(self.unwrap_ms)),
            ("unwrap it in another context", bound),
        ];
        let grid = Grid::of(&checks).left("CHECK", Always, |(check, _)| check);
        let grid = grid.left("RESULT", Always, |(_, result)| result.clone());
        Table::new()
            .line(format!("{}   {}", self.uri, kek_text(&self.kek)))
            .lines(self.identity.iter().map(|identity| format!("identity: {identity}")))
            .lines(self.key_state.iter().map(|state| format!("key state: {state}")))
            .grid(grid)
    }

    fn short(&self) -> String {
        let KekLabel { provider, key, version } = &self.kek;
        format!("{provider} {key} {version} {} {}\n", self.wrap_ms, self.unwrap_ms)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct KekPolicyReport {
    pub uri: String,
    /// The minimal permissions of a node, in the policy format of the KMS.
    pub policy: String,
}

impl Report for KekPolicyReport {
    const KIND: &'static str = "KekPolicy";

    fn table(&self) -> Table {
        Table::new()
    }

    fn verbatim(&self, _format: OutputFormat) -> Option<Vec<u8>> {
        Some(self.policy.clone().into_bytes())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct KekSchemesReport {
    pub schemes: Vec<KekScheme>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct KekScheme {
    pub scheme: &'static str,
    pub example: &'static str,
    pub what: &'static str,
}

impl Default for KekSchemesReport {
    fn default() -> Self {
        let scheme = |scheme, example, what| KekScheme { scheme, example, what };
        let local = [
            scheme("file", "file:/etc/elastickv/kek", "32 bytes, mode 0600/0400"),
            scheme("env", "env:TRIAL_KEK", "hex or Base64, for tests"),
        ];
        let kms = KmsService::ALL.map(|service| {
            let what = match service {
                KmsService::Aws => "a key in AWS KMS",
                KmsService::Gcp => "a key in Google Cloud KMS",
                KmsService::Vault => "a transit key in Vault",
                KmsService::Azure => "a key in Azure Key Vault",
                KmsService::Pkcs11 => "an AES key in an HSM",
            };
            scheme(service.scheme(), service.uri_template(), what)
        });
        Self { schemes: local.into_iter().chain(kms).collect() }
    }
}

impl Report for KekSchemesReport {
    const KIND: &'static str = "KekSchemes";

    fn table(&self) -> Table {
        let grid = Grid::of(&self.schemes)
            .left("SCHEME", Always, |row| row.scheme)
            .left("EXAMPLE", IfRoom(1), |row| row.example)
            .left("WHAT", IfRoom(2), |row| row.what);
        Table::new().grid(grid)
    }
}
