//! Parses requests: arrays of bulk strings, and inline commands.
//!
//! The decoder keeps its position between calls, so slow input costs no extra work. It allocates memory only for data
//! that has arrived. Each argument gets its own allocation, so a retained argument keeps no buffer alive.

use bytes::{Buf, Bytes, BytesMut};

use crate::number::parse_integer;
use crate::storage::MAX_VALUE_BYTES;

pub const MAX_REQUEST_BYTES: usize = 32 << 20;
const MAX_WORDS: usize = 1 << 20;
const MAX_INLINE_BYTES: usize = 64 << 10;
const MAX_HEADER_BYTES: usize = 32;
/// The limits before authentication. They are enough for `HELLO` and `AUTH`.
const UNAUTHENTICATED_WORDS: usize = 10;
const UNAUTHENTICATED_WORD_BYTES: usize = 16 << 10;

/// After an error, the start of the next request is unknown. So the connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
#[display("ERR Protocol error: {_variant}")]
pub enum ProtocolError {
    #[display("invalid multibulk length")]
    InvalidCount,
    #[display("invalid bulk length")]
    InvalidLength,
    #[display("invalid bulk length; the limit is 16 MiB")]
    WordTooLarge,
    #[display("the request is larger than 32 MiB")]
    RequestTooLarge,
    #[display("unauthenticated multibulk length")]
    UnauthenticatedCount,
    #[display("unauthenticated bulk length")]
    UnauthenticatedLength,
    #[display("expected '$', got '{}'", _0.escape_ascii())]
    ExpectedBulk(u8),
    #[display("expected a line break after a bulk string")]
    ExpectedLineBreak,
    #[display("too big inline request")]
    InlineTooLarge,
    #[display("unbalanced quotes in request")]
    UnbalancedQuotes,
}

#[derive(Default, derive_more::Debug)]
#[debug("Decoder({} of {expected_words} words)", words.len())]
pub struct Decoder {
    /// Zero between requests.
    expected_words: usize,
    words: Vec<Bytes>,
    /// The total length of `words`.
    bytes: usize,
    /// The declared length and the received part of the next word.
    partial_word: Option<(usize, Vec<u8>)>,
    /// The input has no line break before this position.
    searched: usize,
}

/// The approximate memory of a command.
pub fn memory_of(words: &[Bytes]) -> usize {
    size_of_val(words) + words.iter().map(Bytes::len).sum::<usize>()
}

impl Decoder {
    /// The memory of the incomplete request.
    pub fn memory(&self) -> usize {
        let partial = self.partial_word.as_ref().map_or(0, |(_, data)| data.capacity());
        self.words.capacity() * size_of::<Bytes>() + self.bytes + partial
    }

