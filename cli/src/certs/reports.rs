//! Reports of the `certs` commands.

use schemars::JsonSchema;
use serde::Serialize;

use crate::error::{Blocker, CliError, Code};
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
        let until = self.valid_until.as_ref().map_or_default(|until| format!(", valid until {until}"));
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
    /// The certificate files that were replaced on this machine.
    pub files: Vec<String>,
    /// Empty if no node was reached.
    pub nodes: Vec<NodeRenewal>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct NodeRenewal {
    pub name: String,
    /// Null if the node uses its new certificate.
    pub error: Option<String>,
}

impl RenewReport {
    /// The error if some nodes keep their certificates.
    pub fn problem(&self) -> Option<CliError> {
        let blocker = |node: &NodeRenewal| Some(Blocker::new(&node.name, node.error.as_ref()?));
        let blockers = Vec::from_iter(self.nodes.iter().filter_map(blocker));
        let names = Vec::from_iter(blockers.iter().map(|blocker| blocker.member.as_str())).join(", ");
        let error = CliError::new(
            Code::CertificateNotInstalled,
            format!("no new certificate was installed on {names}"),
        );
        (!blockers.is_empty()).then(|| error.blocked_by(blockers))
    }
}

impl Report for RenewReport {
    const KIND: &'static str = "RenewedCertificates";

    fn table(&self) -> Table {
        let files = counted(self.files.len() as u64, "file");
        let table = Table::new()
            .line(format!(
                "The new certificates are valid until {}. The keys are unchanged.",
                self.valid_until
            ))
            .lines((!self.files.is_empty()).then(|| format!("Replaced {files}:")))
            .lines(self.files.iter().map(|file| format!("  {file}")));
        if self.nodes.is_empty() {
            return table
                .line("Copy each file to the machine that uses it. A node loads it without a restart.");
        }
        table.lines(self.nodes.iter().map(|NodeRenewal { name, error }| match error {
            None => Cell::new(Tone::Plain, format!("{name} uses its new certificate.")),
            Some(error) => Cell::new(Tone::Bad, format!("{name}: {error}")),
        }))
    }

    fn short(&self) -> String {
        self.files.iter().map(|file| format!("{file}\n")).collect()
    }
}
