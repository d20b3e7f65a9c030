//! Rejects responses that contain an invalid epoch. An epoch has 16 bits, but its protobuf field has 32 bits.

use elastickv_proto::{self as wire, v1};
use elastickv_types::LocalEpoch;

use crate::error::{CliError, Code};

fn check(epochs: impl IntoIterator<Item = u32>) -> Result<(), CliError> {
    let checked = epochs.into_iter().try_for_each(|raw| LocalEpoch::from_wire(raw).map(drop));
    checked.map_err(|error| CliError::new(Code::Unexpected, error.to_string()))
}

pub fn of_status(response: &v1::EncryptionStatusResponse) -> Result<(), CliError> {
    let keys = response.facts.iter().flat_map(|facts| &facts.keys);
    check(keys.flat_map(|key| std::iter::once(key.local_epoch).chain(key.registered_epoch)))?;
    of_keys(&response.keys)
}

pub fn of_keys(keys: &[v1::EncryptionKey]) -> Result<(), CliError> {
    check(keys.iter().flat_map(|key| &key.writers).map(|writer| writer.local_epoch))
}

pub fn of_registered(response: &wire::RegisterEncryptionWriterResponse) -> Result<(), CliError> {
    check(response.registered.iter().map(|row| row.local_epoch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_epochs_with_more_than_16_bits() {
        let key = |local_epoch, registered_epoch| v1::EncryptionStatusResponse {
            facts: Some(v1::MemberFacts {
                keys: vec![v1::MemberKey { local_epoch, registered_epoch, ..Default::default() }],
                ..Default::default()
            }),
            ..Default::default()
        };
        assert!(of_status(&key(0xFFFF, Some(0xFFFF))).is_ok());
        assert!(of_status(&key(0x1_0000, None)).is_err());
        assert!(of_status(&key(0, Some(0x1_0007))).is_err());
        let row = |local_epoch| wire::RegisterEncryptionWriterResponse {
            registered: vec![wire::RegisteredWriter { local_epoch, ..Default::default() }],
            ..Default::default()
        };
        assert!(of_registered(&row(7)).is_ok());
        assert_eq!(of_registered(&row(70_000)).unwrap_err().code(), Code::Unexpected);
        let writer = v1::Writer { local_epoch: 70_000, ..Default::default() };
        assert!(of_keys(&[v1::EncryptionKey { writers: vec![writer], ..Default::default() }]).is_err());
    }
}
