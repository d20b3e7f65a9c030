use std::collections::BTreeMap;

use super::*;
use crate::tests::fixtures::PAGES;
use crate::*;

#[derive(PartialEq, Debug, Serialize, Deserialize)]
struct Before {
    first: u64,
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
struct After {
    first: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    added: Option<u64>,
}

#[test]
fn a_type_can_gain_a_field_that_the_previous_build_never_skips() {
    let (before, unused) = (Before { first: 7 }, After { first: 7, added: None });
    assert_eq!(encode(&unused), encode(&before));
    assert_eq!(decode(&encode(&before)), Ok(unused));
    let used = After { first: 7, added: Some(1) };
    assert!(decode::<Before>(&encode(&used)).is_err());
    assert_eq!(decode(&encode(&used)), Ok(used));
}

#[test]
fn a_value_has_only_one_encoding() {
    assert_eq!(decode(&[0x91, 7]), Ok(Before { first: 7 }));
    let as_map = encode(&BTreeMap::from([("first", 7), ("unknown", 1)]));
    for other in [&[0x91, 0xcc, 7][..], &[0xdc, 0, 1, 7], &[0x91, 7, 0], &as_map] {
        assert!(decode::<Before>(other).is_err(), "{other:x?}");
    }
}

#[test]
fn deeply_nested_input_does_not_overflow_the_stack() {
    assert!(decode::<Before>(&[0x91; 100_000]).is_err());
}

/// Names of variants are stored. So a renamed variant changes the format, although the code still compiles.
#[test]
fn the_format_pages_name_every_variant() {
    fn check<T: DeserializeOwned + std::fmt::Debug>() {
        let error = rmp_serde::from_slice::<T>(b"\xa1?").unwrap_err().to_string();
        let (_, expected) = error.split_once("expected").unwrap();
        for name in expected.split('`').skip(1).step_by(2) {
            let mut words =
                PAGES.iter().flat_map(|page| page.split(|letter: char| !letter.is_alphanumeric()));
            assert!(words.any(|word| word == name), "{name} of {}", std::any::type_name::<T>());
        }
    }
    check::<Command>();
    check::<OperationStep>();
    check::<OperationPhase>();
    check::<OperationEnd>();
    check::<OperationKind>();
    check::<StepKind>();
    check::<GroupChange>();
    check::<JobChange>();
    check::<CatalogCommand>();
    check::<OwnershipCommand>();
    check::<TransactionCommand>();
    check::<TransactionPart>();
    check::<StateRecordKey>();
    check::<RangeRecordKey>();
    check::<EncryptionStage>();
    check::<KeyState>();
    check::<RequiredKeyState>();
    check::<JobPhase>();
    check::<ReplicaState>();
    check::<Rejection>();
}
