//! The user on whose behalf the cluster delivers data later (ADR 122).
//!
//! The events of a bucket, the dead letters of a queue and a move task all carry data from one resource to another, long
//! after the request that has set them up. Each stores its *author*, and checks the author's current grants before a
//! delivery. So a revocation needs no search for the settings that it affects.

use elastickv_types::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("Author({name})")]
pub struct Author {
    /// A later user with the same name has another id.
    #[serde(with = "serde_bytes")]
    pub(crate) id: [u8; 16],
    pub name: String,
    /// The version of the users that has allowed the request. An older copy of the users cannot show a revocation.
    pub(crate) users_version: Timestamp,
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::record::assert_format;

    use super::*;

    #[test]
    fn an_author_keeps_its_format() {
        let author =
            Author { id: *b"0123456789abcdef", name: "shop".into(), users_version: Timestamp::from_u64(7) };
        assert_format(&author, b"\x93\xc4\x100123456789abcdef\xa4shop\x07");
    }
}