    /// Consumes input, and returns the next command. It has at least one word. `None` means that more input is needed.
    pub fn decode(
        &mut self,
        input: &mut BytesMut,
        is_authenticated: bool,
    ) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        while self.expected_words == 0 {
            match input.first() {
                None => return Ok(None),
                Some(b'*') => match take_header(input, ProtocolError::InvalidCount)? {
                    Some(count) => self.begin_array(count, is_authenticated)?,
                    None => return Ok(None),
                },
                Some(_) => match self.take_inline(input)? {
                    Some(words) if words.is_empty() => {}
                    words => return Ok(words),
                },
            }
        }
        while self.words.len() < self.expected_words {
            let Some(word) = self.take_word(input, is_authenticated)? else { return Ok(None) };
            self.bytes += word.len();
            self.words.push(word);
        }
        Ok(Some(std::mem::take(self).words))
    }

    fn begin_array(&mut self, count: i64, is_authenticated: bool) -> Result<(), ProtocolError> {
        // A negative count is an empty request.
        self.expected_words = match usize::try_from(count).unwrap_or(0) {
            count if count > MAX_WORDS => return Err(ProtocolError::InvalidCount),
            count if count > UNAUTHENTICATED_WORDS && !is_authenticated => {
                return Err(ProtocolError::UnauthenticatedCount);
            }
            count => count,
        };
        Ok(())
    }

    fn take_word(
        &mut self,
        input: &mut BytesMut,
        is_authenticated: bool,
    ) -> Result<Option<Bytes>, ProtocolError> {
        if self.partial_word.is_none() {
            self.partial_word = self.take_length(input, is_authenticated)?.map(|length| (length, Vec::new()));
        }
        let Some((length, data)) = &mut self.partial_word else { return Ok(None) };
        let arrived = input.get(..*length - data.len()).unwrap_or(input);
        if data.capacity() - data.len() < arrived.len() {
            // The capacity doubles, but never exceeds the declared length.
            data.reserve_exact(arrived.len().max(data.len()).min(*length - data.len()));
        }
        data.extend_from_slice(arrived);
        input.advance(arrived.len());
        match input.first_chunk() {
            None => Ok(None),
            Some(b"\r\n") => {
                input.advance(2);
                Ok(self.partial_word.take().map(|(_, data)| data.into()))
            }
            Some(_) => Err(ProtocolError::ExpectedLineBreak),
        }
    }

    fn take_length(
        &self,
        input: &mut BytesMut,
        is_authenticated: bool,
    ) -> Result<Option<usize>, ProtocolError> {
        if let Some(&marker) = input.first().filter(|marker| **marker != b'$') {
            return Err(ProtocolError::ExpectedBulk(marker));
        }
        let Some(length) = take_header(input, ProtocolError::InvalidLength)? else { return Ok(None) };
        match usize::try_from(length).map_err(|_| ProtocolError::InvalidLength)? {
            length if length > UNAUTHENTICATED_WORD_BYTES && !is_authenticated => {
                Err(ProtocolError::UnauthenticatedLength)
            }
            length if length > MAX_VALUE_BYTES => Err(ProtocolError::WordTooLarge),
            length if self.bytes + length > MAX_REQUEST_BYTES => Err(ProtocolError::RequestTooLarge),
            length => Ok(Some(length)),
        }
    }

    fn take_inline(&mut self, input: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        let unsearched = input.get(self.searched..input.len().min(MAX_INLINE_BYTES)).unwrap_or_default();
        let Some(offset) = unsearched.iter().position(|byte| *byte == b'\n') else {
            self.searched = input.len();
            return if input.len() < MAX_INLINE_BYTES {
                Ok(None)
            } else {
                Err(ProtocolError::InlineTooLarge)
            };
        };
        let line = input.split_to(std::mem::take(&mut self.searched) + offset + 1);
        split_inline(&line).map(Some).ok_or(ProtocolError::UnbalancedQuotes)
    }
}

/// Takes a line with a type marker and a number.
fn take_header(input: &mut BytesMut, invalid: ProtocolError) -> Result<Option<i64>, ProtocolError> {
    let Some(end) = input.iter().take(MAX_HEADER_BYTES).position(|byte| *byte == b'\n') else {
        return if input.len() < MAX_HEADER_BYTES { Ok(None) } else { Err(invalid) };
    };
    let number =
        input.get(1..end).and_then(|line| parse_integer(line.strip_suffix(b"\r")?)).ok_or(invalid)?;
    input.advance(end + 1);
    Ok(Some(number))
}

/// Splits a line at spaces. Returns `None` if a quote is not closed, or if a closing quote does not end its word.
fn split_inline(mut line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    loop {
        line = line.trim_ascii_start();
        if line.is_empty() {
            return Some(words);
        }
        let ends_plain_text = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b'"' | b'\'');
        let mut word =
            line.split_off(..line.iter().position(ends_plain_text).unwrap_or(line.len()))?.to_vec();
        if let [quote @ (b'"' | b'\''), rest @ ..] = line {
            line = unquote(*quote, rest, &mut word)?;
        }
        words.push(word.into());
    }
}

