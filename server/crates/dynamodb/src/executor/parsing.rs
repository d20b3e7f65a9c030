//! Limits the memory of parsed requests. JSON with many small objects needs a hundred times its size.

use std::sync::Arc;

use elastickv_sys::task;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::Json;
use crate::error::{Error, Result};

const BUDGET_BYTES: u32 = 512 << 20;
/// The memory per JSON object: the first node of its B-tree.
const OBJECT_BYTES: usize = 640;
/// The memory per element of an array or object, including the unused capacity.
const ELEMENT_BYTES: usize = 128;
/// Up to this estimated size, a request is parsed directly. A larger request would block other async tasks.
const QUICK_BYTES: u32 = 1 << 20;
/// Smaller requests need no budget, so they never wait behind large ones.
const FREE_BYTES: u32 = 64 << 10;

#[derive(Debug)]
pub struct Parser(Arc<Semaphore>);

pub struct ParsedBody {
    pub json: Json,
    _charge: Option<OwnedSemaphorePermit>,
}

impl Default for Parser {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_BYTES as usize)))
    }
}

impl Parser {
    /// Waits until other requests have released enough memory.
    pub async fn parse(&self, body: &[u8]) -> Result<ParsedBody> {
        let needed = u32::try_from(parsed_size(body)).ok().filter(|needed| *needed <= BUDGET_BYTES);
        let needed = needed.ok_or_else(|| Error::validation("The request has too many values; split it"))?;
        let charge =
            if needed > FREE_BYTES { self.0.clone().acquire_many_owned(needed).await.ok() } else { None };
        let parse = || serde_json::from_slice(body).map_err(|_| Error::serialization(""));
        let json = if needed <= QUICK_BYTES { parse() } else { task::in_place(parse) }?;
        Ok(ParsedBody { json, _charge: charge })
    }
}

/// Estimates the memory of the parsed JSON tree.
fn parsed_size(body: &[u8]) -> usize {
    let (mut size, mut is_in_string, mut bytes) = (body.len(), false, body.iter());
    while let Some(byte) = bytes.next() {
        match (byte, is_in_string) {
            (b'"', _) => is_in_string = !is_in_string,
            (b'\\', true) => _ = bytes.next(),
            (b'{', false) => size += OBJECT_BYTES,
            (b'[' | b',', false) => size += ELEMENT_BYTES,
            _ => {}
        }
    }
    size
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_the_structure_of_a_body_counts_against_the_budget() {
        let (parser, objects) = (Parser::default(), r#"{\"\":0},"#.repeat(1 << 20));
        assert!(parser.parse(format!(r#"["{objects}"]"#).as_bytes()).await.is_ok());
        let refusal = parser.parse(format!("[{}0]", objects.replace('\\', "")).as_bytes()).await.err();
        assert_eq!(refusal.unwrap().message, "The request has too many values; split it");
    }

    #[tokio::test]
    async fn a_request_waits_for_the_memory_of_another_request() {
        let (parser, body) = (Parser::default(), format!("[{}0]", "{},".repeat(400_000)));
        let first = parser.parse(body.as_bytes()).await;
        assert!(parser.parse(body.as_bytes()).now_or_never().is_none());
        drop(first);
        assert!(parser.parse(body.as_bytes()).await.is_ok());
    }
}
