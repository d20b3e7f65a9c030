//! Replies, and their encoding in RESP2 and RESP3.

use std::borrow::Cow;
use std::fmt::{Display, Write};

use bytes::{Bytes, BytesMut};
use elastickv_store::{ErrorKind, StoreError};

use crate::number::format_float;

/// The version of Redis whose commands and replies this server implements.
pub const REDIS_VERSION: &str = "7.4.0";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

impl Protocol {
    pub fn version(self) -> u8 {
        if self == Self::Resp3 { 3 } else { 2 }
    }
}

/// A reply in the types of RESP3. The encoder converts it for RESP2 clients.
#[derive(Clone, PartialEq)]
#[cfg_attr(test, derive(Debug))]
pub enum Reply {
    Status(Cow<'static, str>),
    /// The text starts with an error code, such as `ERR`.
    Error(Cow<'static, str>),
    Integer(i64),
    Bulk(Bytes),
    /// In RESP2, a null bulk string.
    Null,
    /// In RESP2, a null array.
    NullArray,
    Double(f64),
    Boolean(bool),
    BigNumber(Bytes),
    /// A format of three letters, such as `txt`, and a text.
    Verbatim([u8; 3], Bytes),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    Push(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
    /// In RESP3, an array of arrays with two elements. In RESP2, a flat array.
    Pairs(Vec<(Reply, Reply)>),
}

/// Replies contain user data, so only tests can print them.
#[cfg(not(test))]
impl std::fmt::Debug for Reply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Reply")
    }
}

impl Reply {
    pub const OK: Reply = Reply::Status(Cow::Borrowed("OK"));

    pub fn status(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Status(text.into())
    }

    pub fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Error(text.into())
    }

    pub fn array<T: Into<Reply>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::Array(items.into_iter().map(Into::into).collect())
    }

    /// Stops at the first error.
    pub fn try_array<T: Into<Reply>, E>(items: impl IntoIterator<Item = Result<T, E>>) -> Result<Self, E> {
        items.into_iter().map(|item| item.map(Into::into)).collect::<Result<_, _>>().map(Self::Array)
    }

    pub fn map<K: Into<Reply>, V: Into<Reply>>(pairs: impl IntoIterator<Item = (K, V)>) -> Self {
        Self::Map(pairs.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }

    /// Uses the error codes for which Redis clients have their own handling, such as a retry.
    pub fn from_store_error(error: &StoreError) -> Self {
        let code = match error.kind() {
            _ if matches!(error, StoreError::ReadTimedOut(_)) => "ERR",
            ErrorKind::Unavailable => "CLUSTERDOWN",
            ErrorKind::Conflict | ErrorKind::Locked | ErrorKind::Busy => "TRYAGAIN",
            ErrorKind::StorageFull | ErrorKind::OverQuota => "OOM",
            ErrorKind::Denied => "NOPERM",
            ErrorKind::OutcomeUnknown | ErrorKind::Invalid | ErrorKind::Damaged => "ERR",
        };
        Self::error(format!("{code} {error}"))
    }

    /// The approximate size of the encoded reply.
    pub fn size(&self) -> usize {
        const HEADER_BYTES: usize = 8;
        HEADER_BYTES
            + match self {
                Self::Status(text) | Self::Error(text) => text.len(),
                Self::Bulk(bytes) | Self::BigNumber(bytes) | Self::Verbatim(_, bytes) => bytes.len(),
                Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                    items.iter().map(Self::size).sum()
                }
                Self::Map(pairs) | Self::Pairs(pairs) => pairs.iter().map(|(a, b)| a.size() + b.size()).sum(),
                Self::Integer(_) | Self::Double(_) => HEADER_BYTES,
                Self::Null | Self::NullArray | Self::Boolean(_) => 0,
            }
    }

    pub fn to_bytes(&self, protocol: Protocol) -> Bytes {
        let mut out = BytesMut::with_capacity(self.size() + 8);
        self.encode(protocol, &mut out);
        out.freeze()
    }

    pub fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        let resp3 = protocol == Protocol::Resp3;
        match self {
            Self::Status(text) => put_line(out, '+', single_line(text)),
            Self::Error(text) => put_line(out, '-', single_line(text)),
            Self::Integer(number) => put_line(out, ':', number),
            Self::Null | Self::NullArray if resp3 => put_line(out, '_', ""),
            Self::Null => put_line(out, '$', -1),
            Self::NullArray => put_line(out, '*', -1),
            Self::Double(number) if resp3 => put_line(out, ',', format_float(*number)),
            Self::Double(number) => put_string(out, '$', &[format_float(*number).as_bytes()]),
            Self::Boolean(value) if resp3 => put_line(out, '#', if *value { 't' } else { 'f' }),
            Self::Boolean(value) => put_line(out, ':', u8::from(*value)),
            Self::BigNumber(digits) if resp3 => {
                put_line(out, '(', single_line(&String::from_utf8_lossy(digits)))
            }
            Self::Verbatim(format, text) if resp3 => put_string(out, '=', &[format, b":", text]),
            Self::Bulk(bytes) | Self::BigNumber(bytes) | Self::Verbatim(_, bytes) => {
                put_string(out, '$', &[bytes])
            }
            Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                let marker = match self {
                    Self::Set(_) if resp3 => '~',
                    Self::Push(_) if resp3 => '>',
                    _ => '*',
                };
                put_line(out, marker, items.len());
                items.iter().for_each(|item| item.encode(protocol, out));
            }
            Self::Map(pairs) | Self::Pairs(pairs) => {
                let nested = resp3 && matches!(self, Self::Pairs(_));
                match (resp3, nested) {
                    (false, _) => put_line(out, '*', pairs.len() * 2),
                    (true, false) => put_line(out, '%', pairs.len()),
                    (true, true) => put_line(out, '*', pairs.len()),
                }
                for (first, second) in pairs {
                    if nested {
                        put_line(out, '*', 2);
                    }
                    first.encode(protocol, out);
                    second.encode(protocol, out);
                }
            }
        }
    }
}

