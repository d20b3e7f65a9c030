//! A handwritten codec for `PreWriteRequest`, which has two wire formats.
//!
//! Clients use the published field numbers, which start at 2. Older builds of this server understand only field numbers
//! that start at 1. During a rolling upgrade, a member may forward the request to an older build. So members always
//! forward in the old format. If the decoder sees field number 1, the message has the old format.

use bytes::{Buf, BufMut};
use prost::DecodeError;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, message, skip_field, uint64};

use crate::Kv;

#[derive(Clone, PartialEq, Default)]
pub struct PreWriteRequest {
    pub mutations: Vec<Kv>,
    pub start_ts: u64,
    pub lock_ttl: u64,
    /// If true, the field numbers start at 1. A member sets this flag when it forwards the request.
    pub between_members: bool,
}

impl PreWriteRequest {
    fn first_field(&self) -> u32 {
        if self.between_members { 1 } else { 2 }
    }

    /// Returns `start_ts` and `lock_ttl` with their field numbers. A field is omitted if its value is zero.
    fn numeric_fields(&self) -> impl Iterator<Item = (u32, &u64)> {
        let fields = (self.first_field() + 1..).zip([&self.start_ts, &self.lock_ttl]);
        fields.filter(|(_, value)| **value != 0)
    }
}

impl Message for PreWriteRequest {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        message::encode_repeated(self.first_field(), &self.mutations, buf);
        self.numeric_fields().for_each(|(field, value)| uint64::encode(field, value, buf));
    }

    fn merge_field(
        &mut self,
        field: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.between_members |= field == 1;
        match field - self.first_field() {
            0 => message::merge_repeated(wire_type, &mut self.mutations, buf, context),
            1 => uint64::merge(wire_type, &mut self.start_ts, buf, context),
            2 => uint64::merge(wire_type, &mut self.lock_ttl, buf, context),
            _ => skip_field(wire_type, field, buf, context),
        }
    }

    fn encoded_len(&self) -> usize {
        let numeric_fields = self.numeric_fields().map(|(field, value)| uint64::encoded_len(field, value));
        message::encoded_len_repeated(self.first_field(), &self.mutations) + numeric_fields.sum::<usize>()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both arrays encode one mutation of the key `k`, with start timestamp 5 and a lock TTL of 9 ms.
    #[test]
    fn both_field_numberings_round_trip() {
        let published = [0x12, 3, 0x12, 1, b'k', 0x18, 5, 0x20, 9];
        let between_members = [0x0a, 3, 0x12, 1, b'k', 0x10, 5, 0x18, 9];
        for (bytes, forwarded) in [(published, false), (between_members, true)] {
            let request = PreWriteRequest::decode(&bytes[..]).unwrap();
            assert_eq!(request.mutations[0].key, "k");
            assert_eq!((request.start_ts, request.lock_ttl, request.between_members), (5, 9, forwarded));
            assert_eq!(request.encode_to_vec(), bytes);
        }
    }
}
