//! Reports of the `backup` commands.

use std::path::Path;

use elastickv_offline::backup::{Manifest, RestoreSummary, RestoredNode, VerifiedBackup};
use elastickv_types::{ClusterId, GroupId, KekLabel};
use schemars::JsonSchema;
use serde::Serialize;

use super::encryption::key_hex;
use super::kms::kek_text;
use super::{Decimal, Report, bytes_text, kek_label};
use crate::contexts::is_loopback;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::{Cell, Grid, Table, Tone};

/// A complete backup that was created or verified.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct BackupReport {
    pub directory: String,
    pub cluster_id: String,
    pub cluster_name: String,
    pub node: String,
    pub taken_at: String,
    /// The backup contains the writes up to this timestamp.
    pub read_ts: String,
    /// The index of the last log entry of the control group.
    pub applied_index: Decimal,
    pub bytes: Decimal,
    pub rows: Decimal,
    pub clear_rows: Decimal,
    pub encrypted_rows: Decimal,
    /// The result of a test decryption with the KEK; null if no KEK was given.
    pub proof: Option<BackupProof>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct BackupProof {
    pub keys_unwrapped: u64,
    pub values_decrypted: u64,
    /// True if `--kek` alone is not enough, because some DEKs need `--kek-previous`.
    pub needs_previous_kek: bool,
}

impl BackupReport {
    pub fn of(dir: &Path, manifest: &Manifest, proof: Option<BackupProof>) -> Self {
        let group = manifest.group(GroupId::CONTROL);
        Self {
            directory: dir.display().to_string(),
            cluster_id: manifest.cluster_id.to_string(),
            cluster_name: manifest.cluster_name.to_string(),
            node: manifest.node_name.to_string(),
            taken_at: manifest.taken_at.clone(),
            read_ts: manifest.read_ts.clone(),
            applied_index: Decimal(group.map_or(0, |group| group.applied_index)),
            bytes: Decimal(manifest.files.values().map(|file| file.bytes).sum()),
            rows: Decimal(manifest.groups.iter().map(|group| group.rows).sum()),
            clear_rows: Decimal(manifest.clear_rows),
            encrypted_rows: Decimal(manifest.keys.iter().map(|key| key.rows).sum()),
            proof,
        }
    }
}

impl Report for BackupReport {
    const KIND: &'static str = "Backup";

    fn table(&self) -> Table {
        let Self { directory, cluster_name, node, taken_at, rows, clear_rows, encrypted_rows, .. } = self;
        let size = bytes_text(self.bytes.0);
        let clear = if clear_rows.0 > 0 { Tone::Warn } else { Tone::Plain };
        let proof = self.proof.as_ref().map(
            |BackupProof { keys_unwrapped, values_decrypted, needs_previous_kek }| {
                let (tone, keks) = if *needs_previous_kek {
                    (Tone::Warn, "the KEK alone is not enough; with the previous KEK, it unwraps")
                } else {
                    (Tone::Good, "the KEK unwraps")
                };
                Cell::new(
                    tone,
                    format!("{keks} all {keys_unwrapped} DEKs; {values_decrypted} values decrypted"),
                )
            },
        );
        let untested = || Cell::new(Tone::Dim, "decryption was not tested; use `backup verify --kek`");
        let proof = proof.or_else(|| (encrypted_rows.0 > 0).then(untested));
        Table::new()
            .line(Cell::new(Tone::Good, format!("{directory}: {size}, complete")))
            .line(format!("cluster {cluster_name}, taken from {node} at {taken_at}"))
            .line(format!("{rows} versions at index {}, timestamp {}", self.applied_index, self.read_ts))
            .line(Cell::new(clear, format!("{encrypted_rows} encrypted, {clear_rows} in plaintext")))
            .lines(proof)
    }

    fn short(&self) -> String {
        format!("{} {} {} {}\n", self.directory, self.applied_index, self.rows, self.bytes)
    }
}

