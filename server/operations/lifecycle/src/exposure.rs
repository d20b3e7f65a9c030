//! Judges what a thief gets from a disk or a backup (ADR 95). The result depends only on the evidence.

use std::collections::BTreeSet;

use elastickv_fsm::{ControlState, EncryptionStage, UnixMillis};
use elastickv_types::{KekLabel, NodeName};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// A message lists at most this many names.
const MAX_NAMES: usize = 10;
const REPLACE_KEK: &str = "{cli} encryption replace-kek --leaked";

/// What a thief has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Theft {
    Disk,
    Backup,
    /// A disk or a backup from before the encryption, or from before the replacement of a leaked KEK.
    EarlierCopy,
}

/// What a thief can read, from least to most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Revealed {
    NoValues,
    SomeValues,
    /// Possibly everything.
    Unknown,
    Everything,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExposureCause {
    /// A stable name for scripts.
    pub name: &'static str,
    pub theft: Theft,
    pub reveals: Revealed,
    pub message: String,
    /// `{cli}` stands for the command line. Empty if nothing can be done.
    pub remedy: &'static str,
    /// The cause is certain, can be removed, and was not chosen by the operator.
    pub needs_action: bool,
}

/// Where a member keeps a secret, from best to worst.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum SecretPlace {
    Elsewhere,
    /// With the reason, as the end of a sentence about the secret.
    Unknown(String),
    DataDisk,
}

/// A KEK of a member, or the credentials that give access to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KekCustody {
    pub label: KekLabel,
    pub is_kms: bool,
    pub place: SecretPlace,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CredentialKind {
    NodeKey,
    AccessKey,
    Kms,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberCredential {
    pub kind: CredentialKind,
    pub fingerprint: u64,
    pub place: SecretPlace,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MemberSecrets {
    /// The current KEK comes first.
    pub keks: Vec<KekCustody>,
    pub accepts_kek_beside_data: bool,
    pub credentials: Vec<MemberCredential>,
    /// Sorted.
    pub recovery_keys: Vec<String>,
}

/// When the secrets in the rows were created.
#[derive(Debug)]
pub struct StoredSecrets {
    /// The oldest valid access key of each user. The cluster stores only the hashes of tokens.
    pub access_keys: Vec<(String, UnixMillis)>,
    /// The secret of the temporary credentials of each issuer.
    pub session_secrets: Vec<(String, UnixMillis)>,
    pub name_secret: Option<UnixMillis>,
}

#[derive(Debug)]
pub struct BackupEvidence {
    pub id: String,
    pub kek: Option<KekLabel>,
    pub created: UnixMillis,
    /// It is in a directory of the nodes.
    pub is_mounted: bool,
    pub is_unfinished: bool,
    pub recovery_keys: Vec<String>,
}

/// `None` stands for something that could not be read.
#[derive(Debug)]
pub struct ExposureEvidence<'a> {
    pub control: &'a ControlState,
    pub members: Vec<(NodeName, Option<MemberSecrets>)>,
    pub backups: Option<Vec<BackupEvidence>>,
    pub stored: Option<StoredSecrets>,
    pub may_name_users: bool,
}

#[derive(Clone, Debug)]
pub struct Exposure(pub Vec<ExposureCause>);

impl Exposure {
    pub fn judge(evidence: &ExposureEvidence<'_>) -> Self {
        let mut causes = Vec::from_iter(plaintext(evidence.control));
        causes.extend(readable_names(evidence.control));
        if evidence.control.stage.bootstrap().is_some() {
            causes.extend(evidence.keks());
            if causes.iter().all(|cause| cause.name != "KekBesideData") {
                causes.extend(evidence.earlier_kek());
            }
            causes.extend(evidence.stored_secrets());
        }
        causes.extend(evidence.logins());
        causes.extend(evidence.backups());
        causes.extend(evidence.recovery_keys());
        causes.extend(evidence.leak());
        Self(causes)
    }

    pub fn revealed_by(&self, theft: Theft) -> Revealed {
        self.0
            .iter()
            .filter(|cause| cause.theft == theft)
            .map(|cause| cause.reveals)
            .max()
            .unwrap_or(Revealed::NoValues)
    }
}

impl Theft {
    fn reveals(self, reveals: Revealed, name: &'static str, message: impl Into<String>) -> ExposureCause {
        ExposureCause { name, theft: self, reveals, message: message.into(), remedy: "", needs_action: false }
    }
}

impl ExposureCause {
    fn advise(self, remedy: &'static str) -> Self {
        Self { remedy, ..self }
    }

    fn require(self, remedy: &'static str) -> Self {
        Self { remedy, needs_action: true, ..self }
    }
}

/// `None` if there are no names.
fn listed<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<String> {
    let first = Vec::from_iter(names.by_ref().take(MAX_NAMES)).join(", ");
    match names.count() {
        0 => Some(first).filter(|first| !first.is_empty()),
        more => Some(format!("{first} and {more} more")),
    }
}

fn plaintext(control: &ControlState) -> Option<ExposureCause> {
    let (reveals, message) = match control.stage {
        _ if control.rewritten().is_some() => return None,
        EncryptionStage::FullyEncrypted { .. } => {
            (Revealed::SomeValues, "values from before the encryption are not rewritten yet")
        }
        EncryptionStage::StorageEncrypted { .. } => {
            (Revealed::SomeValues, "the log and older values are not encrypted")
        }
        _ => (Revealed::Everything, "values are not encrypted"),
    };
    Some(Theft::Disk.reveals(reveals, "Plaintext", message).advise("{cli} encryption enable"))
}

/// While values are readable, that is the cause to report.
fn readable_names(control: &ControlState) -> Option<ExposureCause> {
    control.rewritten().filter(|_| control.files_encrypted.is_none())?;
    let message = "older files show the names of keys and objects, and can be forged".to_owned();
    Some(Theft::Disk.reveals(Revealed::NoValues, "ReadableNames", message).advise("{cli} encryption rewrite"))
}

/// Identifies a secret that is too long to be guessed.
pub fn fingerprint(secret: impl AsRef<[u8]>) -> u64 {
    let hash = Sha256::new_with_prefix("elastickv/secret-fingerprint").chain_update(secret).finalize();
    u64::from_be_bytes(hash.first_chunk().copied().unwrap_or_default())
}

fn wraps_deks(control: &ControlState, kek: &KekLabel) -> bool {
    control.keys.iter().filter_map(|(_, row)| row.wrapping.as_ref()).any(|it| it.kek().version == kek.version)
}

/// The KEKs of the DEKs, now and before the last change, whose files are on the disks of the data. The current one
/// comes first.
pub fn keks_beside_data<'a>(
    control: &ControlState,
    members: &'a [(NodeName, Option<MemberSecrets>)],
) -> Vec<&'a KekLabel> {
    let all = members.iter().flat_map(|(_, secrets)| secrets).flat_map(|secrets| &secrets.keks);
    let exposed = all.filter(|kek| kek.place == SecretPlace::DataDisk && !kek.is_kms).map(|kek| &kek.label);
    let replaced = control.upkeep.replaced_kek.as_ref().map(KekLabel::identity);
    let earlier = exposed.clone().filter(|kek| Some(kek.identity()) == replaced);
    exposed.filter(|kek| wraps_deks(control, kek)).chain(earlier).collect()
}

