//! Removes possible secrets from a log line.
//!
//! The server never logs secrets, so this module is only an additional protection. It removes access tokens and each
//! word after "Bearer". It also removes hexadecimal strings of 32 bytes, which may be keys or hashes of tokens.

const LEFT_OUT: &str = "[left out]";
/// The length of 32 bytes in URL-safe Base64 without padding.
const TOKEN_LENGTH: usize = 43;
/// The length of 32 bytes in hexadecimal.
const HEX_KEY_LENGTH: usize = 64;

pub fn scrub(line: &str) -> String {
    let mut out = String::with_capacity(line.len());
    let (mut rest, mut is_bearer) = (line, false);
    while !rest.is_empty() {
        let end = rest.find(|letter| !is_word_character(letter)).unwrap_or(rest.len());
        let (word, behind) = rest.split_at(end);
        out.push_str(if is_secret(word) || (is_bearer && !word.is_empty()) { LEFT_OUT } else { word });
        if !word.is_empty() {
            is_bearer = word.eq_ignore_ascii_case("bearer");
        }
        let next = behind.find(is_word_character).unwrap_or(behind.len());
        let (between, after) = behind.split_at(next);
        out.push_str(between);
        rest = after;
    }
    out
}

fn is_word_character(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '-' || letter == '_'
}

fn is_secret(word: &str) -> bool {
    let is_hex = word.len() >= HEX_KEY_LENGTH && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let has = |kind: fn(&u8) -> bool| word.bytes().any(|byte| kind(&byte));
    // A name of a component or a metric can be as long as a token. But such a name has no capital letters.
    let is_random = has(u8::is_ascii_uppercase) && has(u8::is_ascii_lowercase) && has(u8::is_ascii_digit);
    is_hex || (word.len() == TOKEN_LENGTH && is_random)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_everything_that_looks_like_a_secret() {
        let token = "Zr3aQ0c9-_8kS1mXvB7nY2tLw5uE4oI6pD0fGhJqRsA";
        let key = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
        for (line, expected) in [
            (format!("who={token} did"), "who=[left out] did"),
            (format!("authorization: Bearer {token}"), "authorization: Bearer [left out]"),
            ("bearer abc, and more".to_owned(), "bearer [left out], and more"),
            (format!("sha256 \"{key}\""), "sha256 \"[left out]\""),
            (format!("{key}{key}"), "[left out]"),
        ] {
            assert_eq!(scrub(&line), expected);
        }
        let harmless =
            "INFO elastickv::boot: 0193f2c4-7a11-4be2-9d57-2f1f6c0a8e31 ключ=größer 9f86d081884c7d65";
        assert_eq!(scrub(harmless), harmless);
    }
}
