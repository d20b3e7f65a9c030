//! Responses as JSON text. A tree of [`Json`] values, or of decoded items, can need a hundred times as much memory.

use std::io::{self, Write};

use bytes::Bytes;
use serde::Serialize;

use crate::Json;
use crate::error::{Error, Result};

/// A response must fit into one message between nodes.
pub const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// One serialized value. The text stops growing when it exceeds the limit. It is then incomplete, like every list or
/// object that contains it, and [`Self::finish`] fails.
#[derive(Clone, PartialEq, derive_more::Debug)]
#[debug("JsonText({} bytes)", _0.len())]
pub struct JsonText(Vec<u8>);

impl JsonText {
    pub fn new(value: impl Serialize) -> Self {
        let mut text = Self(Vec::with_capacity(128));
        text.append_value(value);
        text
    }

    pub fn object<'a>(members: impl IntoIterator<Item = (&'a str, Self)>) -> Self {
        Self::join(*b"{}", members, |text, (name, value)| {
            text.append_value(name);
            text.append(b":");
            text.append(&value.0);
        })
    }

    pub fn size(&self) -> usize {
        self.0.len()
    }

    pub fn finish(self) -> Result<Bytes> {
        match self.is_too_large() {
            true => Err(Error::validation(
                "The response would be larger than 64 MiB; request fewer items or attributes",
            )),
            false => Ok(self.0.into()),
        }
    }

    /// Stops reading `parts` when the text exceeds the limit.
    fn join<T>(
        [open, close]: [u8; 2],
        parts: impl IntoIterator<Item = T>,
        append: impl Fn(&mut Self, T),
    ) -> Self {
        let mut text = Self(vec![open]);
        for (position, part) in parts.into_iter().enumerate() {
            if position > 0 {
                text.append(b",");
            }
            append(&mut text, part);
            if text.is_too_large() {
                break;
            }
        }
        text.append(&[close]);
        text
    }

    fn is_too_large(&self) -> bool {
        self.size() > MAX_RESPONSE_BYTES
    }

    fn append_value(&mut self, value: impl Serialize) {
        // All names are strings, so only the limit causes an error.
        drop(serde_json::to_writer(self, &value));
    }

    /// Returns the number of appended bytes.
    fn append(&mut self, bytes: &[u8]) -> usize {
        let fitting = bytes.get(..MAX_RESPONSE_BYTES + 1 - self.size()).unwrap_or(bytes);
        self.0.extend_from_slice(fitting);
        fitting.len()
    }
}

impl Write for JsonText {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(self.append(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl From<Json> for JsonText {
    fn from(json: Json) -> Self {
        Self::new(json)
    }
}

/// Makes a list.
impl FromIterator<Self> for JsonText {
    fn from_iter<I: IntoIterator<Item = Self>>(elements: I) -> Self {
        Self::join(*b"[]", elements, |text, element| _ = text.append(&element.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Exception;

    #[test]
    fn parts_are_joined_to_valid_json() {
        let lists = [0, 2].map(|length| (0..length).map(JsonText::new).collect());
        let text = JsonText::object(["a", "\""].into_iter().zip(lists));
        assert_eq!(text.finish().unwrap(), r#"{"a":[],"\"":[0,1]}"#);
    }

    #[test]
    fn a_response_stops_growing_at_the_limit() {
        let part = JsonText(vec![b'1'; MAX_RESPONSE_BYTES / 4]);
        let mut taken = 0;
        let list: JsonText = std::iter::repeat_n(part, 10).inspect(|_| taken += 1).collect();
        let response = JsonText::object([("Items", list)]);
        assert_eq!((taken, response.size()), (4, MAX_RESPONSE_BYTES + 1));
        assert_eq!(response.finish().unwrap_err().exception, Exception::Validation);
    }
}
