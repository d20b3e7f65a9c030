//! The mutations of a write.
//!
//! ```text
//! Mutation    bytes key = 1 (not empty) · bytes value = 2 · bool delete = 3 · fixed64 expire_at = 4
//! ```
//!
//! A deletion has neither a value nor an expiry time.

use bytes::{Bytes, BytesMut};

use crate::decode_fields::{DecodeError, FieldReader};
use crate::encode_fields::{
    fixed64_len, optional_part_len, part_len, put_fixed64, put_head, put_optional_part, put_part,
};

/// The field number of the mutations in a `Write` message.
const FIELD: u8 = 6;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a key is empty")]
pub struct EmptyKey;

#[derive(Clone, Copy, PartialEq, Eq, derive_more::Debug)]
// The debug output omits keys and values, because they are user data.
pub enum Mutation<'a> {
    #[debug(
        "Put({} and {} bytes{})",
        key.len(),
        value.len(),
        if *expire_at == 0 { String::new() } else { format!(" until {expire_at}") }
    )]
    Put {
        key: &'a [u8],
        value: &'a [u8],
        /// Unix milliseconds at which the value expires; zero means never.
        expire_at: u64,
    },
    #[debug("Delete({} bytes)", key.len())]
    Delete { key: &'a [u8] },
}

impl<'a> Mutation<'a> {
    pub fn key(&self) -> &'a [u8] {
        match self {
            Mutation::Put { key, .. } | Mutation::Delete { key } => key,
        }
    }

    /// Size of the key and the value.
    pub fn bytes(&self) -> usize {
        match self {
            Mutation::Put { key, value, .. } => key.len() + value.len(),
            Mutation::Delete { key } => key.len(),
        }
    }

    fn put(&self, out: &mut BytesMut) {
        let len = self.encoded_len();
        out.reserve(part_len(len));
        put_head(FIELD.into(), len, out);
        put_part(1, self.key(), out);
        match self {
            Mutation::Put { value, expire_at, .. } => {
                put_optional_part(2, value, out);
                put_fixed64(4, *expire_at, out);
            }
            Mutation::Delete { .. } => prost::encoding::bool::encode(3, &true, out),
        }
    }

    fn encoded_len(&self) -> usize {
        match self {
            Mutation::Put { key, value, expire_at } => {
                part_len(key.len()) + optional_part_len(value.len()) + fixed64_len(*expire_at)
            }
            Mutation::Delete { key } => part_len(key.len()) + 2,
        }
    }

    fn read(raw: &'a [u8]) -> Result<Self, DecodeError> {
        let mut fields = FieldReader::new(raw);
        let (key, value) = (fields.part(1)?, fields.part(2)?);
        let deletes = fields.flag(3)?;
        let expire_at = fields.fixed64(4)?;
        fields.end()?;
        let key = key.filter(|key| !key.is_empty()).ok_or("a key is empty")?;
        match (deletes, value, expire_at) {
            (true, None, 0) => Ok(Mutation::Delete { key }),
            (true, _, _) => Err(DecodeError::Invalid("a deletion has a value or an expiry time")),
            (false, None, _) => Ok(Mutation::Put { key, value: &[], expire_at }),
            (false, Some([]), _) => Err(DecodeError::Unknown),
            (false, Some(value), _) => Ok(Mutation::Put { key, value, expire_at }),
        }
    }
}

/// An ordered list of mutations in encoded form. If a key occurs several times, its last mutation takes effect.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
#[debug("{:?}", self.iter().collect::<Vec<_>>())]
pub struct Mutations(pub(super) Bytes);

crate::serialized::encoded_list!(Mutations, Mutations::check);

impl Mutations {
    pub fn of<'a>(mutations: impl IntoIterator<Item = Mutation<'a>>) -> Result<Self, EmptyKey> {
        let mutations = Vec::from_iter(mutations);
        let len = mutations.iter().map(|mutation| part_len(mutation.encoded_len())).sum();
        let mut list = MutationsBuilder(BytesMut::with_capacity(len));
        mutations.into_iter().try_for_each(|mutation| list.push(mutation))?;
        Ok(list.build())
    }

    /// Checks that the input is a valid list of mutations and nothing else.
    pub(super) fn check(list: &[u8]) -> Result<(), DecodeError> {
        FieldReader::new(list).check_list(FIELD, Mutation::read)
    }

    /// Returns a slice that shares the list's memory.
    pub(crate) fn part(&self, part: &[u8]) -> Bytes {
        self.0.slice_ref(part)
    }

    pub fn encoded_len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = Mutation<'_>> {
        let parts = FieldReader::new(&self.0).parts(FIELD);
        parts.map(|part| Mutation::read(part).expect("the list was checked"))
    }
}

#[derive(Default, derive_more::Debug)]
#[debug("MutationsBuilder({} bytes)", _0.len())]
pub struct MutationsBuilder(BytesMut);

impl MutationsBuilder {
    pub fn push(&mut self, mutation: Mutation<'_>) -> Result<(), EmptyKey> {
        if mutation.key().is_empty() {
            return Err(EmptyKey);
        }
        mutation.put(&mut self.0);
        Ok(())
    }

    pub fn build(self) -> Mutations {
        Mutations(self.0.freeze())
    }
}
