//! The encodings that Redis uses for small collections: listpack, ziplist and intset. Each is stored as one string.
//!
//! The readers return integers in decimal. They ignore the sizes that Redis needs only to move backwards.

use bytes::{BufMut, Bytes};

use super::rdb::RdbReader;

const END: u8 = 0xff;
const LISTPACK_HEADER_BYTES: usize = 6;
const ZIPLIST_HEADER_BYTES: usize = 10;
/// In a ziplist, this byte says that the size of the previous element follows in four more bytes.
const LONG_PREVIOUS_SIZE: u8 = 0xfe;

impl RdbReader<'_> {
    pub fn listpack(&mut self) -> Option<Vec<Bytes>> {
        self.nested()?.elements(LISTPACK_HEADER_BYTES, |reader| {
            let before = reader.input.len();
            let element = reader.listpack_element()?;
            let size = before - reader.input.len();
            let has_leading_zero = *reader.input.first()? == 0;
            reader.skip(seven_bit_groups(size) + usize::from(has_leading_zero))?;
            Some(element)
        })
    }

    pub fn ziplist(&mut self) -> Option<Vec<Bytes>> {
        self.nested()?.elements(ZIPLIST_HEADER_BYTES, |reader| {
            if reader.byte()? == LONG_PREVIOUS_SIZE {
                reader.skip(4)?;
            }
            reader.ziplist_element()
        })
    }

    pub fn intset(&mut self) -> Option<Vec<Bytes>> {
        let mut reader = self.nested()?;
        let width = reader.little_endian(4).filter(|width| matches!(width, 2 | 4 | 8))? as usize;
        let members =
            (0..reader.little_endian(4)?).map(|_| reader.integer_text(width)).collect::<Option<_>>()?;
        reader.input.is_empty().then_some(members)
    }

    fn elements(
        mut self,
        header_bytes: usize,
        element: impl Fn(&mut Self) -> Option<Bytes>,
    ) -> Option<Vec<Bytes>> {
        self.skip(header_bytes)?;
        let mut elements = Vec::new();
        while *self.input.first()? != END {
            elements.push(element(&mut self)?);
        }
        (self.input.len() == 1).then_some(elements)
    }

    fn listpack_element(&mut self) -> Option<Bytes> {
        let first = self.byte()?;
        let len = match first {
            0x00..=0x7f => return self.decimal(first.into()),
            0x80..=0xbf => (first & 0x3f).into(),
            0xc0..=0xdf => {
                // The shifts extend the sign of a number with 13 bits.
                let number = i16::from_be_bytes([first, self.byte()?]) << 3 >> 3;
                return self.decimal(number.into());
            }
            0xe0..=0xef => u16::from_be_bytes([first & 0x0f, self.byte()?]).into(),
            0xf0 => self.little_endian(4)?,
            0xf1..=0xf3 => return self.integer_text(usize::from(first - 0xf1) + 2),
            0xf4 => return self.integer_text(8),
            _ => return None,
        };
        self.take(len)
    }

    fn ziplist_element(&mut self) -> Option<Bytes> {
        if *self.input.first()? < 0xc0 {
            return self.string();
        }
        match self.byte()? {
            0xfe => self.integer_text(1),
            0xc0 => self.integer_text(2),
            0xf0 => self.integer_text(3),
            0xd0 => self.integer_text(4),
            0xe0 => self.integer_text(8),
            first @ 0xf1..=0xfd => self.decimal((first - 0xf1).into()),
            _ => None,
        }
    }
}

/// Each element of a listpack ends with its own size, in groups of seven bits.
fn seven_bit_groups(size: usize) -> usize {
    size.bit_width().div_ceil(7) as usize
}

#[derive(Default, derive_more::Debug)]
#[debug("ListpackWriter({count} elements)")]
pub struct ListpackWriter {
    elements: Vec<u8>,
    count: u16,
}

impl ListpackWriter {
    pub fn integer(&mut self, number: i64) {
        match number {
            0..=0x7f => self.element(&[number as u8], &[]),
            _ => self.element(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub fn string(&mut self, string: &[u8]) {
        let [a, b, c, d] = (string.len() as u32).to_le_bytes();
        match string.len() {
            ..0x40 => self.element(&[0x80 | a], string),
            _ => self.element(&[0xf0, a, b, c, d], string),
        }
    }

    pub fn finish(self) -> Vec<u8> {
        let size = (LISTPACK_HEADER_BYTES + self.elements.len() + 1) as u32;
        [size.to_le_bytes().as_slice(), &self.count.to_le_bytes(), &self.elements, &[END]].concat()
    }

    fn element(&mut self, head: &[u8], data: &[u8]) {
        self.elements.put_slice(head);
        self.elements.put_slice(data);
        let size = head.len() + data.len();
        // If the size needs several groups and all their bits are set, Redis expects an extra leading zero. Valkey 9.1
        // does not.
        let groups = seven_bit_groups(if size < 128 { size } else { size + 1 });
        for group in (0..groups).rev() {
            let continues = if group + 1 < groups { 0x80 } else { 0 };
            self.elements.put_u8((size >> (7 * group)) as u8 & 0x7f | continues);
        }
        // The highest count means "unknown".
        self.count = self.count.saturating_add(1);
    }
}
