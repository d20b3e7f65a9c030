//! Glob patterns, as in `KEYS` and `PSUBSCRIBE`: `*`, `?`, `[a-z]`, `[^a-z]`, and `\` to escape a byte.

use std::cell::Cell;

use bytes::Bytes;

use crate::error::{CommandError, Result};

const MAX_PATTERN_BYTES: usize = 1024;
/// The budget of a [`Matcher`]. A step compares one byte of the pattern with one byte of a text.
const INITIAL_STEPS: usize = 256 << 10;
const STEPS_PER_TEXT_BYTE: usize = 32;

/// Matches a pattern against texts of any length. The total time is at most proportional to the size of the texts.
#[derive(derive_more::Debug)]
#[debug("Matcher")]
pub struct Matcher {
    pattern: Bytes,
    steps_left: Cell<usize>,
}

impl Matcher {
    pub fn new(pattern: Bytes) -> Result<Self> {
        check_length(pattern.len())?;
        Ok(Self { pattern, steps_left: Cell::new(INITIAL_STEPS) })
    }

    pub fn matches(&self, text: &[u8]) -> Result<bool> {
        let mut steps = self.steps_left.get().saturating_add((text.len() + 1) * STEPS_PER_TEXT_BYTE);
        let outcome = matches_within(&self.pattern, text, &mut steps);
        self.steps_left.set(steps);
        outcome.ok_or(CommandError::fixed("ERR the pattern takes too long to match; use a simpler pattern"))
    }

    /// Returns the items whose names match.
    pub fn filter<T, N: AsRef<[u8]>>(&self, items: Vec<T>, name: impl Fn(&T) -> N) -> Result<Vec<T>> {
        let select = |item| self.matches(name(&item).as_ref()).map(|is_match| is_match.then_some(item));
        items.into_iter().map(select).filter_map(Result::transpose).collect()
    }

    /// Every text that matches starts with these bytes.
    pub fn prefix(&self) -> Bytes {
        literal_prefix(&self.pattern)
    }
}

pub fn check_length(pattern_bytes: usize) -> Result<()> {
    let too_long = CommandError::fixed("ERR the pattern is longer than 1 KiB");
    (pattern_bytes <= MAX_PATTERN_BYTES).ok_or(too_long)
}

/// In the worst case, the time is proportional to the product of both lengths. The caller must limit both.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let mut steps = usize::MAX;
    matches_within(pattern, text, &mut steps) == Some(true)
}

/// Returns `None` if the steps run out.
fn matches_within(mut pattern: &[u8], mut text: &[u8], steps: &mut usize) -> Option<bool> {
    // After a mismatch, it is enough to let the latest star match one more byte.
    let mut latest_star = None;
    loop {
        match (pattern, text) {
            ([], []) | ([b'*'], _) => return Some(true),
            ([b'*', rest @ ..], _) => {
                pattern = rest;
                latest_star = Some((pattern, text));
            }
            (_, []) => return Some(false),
            (_, [byte, remaining_text @ ..]) => {
                let (is_match, rest) = match_byte(pattern, *byte);
                *steps = steps.checked_sub(pattern.len() - rest.len())?;
                match (is_match, latest_star) {
                    (true, _) => (pattern, text) = (rest, remaining_text),
                    (false, Some((after_star, [_, later_text @ ..]))) => {
                        (pattern, text) = (after_star, later_text);
                        latest_star = Some((pattern, text));
                    }
                    (false, _) => return Some(false),
                }
            }
        }
    }
}

fn literal_prefix(mut pattern: &[u8]) -> Bytes {
    let literals = std::iter::from_fn(|| match pattern {
        [] | [b'*' | b'?' | b'[', ..] => None,
        [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
            pattern = rest;
            Some(*byte)
        }
    });
    literals.collect()
}

/// Returns whether the first element of the pattern matches the byte, and the pattern after that element.
fn match_byte(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    match pattern {
        [] => (false, pattern),
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', class @ ..] => {
            let (is_member, rest) = match_class(class, byte);
            (!is_member, rest)
        }
        [b'[', class @ ..] => match_class(class, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    }
}

/// Returns whether the class contains the byte, and the pattern after the class. The final `]` is optional.
fn match_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_member = false;
    loop {
        let (first, last, rest) = match class {
            [b']', rest @ ..] | rest @ [] => return (is_member, rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [first, b'-', last, rest @ ..] => (first.min(last), first.max(last), rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_member |= (*first..=*last).contains(&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_element_matches_as_in_redis() {
        for (pattern, matching, other) in [
            ("", "", "a"),
            ("h?llo", "hallo", "hllo"),
            ("h*l*o", "helolo", "helol"),
            ("a**", "a", "ba"),
            ("[ae]", "e", "b"),
            ("[^e]", "a", "e"),
            ("[c-a]", "b", "d"),
            (r"[\]]", "]", r"\"),
            ("[ab", "b", "["),
            (r"\*", "*", "a"),
            (r"a\", r"a\", "a"),
        ] {
            assert!(matches(pattern.as_bytes(), matching.as_bytes()), "{pattern} {matching}");
            assert!(!matches(pattern.as_bytes(), other.as_bytes()), "{pattern} {other}");
            assert!(matching.as_bytes().starts_with(&literal_prefix(pattern.as_bytes())), "{pattern}");
        }
    }

    #[test]
    fn many_stars_need_neither_exponential_time_nor_recursion() {
        assert!(!matches(("a*".repeat(100_000) + "b").as_bytes(), &[b'a'; 200_000]));
    }

    #[test]
    fn a_matcher_refuses_long_patterns_and_quadratic_work() {
        let matcher = |class_bytes| Matcher::new(format!("*[{}]", "b".repeat(class_bytes)).into());
        assert!(matcher(MAX_PATTERN_BYTES).is_err());
        let long_text = vec![b'a'; 1 << 20];
        assert!(!matcher(10).unwrap().matches(&long_text).unwrap());
        assert!(matcher(1000).unwrap().matches(b"aab").unwrap());
        assert!(matcher(1000).unwrap().matches(&long_text).is_err());
    }

    #[test]
    fn the_prefix_ends_at_the_first_wildcard() {
        assert_eq!(literal_prefix(br"user\*:[0-9]x"), "user*:");
    }
}
