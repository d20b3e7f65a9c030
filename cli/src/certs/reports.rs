//! Reports of the `certs` commands.

use schemars::JsonSchema;
use serde::Serialize;

use crate::output::amounts::counted;
use crate::output::{Cell, Table, Tone};
use crate::report::Report;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Credential {
    Authority,
    Node,
    Client,
    Token,
    AccessKey,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct CredentialReport {
    pub kind: Credential,
    pub name: String,
    pub files: Vec<String>,
    /// When a certificate expires.
    pub valid_until: Option<String>,
    /// The section of the access file where `access_entry` must be added.
    pub access_list: Option<&'static str>,
    /// The entry for the access file, in YAML. The operator must choose the roles.
    pub access_entry: Option<String>,
}

impl Report for CredentialReport {
    const KIND: &'static str = "Credential";

    fn table(&self) -> Table {
        let what = match self.kind {
            Credential::Authority => "a certificate authority",
            Credential::Node => "a node certificate and its key",
            Credential::Client => "a client certificate and its key",
            Credential::Token => "a token",
            Credential::AccessKey => "the secret of an access key; copy it to every node",
        };
        let until =
            self.valid_until.as_ref().map(|until| format!(", valid until {until}")).unwrap_or_default();
        let warning = (self.kind == Credential::Authority).then(|| {
            let text = "Keep its key away from the nodes: it can sign a certificate for any identity.";
            Cell::new(Tone::Warn, text)
        });
        let table = Table::new().line(format!("{}   {what}{until}", self.files.join(", "))).lines(warning);
        let (Some(list), Some(entry)) = (self.access_list, &self.access_entry) else { return table };
        table
            .line("Add this entry to the access file of the servers, and choose its roles:")
            .line(format!("{list}:"))
            .lines(entry.lines().map(|line| format!("  {line}")))
    }

    fn short(&self) -> String {
        self.files.iter().map(|file| format!("{file}\n")).collect()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RenewReport {
    pub valid_until: String,
    /// The certificates that were replaced.
    pub files: Vec<String>,
}

impl Report for RenewReport {
    const KIND: &'static str = "RenewedCertificates";

    fn table(&self) -> Table {
        Table::new()
            .line(format!("Renewed {} until {}:", counted(self.files.len() as u64, "certificate"), self.valid_until))
            .lines(self.files.iter().map(|file| format!("  {file}")))
            .line("Copy each file to the machine that uses it. The keys are unchanged. A node loads its new certificate without a restart.")
    }

    fn short(&self) -> String {
        self.files.iter().map(|file| format!("{file}\n")).collect()
    }
}
