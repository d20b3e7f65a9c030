//! The entry point for fuzz tests. It panics if a decoder gives an inconsistent result.

use elastickv_store::record;

use crate::api::{SqsParameters, new_message};
use crate::attributes::QueueAttributes;
use crate::message::is_allowed;
use crate::{Message, query};

/// The input is the body of a request: JSON if it begins with a brace, and a form otherwise.
pub fn request(input: &[u8]) {
    let is_json = input.starts_with(b"{");
    let json = if is_json { serde_json::from_slice(input).ok() } else { query::parse([b"", input]).ok() };
    let Some(json) = json else { return };
    if let Some(Ok(given)) = json.get("Attributes").cloned().map(serde_json::from_value)
        && let Ok(parsed) = QueueAttributes::parse("q.fifo", given)
    {
        assert_eq!(QueueAttributes::parse("q.fifo", parsed.0.clone()).as_ref(), Ok(&parsed));
        drop(QueueAttributes::defaults("q.fifo").apply(&parsed));
    }
    let Ok(mut parameters) = SqsParameters::new(json) else { return };
    for entry in std::mem::take(&mut parameters.entries).into_iter().chain([parameters]) {
        let xml = match new_message(entry, input.len().is_multiple_of(2)) {
            Ok((new, digests)) => {
                assert_eq!(record::decode::<Message>(&record::encode(&new.message)), Ok(new.message));
                query::response("SendMessage", &digests, "")
            }
            Err(error) => query::error_response(&error, ""),
        };
        assert!(xml.chars().all(is_allowed) && xml.matches('<').count() == xml.matches('>').count());
    }
}
