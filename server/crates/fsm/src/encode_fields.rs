//! Hand-written encoding of protobuf fields. It avoids intermediate structs for the frequent commands.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

/// Length of a fixed64 field with its tag.
const FIXED64_LEN: usize = 9;

/// Length of a bytes field with its tag and length prefix.
pub fn part_len(bytes: usize) -> usize {
    1 + encoded_len_varint(bytes as u64) + bytes
}

pub fn put_head(field: u32, len: usize, out: &mut BytesMut) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(len as u64, out);
}

pub fn put_part(field: u32, bytes: &[u8], out: &mut BytesMut) {
    put_head(field, bytes.len(), out);
    out.put_slice(bytes);
}

/// The length of a bytes field that is omitted if it is empty.
pub fn optional_part_len(bytes: usize) -> usize {
    if bytes == 0 { 0 } else { part_len(bytes) }
}

pub fn put_optional_part(field: u32, bytes: &[u8], out: &mut BytesMut) {
    if !bytes.is_empty() {
        put_part(field, bytes, out);
    }
}

/// Appends a list of messages to the encoded fields in `out`.
pub fn append_list(mut out: Vec<u8>, field: u8, list: impl Iterator<Item = impl prost::Message>) -> Bytes {
    list.for_each(|element| prost::encoding::message::encode(field.into(), &element, &mut out));
    out.into()
}

/// The length of a fixed64 field. A field with the value zero is omitted.
pub fn fixed64_len(value: u64) -> usize {
    if value == 0 { 0 } else { FIXED64_LEN }
}

pub fn put_fixed64(field: u32, value: u64, out: &mut BytesMut) {
    if value != 0 {
        encode_key(field, WireType::SixtyFourBit, out);
        out.put_u64_le(value);
    }
}
