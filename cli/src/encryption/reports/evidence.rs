//! `encryption report`: shows auditors what is encrypted.
//!
//! The report contains the state that each member reports, all keys, the history of operations, and the results of leak
//! scans. The layout is fixed: two reports of the same state differ only in their times.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::status::{EncryptionMember, EncryptionStatusReport, SidecarState};
use super::{EncryptionStage, ExposureView, PolicyView};
use super::{KeyView, OperationView};
use crate::args::OutputFormat;
use crate::backup::reports::KekNeed;
use crate::client::{MemberRole, Survey};
use crate::error::{CliError, Code};
use crate::output::Table;
use crate::output::amounts::Decimal;
use crate::report::Report;

pub const VISIBLE: &[&str] = &[
    "All protocols: the number, sizes, write times and expiry times of values, and how well they compress.",
    "gRPC: the whole keys, including those that are range boundaries.",
    "Redis: the database number and the 14-bit hash slot of each key, and the SHA-1 hashes of scripts, function names \
     and library names. Key names are not visible.",
    "DynamoDB: the sort keys of tables and indexes, and which items share a table or a partition key. Table names and \
     partition keys are not visible.",
    "SQS: which messages share a queue or a group, and when they were sent and become visible. Queue names, group ids \
     and deduplication ids are not visible.",
    "S3: the names and the approximate sizes of objects, and which objects share a bucket. Bucket names, metadata and \
     tags are not visible.",
    "The cluster: its name, the names and addresses of its members, and the wrapped DEKs.",
    "An encrypted backup: the id of the cluster, the name of the KEK, and the sizes and times of objects.",
];

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct EvidenceReport {
    pub cluster_name: String,
    pub cluster_id: String,
    pub taken_at: String,
    /// The program that created the report.
    pub made_by: String,
    /// The member from which the keys, the encryption stage and the history were read.
    pub told_by: Option<String>,
    pub stage: Option<EncryptionStage>,
    pub bootstrap_index: Option<Decimal>,
    pub storage_index: Option<Decimal>,
    pub raft_index: Option<Decimal>,
    /// The log index at which a rewrite finished encrypting all older data. If null, older data may still be plaintext
    /// on disk.
    pub rewritten_index: Option<Decimal>,
    pub members: Vec<Attestation>,
    /// True if members with the same log index have the same encryption state.
    pub members_agree: bool,
    /// All keys, including retired keys.
    pub keys: Vec<KeyView>,
    /// The operations, oldest first.
    pub operations: Vec<OperationView>,
    /// True if older operations were omitted from `operations`.
    pub operations_cut: bool,
    pub leak_scans: Vec<LeakEvidence>,
    /// The KEKs that the backups of the cluster need; null if that is unknown.
    pub backup_keks: Option<Vec<KekNeed>>,
    pub exposure: ExposureView,
    /// Null if no member has reported it.
    pub policy: Option<PolicyView>,
    /// What a stolen disk or backup reveals even if all data is encrypted.
    pub visible: &'static [&'static str],
}

/// What one member reports about itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Attestation {
    pub name: String,
    pub role: MemberRole,
    pub store_id: String,
    pub attested: bool,
    /// Why the member did not answer.
    pub error: Option<String>,
    pub build: Option<String>,
    pub kek: Option<String>,
    pub stage: Option<EncryptionStage>,
    pub sidecar: Option<SidecarState>,
    pub control_index: Option<Decimal>,
    pub fingerprint: Option<String>,
    /// The keys with which the member encrypts new data.
    pub encrypts_under: Vec<u32>,
}

/// The output of `encryption scan -o json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct LeakEvidence {
    pub file: String,
    /// The SHA-256 of this output.
    pub sha256: String,
    #[serde(flatten)]
    pub found: LeakFound,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LeakFound {
    pub directory: String,
    pub files: String,
    pub bytes: String,
    pub canaries: String,
    pub canaries_found: String,
}

#[derive(Deserialize)]
struct LeakDocument {
    kind: String,
    data: LeakFound,
}

