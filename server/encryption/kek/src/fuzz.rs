//! Fuzz targets: the parsers for KEK URIs and for keys must never panic, whatever the input.

use crate::{KekUri, environment};

/// Parses `data` as a KEK URI. A valid URI must round-trip.
pub fn uri(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    match text.parse::<KekUri>() {
        Ok(uri) => assert_eq!(uri.to_string().parse(), Ok(uri), "the URI does not round-trip"),
        Err(error) => {
            assert!(!leaks(text, &format!("{error} {error:?}")), "an error repeats the invalid input")
        }
    }
}

/// Parses `data` as a key from the environment.
pub fn key_text(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if environment::parse(text).is_ok() {
        assert!((43..=64).contains(&text.trim().len()), "a key of {} characters was accepted", text.len());
    }
}

/// Whether a message quotes the input. Short matches are ignored, because they can occur by chance.
fn leaks(text: &str, message: &str) -> bool {
    const MIN_LEAK_BYTES: usize = 12;
    let substrings =
        text.char_indices().filter_map(|(at, _)| text.get(at..).and_then(|rest| rest.get(..MIN_LEAK_BYTES)));
    substrings.into_iter().any(|substring| message.contains(substring))
}
