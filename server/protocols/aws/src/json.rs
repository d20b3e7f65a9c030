//! Limits the memory of parsed requests. JSON with many small objects needs a hundred times its size.

use elastickv_store::{MemoryBudget, MemoryCharge, MemoryExhausted};
use elastickv_sys::task;

const MAX_PARSED_BYTES: usize = 512 << 20;
/// The memory per JSON object: the first node of its B-tree.
const OBJECT_BYTES: usize = 640;
/// The memory per element of an array or object, including the unused capacity.
const ELEMENT_BYTES: usize = 128;
/// Up to this estimated size, a request is parsed directly. A larger request would block other async tasks.
const QUICK_BYTES: usize = 1 << 20;

#[derive(derive_more::Debug)]
#[debug("ParsedBody")]
pub struct ParsedBody {
    pub json: serde_json::Value,
    _charge: MemoryCharge,
}

#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error("The request is not valid JSON")]
    Invalid,
    #[error("The request has too many values; split it")]
    TooManyValues,
    #[error(transparent)]
    NoMemory(#[from] MemoryExhausted),
}

pub fn parse_json(body: &[u8], memory: &MemoryBudget) -> Result<ParsedBody, ParseError> {
    let needed = parsed_size(body);
    if needed > MAX_PARSED_BYTES {
        return Err(ParseError::TooManyValues);
    }
    let charge = memory.new_account().reserve(needed)?;
    let parse = || serde_json::from_slice(body).map_err(|_| ParseError::Invalid);
    let json = if needed <= QUICK_BYTES { parse() } else { task::in_place(parse) }?;
    Ok(ParsedBody { json, _charge: charge })
}

/// Estimates the memory of the parsed JSON tree.
fn parsed_size(body: &[u8]) -> usize {
    let mut size = body.len();
    let mut is_in_string = false;
    let mut bytes = body.iter();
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
    use super::*;

    #[test]
    fn only_the_structure_of_a_body_counts_against_the_limit() {
        let memory = MemoryBudget::new(1 << 30);
        let objects = r#"{\"\":0},"#.repeat(1 << 20);
        assert!(parse_json(format!(r#"["{objects}"]"#).as_bytes(), &memory).is_ok());
        let refusal = parse_json(format!("[{}0]", objects.replace('\\', "")).as_bytes(), &memory).err();
        assert!(matches!(refusal, Some(ParseError::TooManyValues)));
    }

    #[test]
    fn a_parsed_request_counts_against_the_budget() {
        let memory = MemoryBudget::new(16 << 20);
        let body = format!("[{}0]", "{},".repeat(10_000));
        let first = parse_json(body.as_bytes(), &memory).unwrap();
        let larger = format!("[{body},{body}]");
        assert!(matches!(parse_json(larger.as_bytes(), &memory), Err(ParseError::NoMemory(_))));
        drop(first);
        assert_eq!(memory.statistics().used, 0);
    }
}