impl ExposureEvidence<'_> {
    fn members_with(&self, condition: impl Fn(&MemberSecrets) -> bool) -> Option<String> {
        let matching = self.members.iter().filter(|(_, secrets)| secrets.as_ref().is_some_and(&condition));
        listed(matching.map(|(name, _)| name.as_str()))
    }

    fn earlier_kek(&self) -> Option<ExposureCause> {
        let kek = self.control.goals.harmful_kek(&self.control.keys)?;
        let (message, remedy) = if wraps_deks(self.control, kek) {
            (
                "the KEK was on the data's disk, and may still be in its free blocks",
                "give the nodes a new KEK, then: {cli} encryption replace-kek",
            )
        } else {
            (
                "an earlier KEK was on the data's disk, and may still be in its free blocks; it opens the DEKs",
                "{cli} encryption replace-deks",
            )
        };
        Some(Theft::Disk.reveals(Revealed::Unknown, "KekWasBesideData", message).require(remedy))
    }

    /// The message lacks the name of the member.
    fn kek(&self, secrets: &MemberSecrets, kek: &KekCustody) -> Option<ExposureCause> {
        let secret = if kek.is_kms { "a credential for the KMS" } else { "the KEK" };
        match &kek.place {
            SecretPlace::Elsewhere => None,
            SecretPlace::Unknown(why) => {
                Some(Theft::Disk.reveals(Revealed::Unknown, "KekPlaceUnknown", format!("{secret} {why}")))
            }
            SecretPlace::DataDisk if wraps_deks(self.control, &kek.label) => {
                let message = format!("{secret} is on the data's disk, and opens the backups too");
                let cause = Theft::Disk.reveals(Revealed::Everything, "KekBesideData", message);
                let remedy = "keep it on another disk, or use a KMS with the machine's identity; then: {cli} encryption replace-kek";
                Some(if secrets.accepts_kek_beside_data {
                    cause.advise(remedy)
                } else {
                    cause.require(remedy)
                })
            }
            SecretPlace::DataDisk => {
                let message = "the data's disk gives access to a second KEK, which may open older files";
                Some(
                    Theft::Disk
                        .reveals(Revealed::Unknown, "SecondKekBesideData", message)
                        .advise("{cli} encryption replace-kek   # then destroy the old KEK"),
                )
            }
        }
    }

    /// Members with the same problem share one cause.
    fn keks(&self) -> Vec<ExposureCause> {
        let of_member = |secrets: &Option<MemberSecrets>| match secrets {
            Some(secrets) => secrets.keks.iter().filter_map(|kek| self.kek(secrets, kek)).collect(),
            None => vec![Theft::Disk.reveals(Revealed::Unknown, "MemberSilent", "no answer")],
        };
        let mut causes = Vec::new();
        for cause in self.members.iter().flat_map(|(_, secrets)| of_member(secrets)) {
            let affected = self.members.iter().filter(|(_, secrets)| of_member(secrets).contains(&cause));
            let names = listed(affected.map(|(name, _)| name.as_str())).unwrap_or_default();
            let shared = ExposureCause { message: format!("{names}: {}", cause.message), ..cause };
            if !causes.contains(&shared) {
                causes.push(shared);
            }
        }
        causes
    }

    fn logins(&self) -> impl Iterator<Item = ExposureCause> {
        let kinds = [
            (
                CredentialKind::NodeKey,
                "NodeKey",
                "a thief who reaches the cluster may log in with the node's TLS key",
            ),
            (
                CredentialKind::AccessKey,
                "AccessFile",
                "a thief may log in with an access key of the access file",
            ),
        ];
        kinds.into_iter().filter_map(|(kind, name, text)| {
            let is_exposed = |it: &MemberCredential| it.kind == kind && it.place != SecretPlace::Elsewhere;
            let members = self.members_with(|secrets| secrets.credentials.iter().any(is_exposed))?;
            Some(Theft::Disk.reveals(Revealed::NoValues, name, format!("{members}: {text}")))
        })
    }

    fn backups(&self) -> Vec<ExposureCause> {
        let Some(backups) = &self.backups else {
            return vec![Theft::Backup.reveals(
                Revealed::Unknown,
                "BackupsUnknown",
                "the list of backups cannot be read",
            )];
        };
        let ids = |condition: &dyn Fn(&BackupEvidence) -> bool| {
            listed(backups.iter().filter(|it| condition(it)).map(|it| it.id.as_str()))
        };
        let remedy = "make a new backup, then: {cli} backup delete ID";
        let has_keys = self.control.stage.bootstrap().is_some();
        let mut causes = Vec::new();
        if !has_keys {
            causes.push(Theft::Backup.reveals(
                Revealed::Everything,
                "Plaintext",
                "backups are not encrypted",
            ));
        } else {
            for (is_unfinished, kind, remedy) in
                [(false, "backups", remedy), (true, "unfinished backups", "{cli} backup delete ID")]
            {
                let Some(ids) = ids(&|it| it.kek.is_none() && it.is_unfinished == is_unfinished) else {
                    continue;
                };
                let message = format!("these {kind} are not encrypted: {ids}");
                causes.push(
                    Theft::Backup.reveals(Revealed::Everything, "PlaintextBackup", message).require(remedy),
                );
            }
            if backups.iter().any(|backup| backup.kek.is_none() && backup.is_mounted) {
                causes.push(Theft::Disk.reveals(
                    Revealed::Unknown,
                    "MountedBackup",
                    "a backup in plaintext may be on the data's disk",
                ));
            }
        }
        if let Some(leak) = &self.control.upkeep.leak
            && let Some(ids) = ids(&|backup| backup.created < leak.backups_before)
        {
            let message = format!("the thief of the KEK may already have the keys of these backups: {ids}");
            causes.push(Theft::Backup.reveals(Revealed::Unknown, "LeakedBackup", message).advise(remedy));
        }
        causes
    }

    fn recovery_keys(&self) -> Vec<ExposureCause> {
        let answers = || self.members.iter().flat_map(|(_, secrets)| secrets);
        let named = BTreeSet::from_iter(answers().flat_map(|secrets| &secrets.recovery_keys));
        let backups = || self.backups.iter().flatten();
        let mut causes = Vec::new();
        for key in
            named.iter().copied().chain(backups().flat_map(|it| &it.recovery_keys)).collect::<BTreeSet<_>>()
        {
            if named.contains(key) {
                let message =
                    format!("the private half of {key} opens the backups, even if the KEK is revoked");
                causes.push(Theft::Backup.reveals(Revealed::NoValues, "RecoveryKey", message));
            } else {
                let ids =
                    listed(backups().filter(|it| it.recovery_keys.contains(key)).map(|it| it.id.as_str()));
                let message =
                    format!("the removed recovery key {key} still opens: {}", ids.unwrap_or_default());
                let cause = Theft::Backup.reveals(Revealed::Unknown, "RemovedRecoveryKey", message);
                causes.push(cause.advise("if it has leaked: {cli} backup delete ID"));
            }
        }
        let lacks_key = |secrets: &MemberSecrets| secrets.recovery_keys.len() < named.len();
        if let Some(members) = self.members_with(lacks_key) {
            let message = format!("{members}: a recovery key is missing, so new backups may lack it");
            let cause = Theft::Backup.reveals(Revealed::NoValues, "RecoveryKeysDiffer", message);
            causes.push(cause.require("give all nodes the same setting recovery-keys"));
        }
        causes
    }

    fn stored_secrets(&self) -> Vec<ExposureCause> {
        let upkeep = &self.control.upkeep;
        let (safe_since, event) = match (&upkeep.leak, upkeep.encrypted_at) {
            (Some(leak), _) => (leak.contained_at, "the leak"),
            (None, Some(at)) => (Some(at), "the encryption"),
            (None, None) => return Vec::new(),
        };
        let Some(stored) = &self.stored else {
            return vec![Theft::EarlierCopy.reveals(
                Revealed::Unknown,
                "UsersUnknown",
                "the users cannot be read now",
            )];
        };
        let is_old = |created: UnixMillis| safe_since.is_none_or(|since| created < since);
        let mut causes = Vec::new();
        if let Some(users) =
            listed(stored.access_keys.iter().filter(|(_, at)| is_old(*at)).map(|(user, _)| user.as_str()))
        {
            let users = if self.may_name_users { &users } else { "(only an administrator sees the names)" };
            let message = format!("these users have access keys from before {event}: {users}");
            causes.push(
                Theft::EarlierCopy
                    .reveals(Revealed::SomeValues, "OldAccessKey", message)
                    .require("{cli} user rotate NAME"),
            );
        }
        let old_issuers = stored.session_secrets.iter().filter(|(_, at)| is_old(*at));
        if let Some(issuers) = listed(old_issuers.map(|(issuer, _)| issuer.as_str())) {
            let issuers =
                if self.may_name_users { &issuers } else { "(only an administrator sees the names)" };
            let message = format!(
                "temporary credentials can be forged, because these issuers have secrets from before {event}: {issuers}"
            );
            causes.push(
                Theft::EarlierCopy
                    .reveals(Revealed::SomeValues, "OldSessionSecret", message)
                    .require("{cli} user issuer rotate NAME"),
            );
        }
        if stored.name_secret.is_some_and(is_old) {
            let message = format!(
                "the secret that hides names is from before {event}, so names on a later disk can be guessed"
            );
            causes.push(Theft::EarlierCopy.reveals(Revealed::NoValues, "OldNameSecret", message));
        }
        causes
    }

    fn leak(&self) -> Vec<ExposureCause> {
        let Some(leak) = &self.control.upkeep.leak else { return Vec::new() };
        let mut causes = Vec::new();
        let uses_leaked = |secrets: &MemberSecrets| {
            secrets.keks.first().is_some_and(|kek| self.control.upkeep.has_leaked(&kek.label))
        };
        if let Some(members) = self.members_with(uses_leaked) {
            let message = format!(
                "{members}: the setting kek names the leaked KEK, so backups and key changes can fail"
            );
            causes.push(
                Theft::EarlierCopy
                    .reveals(Revealed::NoValues, "LeakedKek", message)
                    .require("name the new KEK there"),
            );
        }
        if leak.contained_at.is_none() {
            let message = "the keys that the leaked KEK has wrapped are not all replaced";
            causes.push(Theft::Disk.reveals(Revealed::Unknown, "LeakedDeks", message).require(REPLACE_KEK));
        }
        let kinds = [
            (
                CredentialKind::NodeKey,
                "LeakedNodeKey",
                "the node's TLS key",
                "give all nodes and clients certificates of a new CA, and remove the old CA from tls-ca",
            ),
            (
                CredentialKind::AccessKey,
                "LeakedAccessFile",
                "an access key of the access file",
                "write a new secret into each secret_file",
            ),
            (
                CredentialKind::Kms,
                "LeakedKmsCredential",
                "a credential for the KMS",
                "give the nodes a new credential, and revoke the old one",
            ),
        ];
        for (kind, name, credential, remedy) in kinds {
            let is_leaked = |it: &MemberCredential| it.kind == kind && leak.secrets.contains(&it.fingerprint);
            if let Some(members) = self.members_with(|secrets| secrets.credentials.iter().any(is_leaked)) {
                let message = format!("{members}: {credential} has not changed since the leak was reported");
                causes.push(Theft::EarlierCopy.reveals(Revealed::Unknown, name, message).require(remedy));
            }
        }
        causes
    }
}
