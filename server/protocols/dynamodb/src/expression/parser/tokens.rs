//! Splits an expression into tokens.

use crate::expression::placeholders::is_word_character;

const KEYWORDS: [&str; 9] = ["AND", "OR", "NOT", "BETWEEN", "IN", "SET", "REMOVE", "ADD", "DELETE"];
/// The first match wins, so `<=` must come before `<`.
const SYMBOLS: [&str; 14] = ["<>", "<=", ">=", "<", ">", "=", "+", "-", "(", ")", "[", "]", ".", ","];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenKind {
    /// A symbol, or a keyword in upper case.
    Fixed(&'static str),
    /// The name of an attribute or of a function.
    Word,
    NamePlaceholder,
    ValuePlaceholder,
    ListIndex,
    /// One character that starts no token.
    Invalid,
}

#[derive(Clone, Copy)]
pub(super) struct ExpressionToken<'a> {
    pub kind: TokenKind,
    pub text: &'a str,
    /// The position in the expression, in bytes.
    pub start: usize,
}

pub(super) fn tokenize(source: &str) -> Vec<ExpressionToken<'_>> {
    let mut tokens = Vec::<ExpressionToken<'_>>::new();
    let mut rest = source;
    loop {
        rest = rest.trim_start_matches(|character: char| character.is_ascii() && character.is_whitespace());
        let is_in_brackets = tokens.last().is_some_and(|token| token.text == "[");
        let Some((kind, length)) = first_token(rest, is_in_brackets) else { return tokens };
        let Some((text, after)) = rest.split_at_checked(length) else { return tokens };
        tokens.push(ExpressionToken { kind, text, start: source.len() - rest.len() });
        rest = after;
    }
}

/// Returns the kind and the length, or `None` if `text` is empty.
fn first_token(text: &str, is_in_brackets: bool) -> Option<(TokenKind, usize)> {
    let first = text.chars().next()?;
    let length =
        |continues: fn(char) -> bool| 1 + text.chars().skip(1).take_while(|next| continues(*next)).count();
    let word_length = || length(is_word_character);
    Some(match first {
        '#' if word_length() > 1 => (TokenKind::NamePlaceholder, word_length()),
        ':' if word_length() > 1 => (TokenKind::ValuePlaceholder, word_length()),
        '0' if is_in_brackets => (TokenKind::ListIndex, 1),
        '1'..='9' if is_in_brackets => (TokenKind::ListIndex, length(|next| next.is_ascii_digit())),
        'a'..='z' | 'A'..='Z' | '_' => {
            let word = text.get(..word_length())?;
            let keyword = KEYWORDS.into_iter().find(|keyword| keyword.eq_ignore_ascii_case(word));
            (keyword.map_or(TokenKind::Word, TokenKind::Fixed), word.len())
        }
        _ => match SYMBOLS.into_iter().find(|symbol| text.starts_with(symbol)) {
            Some(symbol) => (TokenKind::Fixed(symbol), symbol.len()),
            None => (TokenKind::Invalid, first.len_utf8()),
        },
    })
}

/// Whether a pair of parentheses contains nothing but another pair, as in `((a = b))`.
pub(super) fn has_redundant_parentheses(tokens: &[ExpressionToken<'_>]) -> bool {
    let mut open = Vec::new();
    let mut last_pair = None;
    for (position, token) in tokens.iter().enumerate() {
        if token.text == "(" {
            open.push(position);
        } else if token.text == ")"
            && let Some(start) = open.pop()
        {
            if last_pair == Some((start + 1, position - 1)) {
                return true;
            }
            last_pair = Some((start, position));
        }
    }
    false
}
