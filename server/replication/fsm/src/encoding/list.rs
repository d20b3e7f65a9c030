//! Lists that stay encoded in memory: writes, mutations, keys and spans.
//!
//! Most log entries consist of such lists. A list is a byte string with one MessagePack value after another. Building
//! a batch copies each list once. Decoding validates a list once and allocates nothing, and each iteration parses the
//! bytes again.

use bytes::{BufMut, BytesMut};

/// The maximum size of an encoded number. The header of a byte string or an array is shorter.
pub const MAX_NUMBER_BYTES: usize = 9;

pub fn put_array_header(fields: u32, out: &mut BytesMut) {
    rmp::encode::write_array_len(&mut out.writer(), fields).expect("the buffer grows as needed");
}

pub fn put_number(number: u64, out: &mut BytesMut) {
    rmp::encode::write_uint(&mut out.writer(), number).expect("the buffer grows as needed");
}

pub fn put_bytes(bytes: &[u8], out: &mut BytesMut) {
    rmp::encode::write_bin(&mut out.writer(), bytes).expect("the buffer grows as needed");
}

/// The unread rest of a list. Its methods return `None` if the next value has another type or is incomplete.
pub struct ListReader<'a>(&'a [u8]);

impl<'a> ListReader<'a> {
    pub fn array_header(&mut self) -> Option<u32> {
        rmp::decode::read_array_len(&mut self.0).ok()
    }

    pub fn number(&mut self) -> Option<u64> {
        rmp::decode::read_int(&mut self.0).ok()
    }

    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = rmp::decode::read_bin_len(&mut self.0).ok()?;
        self.0.split_off(..len as usize)
    }

    pub fn key(&mut self) -> Option<&'a [u8]> {
        self.bytes().filter(|key| !key.is_empty())
    }
}

fn read_all<'a, T>(
    list: &'a [u8],
    read: impl Fn(&mut ListReader<'a>) -> Option<T>,
) -> impl Iterator<Item = Option<T>> {
    let mut reader = ListReader(list);
    std::iter::from_fn(move || (!reader.0.is_empty()).then(|| read(&mut reader)))
}

/// Whether the list consists only of items that `read` accepts.
pub fn is_valid<'a, T>(list: &'a [u8], read: impl Fn(&mut ListReader<'a>) -> Option<T>) -> bool {
    read_all(list, read).all(|item| item.is_some())
}

/// The items of a valid list.
pub fn items<'a, T>(
    list: &'a [u8],
    read: impl Fn(&mut ListReader<'a>) -> Option<T>,
) -> impl Iterator<Item = T> {
    read_all(list, read).map(|item| item.expect("the list was checked"))
}

/// Implements serde for a type that wraps the `Bytes` of a list. `$read` reads and validates one item.
macro_rules! encoded_list {
    ($name:ident, $read:expr) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(&self.0)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let raw = <&[u8]>::deserialize(deserializer)?;
                if !$crate::encoding::list::is_valid(raw, $read) {
                    return Err(serde::de::Error::custom(concat!("invalid ", stringify!($name))));
                }
                Ok(Self($crate::encoding::share_or_copy(raw)))
            }
        }
    };
}
pub(crate) use encoded_list;
