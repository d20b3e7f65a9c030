//! Checks the stored form of records.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::{encode_record, parse_record};

/// `T` as a later build could define it.
#[derive(Deserialize)]
struct WithAddedField<T> {
    #[serde(flatten)]
    fields: T,
    added: Option<u8>,
}

/// Checks that `pinned` is read and written without loss, that `T` can gain a field, and that damage is an error.
pub fn assert_format<T: Serialize + DeserializeOwned>(pinned: &str) {
    let pinned: Json = serde_json::from_str(pinned).unwrap();
    let stored = encode_record("name", &pinned).unwrap();
    assert_eq!(serde_json::to_value(parse_record::<T>(&stored).unwrap()).unwrap(), pinned);

    let later: WithAddedField<T> = parse_record(&stored).unwrap();
    assert_eq!(serde_json::to_value(later.fields).unwrap(), pinned);
    assert_eq!(later.added, None);

    let truncated = (0..stored.len()).map(|len| stored.slice(..len).to_vec());
    let without_fields = b"name\n{}".to_vec();
    let with_trailing_byte = [&stored[..], b"0"].concat();
    for damaged in truncated.chain([without_fields, with_trailing_byte]) {
        assert!(parse_record::<T>(&damaged).is_err(), "accepted: {}", damaged.escape_ascii());
    }
}
