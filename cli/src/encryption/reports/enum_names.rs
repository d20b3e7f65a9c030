//! Names for the values of protobuf enums. An unknown value from a newer server is shown as a number.

use elastickv_proto::v1;
use elastickv_types::OperationId;

use crate::output::states;

states! {
    /// Shown as the name of the command that starts this kind of operation.
    pub enum OperationKind {
        Bootstrap, EnableStorageEnvelope, EnableRaftEnvelope, RotateDek, RewrapDeks, CloseDek, RetireDek,
    } else "kind"

    pub enum KeyState {
        Installed, Active, Retiring, Closed, Retired,
    } else "state"

    pub enum EncryptionStage {
        Cleartext, Bootstrapped, StorageEncrypted, RaftEncrypted,
        /// New values and new log entries are encrypted, but older data may still be plaintext.
        NewDataEncrypted,
        /// A rewrite has also encrypted the older data.
        FullyEncrypted,
    } else "stage"
}

impl OperationKind {
    pub fn of(raw: i32) -> Self {
        use v1::OperationKind as Kind;
        match Kind::try_from(raw) {
            Ok(Kind::Bootstrap) => Self::Bootstrap,
            Ok(Kind::EnableStorage) => Self::EnableStorageEnvelope,
            Ok(Kind::EnableRaft) => Self::EnableRaftEnvelope,
            Ok(Kind::Rotate) => Self::RotateDek,
            Ok(Kind::Rewrap) => Self::RewrapDeks,
            Ok(Kind::Close) => Self::CloseDek,
            Ok(Kind::Retire) => Self::RetireDek,
            Ok(Kind::Unspecified) | Err(_) => Self::Unknown(raw),
        }
    }
}

impl KeyState {
    pub fn of(raw: i32) -> Self {
        match v1::KeyState::try_from(raw) {
            Ok(v1::KeyState::Installed) => Self::Installed,
            Ok(v1::KeyState::Active) => Self::Active,
            Ok(v1::KeyState::Retiring) => Self::Retiring,
            Ok(v1::KeyState::Closed) => Self::Closed,
            Ok(v1::KeyState::Retired) => Self::Retired,
            Ok(v1::KeyState::Unspecified) | Err(_) => Self::Unknown(raw),
        }
    }
}

impl EncryptionStage {
    pub fn of(stage: &v1::EncryptionStage) -> Self {
        use v1::encryption_stage::Name;
        match Name::try_from(stage.name) {
            Ok(Name::Cleartext) => Self::Cleartext,
            Ok(Name::Bootstrapped) => Self::Bootstrapped,
            Ok(Name::StorageEncrypted) => Self::StorageEncrypted,
            Ok(Name::RaftEncrypted) => Self::RaftEncrypted,
            Ok(Name::FullyEncrypted) if stage.rewritten_index.is_none() => Self::NewDataEncrypted,
            Ok(Name::FullyEncrypted) => Self::FullyEncrypted,
            Ok(Name::Unspecified) | Err(_) => Self::Unknown(stage.name),
        }
    }

    pub fn description(self) -> String {
        let text = match self {
            Self::Cleartext => "not encrypted",
            Self::Bootstrapped => "DEKs created, nothing encrypted",
            Self::StorageEncrypted => "stage 1 of 3: new values encrypted, log in plaintext",
            Self::RaftEncrypted => "stage 1 of 3: log encrypted, values in plaintext",
            Self::NewDataEncrypted => "stage 2 of 3: new data encrypted, older data still readable on disk",
            Self::FullyEncrypted => "stage 3 of 3: all data encrypted",
            Self::Unknown(_) => return self.to_string(),
        };
        text.to_owned()
    }
}

pub fn purpose_word(raw: i32) -> String {
    match v1::Purpose::try_from(raw) {
        Ok(v1::Purpose::Storage) => "storage".to_owned(),
        Ok(v1::Purpose::Raft) => "raft".to_owned(),
        Ok(v1::Purpose::Unspecified) | Err(_) => format!("purpose-{raw}"),
    }
}

pub fn key_hex(key: u32) -> String {
    format!("{key:#010x}")
}

/// Formats an operation id as a UUID. An invalid id is shown in hexadecimal.
pub fn operation_text(bytes: &[u8]) -> String {
    OperationId::from_slice(bytes).map_or_else(|| hex::encode(bytes), |id| id.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_unknown_values_as_numbers() {
        assert_eq!([4, 99].map(|raw| OperationKind::of(raw).to_string()), ["rotate-dek", "kind-99"]);
        assert_eq!(serde_json::json!(KeyState::of(0)), "state-0");
        assert_eq!(
            [EncryptionStage::of(&stage(77, None)).to_string(), purpose_word(3)],
            ["stage-77", "purpose-3"]
        );
    }

    fn stage(name: i32, rewritten_index: Option<u64>) -> v1::EncryptionStage {
        v1::EncryptionStage { name, rewritten_index, ..v1::EncryptionStage::default() }
    }

    #[test]
    fn nothing_is_fully_encrypted_before_a_rewrite() {
        let name = v1::encryption_stage::Name::FullyEncrypted.into();
        assert_eq!(EncryptionStage::of(&stage(name, None)), EncryptionStage::NewDataEncrypted);
        assert_eq!(EncryptionStage::of(&stage(name, Some(9))), EncryptionStage::FullyEncrypted);
    }

    #[test]
    fn key_ids_in_hex_have_eight_digits() {
        assert_eq!((key_hex(1), key_hex(u32::MAX)), ("0x00000001".to_owned(), "0xffffffff".to_owned()));
    }
}