/// Appends the quoted text to `word`, and returns the text after the closing quote.
fn unquote<'a>(quote: u8, mut text: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, rest) = match text {
            [] => return None,
            [b'\\', escaped, rest @ ..] if quote == b'"' => unescape(*escaped, rest),
            [b'\\', b'\'', rest @ ..] => (b'\'', rest),
            [byte, rest @ ..] if *byte == quote => {
                return rest.first().is_none_or(u8::is_ascii_whitespace).then_some(rest);
            }
            [byte, rest @ ..] => (*byte, rest),
        };
        word.push(byte);
        text = rest;
    }
}

fn unescape(escaped: u8, rest: &[u8]) -> (u8, &[u8]) {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    if let (b'x', [high, low, rest @ ..]) = (escaped, rest)
        && let Some((high, low)) = digit(high).zip(digit(low))
    {
        return ((high * 16 + low) as u8, rest);
    }
    let byte = match escaped {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    };
    (byte, rest)
}

/// Decodes input that arrives in pieces of the given size.
#[cfg(any(test, feature = "testing"))]
fn decode_in_pieces(
    input: &[u8],
    piece_bytes: usize,
) -> impl Iterator<Item = Result<Vec<Bytes>, ProtocolError>> {
    let mut decoder = Some(Decoder::default());
    let mut buffer = BytesMut::new();
    let mut pieces = input.chunks(piece_bytes);
    std::iter::from_fn(move || {
        loop {
            match decoder.as_mut()?.decode(&mut buffer, true).transpose() {
                None => buffer.extend_from_slice(pieces.next()?),
                Some(result) => return Some(result.inspect_err(|_| decoder = None)),
            }
        }
    })
}

/// Panics if the result depends on how the input is split into packets.
#[cfg(feature = "testing")]
pub fn fuzz_requests(input: &[u8]) {
    assert!(decode_in_pieces(input, usize::MAX).eq(decode_in_pieces(input, 1 + input.len() % 7)));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(input: &[u8]) -> Result<Vec<Vec<Bytes>>, ProtocolError> {
        assert!(decode_in_pieces(input, usize::MAX).eq(decode_in_pieces(input, 1)));
        decode_in_pieces(input, usize::MAX).collect()
    }

    #[test]
    fn arrays_and_inline_commands_can_be_mixed() {
        let input =
            b"*2\r\n$4\r\nECHO\r\n$0\r\n\r\n\r\n*-1\r\nset 'a\\'\\n' k\"\\x41\\n \"\nPING\r\n*1\r\n$4\r\nPI";
        assert_eq!(decode(input).unwrap(), [vec!["ECHO", ""], vec!["set", "a'\\n", "kA\n "], vec!["PING"]]);
    }

    #[test]
    fn invalid_requests_are_rejected() {
        for (input, error) in [
            (&b"*3000000000\r\n"[..], ProtocolError::InvalidCount),
            (b"*1\r\nfoo\r\n", ProtocolError::ExpectedBulk(b'f')),
            (b"*1\r\n$-1\r\n", ProtocolError::InvalidLength),
            (b"*1\r\n$536870912\r\n", ProtocolError::WordTooLarge),
            (b"*1\r\n$1\r\nab\r\n", ProtocolError::ExpectedLineBreak),
            (b"get \"a\"b\r\n", ProtocolError::UnbalancedQuotes),
            (b"get 'a\r\n", ProtocolError::UnbalancedQuotes),
            (&[b'a'; MAX_INLINE_BYTES], ProtocolError::InlineTooLarge),
        ] {
            assert_eq!(decode(input), Err(error));
        }
    }

    #[test]
    fn a_declared_length_allocates_nothing() {
        let (mut decoder, mut input) = (Decoder::default(), BytesMut::from("*1000000\r\n$16000000\r\nab"));
        assert_eq!(decoder.decode(&mut input, true), Ok(None));
        assert_eq!(decoder.memory(), 2);
    }

    #[test]
    fn the_limits_are_lower_before_authentication() {
        let decode = |input: &str| Decoder::default().decode(&mut input.into(), false);
        assert_eq!(decode("*11\r\n"), Err(ProtocolError::UnauthenticatedCount));
        assert_eq!(decode("*1\r\n$20000\r\n"), Err(ProtocolError::UnauthenticatedLength));
    }
}