impl LeakEvidence {
    pub fn parse(file: &str, text: &[u8]) -> Result<Self, CliError> {
        let bad = |why: &str| CliError::new(Code::BadInput, format!("{file}: {why}"));
        let document: LeakDocument = serde_json::from_slice(text)
            .map_err(|error| bad(&format!("it is not the output of `encryption scan -o json`: {error}")))?;
        if document.kind != "LeakScan" {
            return Err(bad(&format!("it is a document of kind {}, not LeakScan", document.kind)));
        }
        // A scan without canaries proves nothing.
        if !document.data.canaries.parse::<u64>().is_ok_and(|canaries| canaries > 0) {
            return Err(bad("it is from a scan without canaries"));
        }
        Ok(Self { file: file.to_owned(), sha256: hex::encode(Sha256::digest(text)), found: document.data })
    }

    pub(super) fn is_clean(&self) -> bool {
        self.found.canaries_found == "0"
    }
}

#[expect(missing_debug_implementations, reason = "protobuf messages have none, so that no data is printed")]
pub struct Gathered<'a> {
    pub survey: &'a Survey,
    pub status: &'a EncryptionStatusReport,
    pub keys: &'a [v1::EncryptionKey],
    /// The operations, newest first.
    pub operations: Vec<OperationView>,
    pub operations_cut: bool,
    pub leak_scans: Vec<LeakEvidence>,
    pub backup_keks: Option<Vec<KekNeed>>,
}

impl EvidenceReport {
    pub fn of(gathered: Gathered<'_>) -> Self {
        let Gathered { survey, status, keys, mut operations, operations_cut, leak_scans, backup_keks } =
            gathered;
        operations.reverse();
        let mut keys: Vec<KeyView> = keys.iter().map(KeyView::from).collect();
        keys.sort_by_key(|key| (key.created_index, key.key_id));
        Self {
            cluster_name: status.cluster_name.clone(),
            cluster_id: survey.cluster_id.clone(),
            taken_at: status.taken_at.clone(),
            made_by: format!("elastickv-admin {}", env!("CARGO_PKG_VERSION")),
            told_by: status.told_by.clone(),
            stage: status.stage,
            bootstrap_index: status.bootstrap_index,
            storage_index: status.storage_index,
            raft_index: status.raft_index,
            rewritten_index: status.rewritten_index,
            members: status.members.iter().map(|member| attestation(survey, member)).collect(),
            members_agree: status.contradiction().is_none(),
            keys,
            operations,
            operations_cut,
            leak_scans,
            backup_keks,
            exposure: status.exposure.clone(),
            policy: status.policy.clone(),
            visible: VISIBLE,
        }
    }

    pub fn leak(&self) -> Option<CliError> {
        let leaking = self.leak_scans.iter().find(|scan| !scan.is_clean())?;
        let LeakFound { canaries, canaries_found, directory, .. } = &leaking.found;
        let text = format!("{canaries_found} of {canaries} canaries were found in {directory}");
        Some(CliError::new(Code::LeakFound, text))
    }
}

fn attestation(survey: &Survey, member: &EncryptionMember) -> Attestation {
    let entry = survey.member(&member.name).map(|member| &member.entry);
    let encrypting = member.keys.iter().filter(|key| key.encrypting_key).map(|key| key.key_id);
    Attestation {
        name: member.name.clone(),
        role: member.role,
        store_id: entry.map_or_default(|entry| entry.store_id.clone()),
        attested: member.answered,
        error: member.error.clone(),
        build: member.build.as_ref().map(|build| format!("{} ({})", build.version, build.sha)),
        kek: member.kek.as_ref().map(ToString::to_string),
        stage: member.stage,
        sidecar: member.sidecar,
        control_index: member.control_index,
        fingerprint: member.fingerprint.clone(),
        encrypts_under: encrypting.collect(),
    }
}

impl Report for EvidenceReport {
    const KIND: &'static str = "EncryptionEvidence";

    fn table(&self) -> Table {
        Table::new().line(self.short().trim_end())
    }

    fn short(&self) -> String {
        let attested = self.members.iter().filter(|member| member.attested).count();
        let stage = self.stage.map_or("unknown".to_owned(), |stage| stage.to_string());
        let (name, members) = (&self.cluster_name, self.members.len());
        format!("{name} stage={stage} attested={attested}/{members} keys={}\n", self.keys.len())
    }

    fn verbatim(&self, format: OutputFormat) -> Option<Vec<u8>> {
        matches!(format, OutputFormat::Table | OutputFormat::Wide).then(|| self.markdown().into_bytes())
    }
}