/// The keys that a backup needs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct BackupKeysReport {
    pub directory: String,
    pub cluster_name: String,
    pub keys: Vec<NeededKey>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct NeededKey {
    pub key_id: u32,
    pub key_hex: String,
    pub purpose: &'static str,
    /// The number of values that are encrypted with the key.
    pub rows: Decimal,
    /// The KEK that wrapped the key.
    #[schemars(schema_with = "kek_label")]
    pub kek: KekLabel,
}

impl BackupKeysReport {
    pub fn of(dir: &Path, verified: &VerifiedBackup) -> Self {
        let keys = verified.keys().map(|(id, key, rows)| NeededKey {
            key_id: id.get(),
            key_hex: key_hex(id.get()),
            purpose: key.purpose.as_str(),
            rows: Decimal(rows),
            kek: key.kek.clone(),
        });
        Self {
            directory: dir.display().to_string(),
            cluster_name: verified.backup.manifest.cluster_name.to_string(),
            keys: keys.collect(),
        }
    }
}

impl Report for BackupKeysReport {
    const KIND: &'static str = "BackupKeys";

    fn table(&self) -> Table {
        if self.keys.is_empty() {
            return Table::new().line("the backup contains no encrypted values, so it needs no DEK");
        }
        let grid = Grid::of(&self.keys)
            .right("KEY", Always, |key| key.key_id)
            .left("HEX", IfRoom(2), |key| &key.key_hex)
            .left("PURPOSE", IfRoom(1), |key| key.purpose)
            .right("VALUES", Always, |key| key.rows)
            .left("KEK", Always, |key| kek_text(&key.kek));
        Table::new().grid(grid)
    }
}

/// A data directory that was created from a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RestoreReport {
    pub directory: String,
    pub node: String,
    pub address: String,
    /// The id of the new cluster.
    pub cluster_id: String,
    pub cluster_name: String,
    pub store_id: String,
    pub source_cluster_id: String,
    pub rows: Decimal,
    pub bytes: Decimal,
    /// The index of the last log entry in the backup. The log of the new cluster continues after it.
    pub applied_index: Decimal,
    /// True if the new cluster has DEKs. Its nodes then need the KEK.
    pub encrypted: bool,
    /// The location of the KEK, as the operator gave it.
    #[serde(skip)]
    pub kek: Option<String>,
}

impl RestoreReport {
    pub fn of(
        dir: &Path,
        node: &RestoredNode,
        source: ClusterId,
        restored: &RestoreSummary,
        kek: Option<&String>,
    ) -> Self {
        Self {
            directory: dir.display().to_string(),
            node: node.name.to_string(),
            address: node.address.to_string(),
            cluster_id: restored.cluster.to_string(),
            cluster_name: node.cluster.to_string(),
            store_id: restored.store.to_string(),
            source_cluster_id: source.to_string(),
            rows: Decimal(restored.rows),
            bytes: Decimal(restored.bytes),
            applied_index: Decimal(restored.last.index.get()),
            encrypted: restored.has_keys,
            kek: kek.cloned(),
        }
    }
}

impl Report for RestoreReport {
    const KIND: &'static str = "Restore";

    fn table(&self) -> Table {
        let Self { directory, node, address, cluster_id, cluster_name, rows, .. } = self;
        let kek = self.kek.as_ref().filter(|_| self.encrypted);
        let keys = kek.map(|kek| format!(" --encryption-enabled --kek {kek}")).unwrap_or_default();
        let is_remote = !address.parse().is_ok_and(|address| is_loopback(&address));
        let tls = " --tls-cert FILE --tls-key FILE --tls-ca FILE --access-file FILE";
        let tls = if is_remote { tls } else { "" };
        let certificate = format!(
            "The certificate must name the new node and cluster: elastickv-admin certs node {node} --cluster-name {cluster_name} --host HOST"
        );
        Table::new()
            .line(Cell::new(Tone::Good, format!("{directory}: {rows} versions, {}", bytes_text(self.bytes.0))))
            .line(format!("cluster {cluster_name} ({cluster_id}), its only node is {node}"))
            .line(format!(
                "Next: elastickv --node-name {node} --data-dir {directory} --listen {address} --cluster-name {cluster_name}{keys}{tls}"
            ))
            .lines(is_remote.then_some(certificate))
    }
}
