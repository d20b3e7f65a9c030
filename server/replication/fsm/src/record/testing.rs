//! The test that every stored record must pass.

use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::{decode, encode};

/// No MessagePack value starts with this byte.
const INVALID_MARKER: u8 = 0xc1;

/// Asserts that `record` is stored as the `pinned` bytes, that a type with one more field can read these bytes, and
/// that damaged bytes cause an error. If the bytes differ, the message shows the new ones as a literal.
#[track_caller]
pub fn assert_format<T: Serialize + DeserializeOwned>(record: &T, pinned: &[u8]) {
    let name = type_name::<T>();
    let stored = encode(record);
    assert!(stored == pinned, "{name} is now stored as b\"{}\"", stored.escape_ascii());
    assert_eq!(decode::<T>(pinned).err(), None, "{name}");

    let added = decode::<WithAddedField<T>>(pinned).map(|later| later.added);
    assert_eq!(added, Ok(None), "{name} cannot gain a field");
    let extended = append_field(pinned, 7);
    let later = rmp_serde::from_slice::<WithAddedField<T>>(&extended);
    assert!(later.is_ok_and(|later| later.added == Some(7)), "{name} cannot gain a field");
    assert!(decode::<T>(&extended).is_err(), "{name} skips an unknown field");

    let truncated = (0..pinned.len()).map(|len| pinned.split_at(len).0.to_vec());
    let overwritten = vec![INVALID_MARKER; pinned.len()];
    let with_trailing_byte = [pinned, &[0]].concat();
    for damaged in truncated.chain([overwritten, with_trailing_byte]) {
        assert!(decode::<T>(&damaged).is_err(), "{name} accepts b\"{}\"", damaged.escape_ascii());
    }
}

fn append_field(mut record: &[u8], value: u8) -> Vec<u8> {
    let fields = rmp::decode::read_array_len(&mut record).expect("a record is a struct");
    let mut header = Vec::new();
    rmp::encode::write_array_len(&mut header, fields + 1).expect("the buffer grows as needed");
    [&header[..], record, &encode(&value)[..]].concat()
}

/// `T` as a later build could define it: the fields of `T`, and then an optional field.
#[derive(Serialize)]
#[serde(transparent)]
struct WithAddedField<T> {
    fields: T,
    #[serde(skip)]
    added: Option<u8>,
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for WithAddedField<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(FieldsVisitor(PhantomData))
    }
}

struct FieldsVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for FieldsVisitor<T> {
    type Value = WithAddedField<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the fields of a struct")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<Self::Value, A::Error> {
        let fields = T::deserialize(SeqAccessDeserializer::new(&mut values))?;
        Ok(WithAddedField { fields, added: values.next_element()? })
    }
}