pub fn put_line(out: &mut BytesMut, marker: char, text: impl Display) {
    // Writing to memory cannot fail.
    let _ = write!(out, "{marker}{text}\r\n");
}

fn put_string(out: &mut BytesMut, marker: char, parts: &[&[u8]]) {
    put_line(out, marker, parts.iter().map(|part| part.len()).sum::<usize>());
    parts.iter().for_each(|part| out.extend_from_slice(part));
    out.extend_from_slice(b"\r\n");
}

/// A line break in the text would end the reply early, and the client would read the rest as another reply.
fn single_line(text: &str) -> Cow<'_, str> {
    if text.contains(['\r', '\n']) { text.replace(['\r', '\n'], " ").into() } else { text.into() }
}

macro_rules! reply_from {
    ($($source:ty => |$value:ident| $reply:expr),+ $(,)?) => {
        $(impl From<$source> for Reply {
            fn from($value: $source) -> Self {
                $reply
            }
        })+
    };
}

reply_from! {
    Bytes => |bytes| Reply::Bulk(bytes),
    Vec<u8> => |bytes| Reply::Bulk(bytes.into()),
    String => |text| Reply::Bulk(text.into()),
    &'static str => |text| Reply::Bulk(text.into()),
    i64 => |number| Reply::Integer(number),
    u64 => |number| Reply::Integer(number.try_into().unwrap_or(i64::MAX)),
    usize => |number| Reply::from(number as u64),
    // Commands answer with 0 or 1. Only scripts use RESP3 booleans.
    bool => |value| Reply::Integer(value.into()),
    f64 => |number| Reply::Double(number),
}

impl<T: Into<Reply>> From<Option<T>> for Reply {
    fn from(value: Option<T>) -> Self {
        value.map_or(Reply::Null, Into::into)
    }
}
