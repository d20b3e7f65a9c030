//! The encoding of calls between members. It is that of [records](crate::record), because calls contain records.
//!
//! The decoder rejects unknown fields and variants. It saves the two passes that check for the canonical form, so use it
//! only for bytes from members.

use serde::de::DeserializeOwned;

pub use crate::encoding::encode;

pub fn decode<T: DeserializeOwned>(raw: &[u8]) -> Option<T> {
    rmp_serde::from_slice(raw).ok()
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct Earlier {
        size: u64,
    }

    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct Later {
        size: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        added: Option<u64>,
    }

    #[test]
    fn a_record_inside_a_call_can_gain_a_field() {
        let earlier = (Earlier { size: 7 }, true);
        let later = (Later { size: 7, added: None }, true);
        assert_eq!(encode(&later), encode(&earlier));
        assert_eq!(decode(&encode(&earlier)), Some(later));
        let too_early = encode(&(Later { size: 7, added: Some(1) }, true));
        assert_eq!(decode::<(Earlier, bool)>(&too_early), None);
    }
}
