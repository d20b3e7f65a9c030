//! The mutations of a write.
//!
//! ```text
//! Mutation    [key] deletes · [key, value] puts · [key, value, expire_at] puts a value that expires
//! ```

use bytes::{Bytes, BytesMut};

use crate::encoding::list::{self, ListReader, encoded_list};

/// The array header, the headers of the key and the value, and the expiry time take at most this much.
const MAX_OVERHEAD_BYTES: usize = 1 + 5 + 5 + list::MAX_NUMBER_BYTES;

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
        out.reserve(self.bytes() + MAX_OVERHEAD_BYTES);
        match *self {
            Mutation::Delete { key } => {
                list::put_array_header(1, out);
                list::put_bytes(key, out);
            }
            Mutation::Put { key, value, expire_at } => {
                list::put_array_header(if expire_at == 0 { 2 } else { 3 }, out);
                list::put_bytes(key, out);
                list::put_bytes(value, out);
                if expire_at != 0 {
                    list::put_number(expire_at, out);
                }
            }
        }
    }

    pub(super) fn read(list: &mut ListReader<'a>) -> Option<Self> {
        match list.array_header()? {
            1 => Some(Mutation::Delete { key: list.key()? }),
            2 => Some(Mutation::Put { key: list.key()?, value: list.bytes()?, expire_at: 0 }),
            3 => Some(Mutation::Put { key: list.key()?, value: list.bytes()?, expire_at: list.number()? }),
            _ => None,
        }
    }
}

/// An ordered list of mutations in encoded form. If a key occurs several times, its last mutation takes effect.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
#[debug("{:?}", self.iter().collect::<Vec<_>>())]
pub struct Mutations(pub(super) Bytes);

encoded_list!(Mutations, Mutation::read);

impl Mutations {
    pub fn of<'a>(mutations: impl IntoIterator<Item = Mutation<'a>>) -> Result<Self, EmptyKey> {
        let mutations = Vec::from_iter(mutations);
        let len = mutations.iter().map(|mutation| mutation.bytes() + MAX_OVERHEAD_BYTES).sum();
        let mut list = MutationsBuilder(BytesMut::with_capacity(len));
        mutations.into_iter().try_for_each(|mutation| list.push(mutation))?;
        Ok(list.build())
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
        list::items(&self.0, Mutation::read)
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
