//! Names for the values of protobuf enums. An unknown value from a newer server is shown as a number.

use elastickv_proto::v1;
use elastickv_types::OperationId;

/// The stage in which new values and new log entries are encrypted, but older data may still be plaintext.
pub const NEW_DATA_ENCRYPTED: &str = "new-data-encrypted";
pub const FULLY_ENCRYPTED: &str = "fully-encrypted";

/// The name of the command that starts this kind of operation.
pub fn kind_word(raw: i32) -> String {
    use v1::OperationKind as Kind;
    let known = match Kind::try_from(raw) {
        Ok(Kind::Bootstrap) => "bootstrap",
        Ok(Kind::EnableStorage) => "enable-storage-envelope",
        Ok(Kind::EnableRaft) => "enable-raft-envelope",
        Ok(Kind::Rotate) => "rotate-dek",
        Ok(Kind::Rewrap) => "rewrap-deks",
        Ok(Kind::Close) => "close-dek",
        Ok(Kind::Retire) => "retire-dek",
        Ok(Kind::Unspecified) | Err(_) => return format!("kind-{raw}"),
    };
    known.to_owned()
}

pub fn purpose_word(raw: i32) -> String {
    match v1::Purpose::try_from(raw) {
        Ok(v1::Purpose::Storage) => "storage".to_owned(),
        Ok(v1::Purpose::Raft) => "raft".to_owned(),
        Ok(v1::Purpose::Unspecified) | Err(_) => format!("purpose-{raw}"),
    }
}

pub fn state_word(raw: i32) -> String {
    use v1::KeyState;
    let known = match KeyState::try_from(raw) {
        Ok(KeyState::Installed) => "installed",
        Ok(KeyState::Active) => "active",
        Ok(KeyState::Retiring) => "retiring",
        Ok(KeyState::Closed) => "closed",
        Ok(KeyState::Retired) => "retired",
        Ok(KeyState::Unspecified) | Err(_) => return format!("state-{raw}"),
    };
    known.to_owned()
}

/// The name of the stage. A cluster is "fully-encrypted" only after a rewrite has also encrypted the older data.
pub fn stage_word(stage: &v1::EncryptionStage) -> String {
    use v1::encryption_stage::Name;
    let known = match Name::try_from(stage.name) {
        Ok(Name::Cleartext) => "cleartext",
        Ok(Name::Bootstrapped) => "bootstrapped",
        Ok(Name::StorageEncrypted) => "storage-encrypted",
        Ok(Name::RaftEncrypted) => "raft-encrypted",
        Ok(Name::FullyEncrypted) if stage.rewritten_index.is_none() => NEW_DATA_ENCRYPTED,
        Ok(Name::FullyEncrypted) => FULLY_ENCRYPTED,
        Ok(Name::Unspecified) | Err(_) => return format!("stage-{}", stage.name),
    };
    known.to_owned()
}

pub fn stage_text(word: &str) -> &str {
    match word {
        "cleartext" => "not encrypted",
        "bootstrapped" => "DEKs created, nothing encrypted",
        "storage-encrypted" => "stage 1 of 3: new values encrypted, log in plaintext",
        "raft-encrypted" => "stage 1 of 3: log encrypted, values in plaintext",
        NEW_DATA_ENCRYPTED => "stage 2 of 3: new data encrypted, older data still readable on disk",
        FULLY_ENCRYPTED => "stage 3 of 3: all data encrypted",
        other => other,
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
        assert_eq!([kind_word(4), kind_word(99), state_word(0)], ["rotate-dek", "kind-99", "state-0"]);
        assert_eq!([stage_word(&stage(77, None)), purpose_word(3)], ["stage-77", "purpose-3"]);
    }

    fn stage(name: i32, rewritten_index: Option<u64>) -> v1::EncryptionStage {
        v1::EncryptionStage { name, rewritten_index, ..v1::EncryptionStage::default() }
    }

    #[test]
    fn nothing_is_fully_encrypted_before_a_rewrite() {
        let name = v1::encryption_stage::Name::FullyEncrypted.into();
        assert_eq!(stage_word(&stage(name, None)), NEW_DATA_ENCRYPTED);
        assert_eq!(stage_word(&stage(name, Some(9))), FULLY_ENCRYPTED);
    }

    #[test]
    fn key_ids_in_hex_have_eight_digits() {
        assert_eq!((key_hex(1), key_hex(u32::MAX)), ("0x00000001".to_owned(), "0xffffffff".to_owned()));
    }
}
