//! Steps: the changes that an operation makes to the control group's state.

use elastickv_types::{Commitment, KekLabel, KeyId, LogId, LogIndex, Purpose, WrappedKey};
use serde::{Deserialize, Serialize};

use super::{BoundedList, Cohort, CommandOrigin, StepKind, UnixMillis};

/// A data key encrypted with a KEK, and the label of that KEK.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "(WrappedKey, KekLabel)")]
pub struct KeyWrapping {
    wrapped: WrappedKey,
    /// The label is boxed to keep the struct small.
    kek: Box<KekLabel>,
}

impl TryFrom<(WrappedKey, KekLabel)> for KeyWrapping {
    type Error = &'static str;

    fn try_from((wrapped, kek): (WrappedKey, KekLabel)) -> Result<Self, Self::Error> {
        Self::new(wrapped, kek).ok_or("the KEK label is too long or has control characters")
    }
}

impl KeyWrapping {
    /// Maximum length of each part of the label.
    pub const MAX_LABEL_LEN: usize = 512;

    /// Returns `None` if a part of the label is too long or contains control characters. These limits keep the node's
    /// JSON key file small. In JSON, a control character takes up to six bytes.
    pub fn new(wrapped: WrappedKey, kek: KekLabel) -> Option<Self> {
        let parts = [&kek.provider, &kek.key, &kek.version];
        let fits = |part: &&String| part.len() <= Self::MAX_LABEL_LEN && !part.contains(char::is_control);
        parts.iter().all(fits).then(|| Self { wrapped, kek: Box::new(kek) })
    }

    pub fn wrapped(&self) -> &WrappedKey {
        &self.wrapped
    }

    pub fn kek(&self) -> &KekLabel {
        &self.kek
    }
}

/// The maximum number of keys in a cluster, excluding retired keys. Every node stores the keys in one file of
/// limited size. If the keys did not fit into that file, all replicas would fail at the same entry.
pub const MAX_KEYS: usize = 256;

/// The latest allowed creation time of a key, the beginning of the year 9999. RFC 3339 cannot represent times
/// after that year.
pub const MAX_KEY_CREATION_TIME: UnixMillis = UnixMillis::new(253_370_764_800_000);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewKey {
    pub id: KeyId,
    pub wrapping: KeyWrapping,
    pub commitment: Commitment,
    pub created: UnixMillis,
    pub cohort: Cohort,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BootstrapStep {
    pub storage: NewKey,
    pub raft: NewKey,
    /// The membership for which the preflight checks were run.
    pub membership: LogId,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InstallStep {
    pub purpose: Purpose,
    pub key: NewKey,
    /// The key that is currently active.
    pub replaces: KeyId,
}

/// An existing key, encrypted with another KEK. The commitment (a hash of the key) proves that the key itself
/// is unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RewrappedKey {
    pub key: KeyId,
    pub commitment: Commitment,
    pub wrapping: KeyWrapping,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RetireStep {
    pub key: KeyId,
    /// The expected log index at which the key was closed. If the actual index differs, the step is rejected.
    pub closed: LogIndex,
    pub membership: LogId,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OperationStep {
    Bootstrap(Box<BootstrapStep>),
    Install(Box<InstallStep>),
    Rewrap(BoundedList<RewrappedKey, MAX_KEYS>),
    Retire(RetireStep),
    EnableStorage { membership: LogId },
    Activate { key: KeyId, replaces: KeyId },
    Close { key: KeyId },
}

/// A step of an operation. If `last` is set, the step ends the operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StepCommand {
    pub origin: CommandOrigin,
    pub last: bool,
    pub step: OperationStep,
}

/// Identifies a step within its operation, to detect a repeated step.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct StepId {
    pub kind: StepKind,
    /// The purpose of the new key, if the step installs one. The purpose is used instead of the key id, because each
    /// retry generates a key with a different id.
    pub purpose: Option<Purpose>,
    /// The existing key that the step refers to, if any.
    pub key: Option<KeyId>,
}

impl OperationStep {
    pub fn id(&self) -> StepId {
        let of_kind = |kind| StepId { kind, purpose: None, key: None };
        let of_key = |kind, key| StepId { key: Some(key), ..of_kind(kind) };
        match self {
            OperationStep::Bootstrap(_) => of_kind(StepKind::Bootstrap),
            OperationStep::Install(install) => {
                StepId { purpose: Some(install.purpose), ..of_kind(StepKind::Install) }
            }
            OperationStep::Rewrap(_) => of_kind(StepKind::Rewrap),
            OperationStep::Retire(retire) => of_key(StepKind::Retire, retire.key),
            OperationStep::EnableStorage { .. } => of_kind(StepKind::EnableStorage),
            OperationStep::Activate { key, .. } => of_key(StepKind::Activate, *key),
            OperationStep::Close { key } => of_key(StepKind::Close, *key),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn labels_have_a_maximum_length_and_one_line() {
        let wrapping = |part: &str| {
            let kek = KekLabel { provider: "file".into(), key: part.to_owned(), version: "1".into() };
            KeyWrapping::new(WrappedKey::new(Bytes::from_static(b"wrapped")).unwrap(), kek)
        };
        assert!(wrapping(&"x".repeat(KeyWrapping::MAX_LABEL_LEN)).is_some());
        assert!(wrapping(&"x".repeat(KeyWrapping::MAX_LABEL_LEN + 1)).is_none());
        assert!(wrapping("a\u{1}b").is_none() && wrapping("a\nb").is_none());
    }
}
