//! Replace values that change between runs: numbers, times, ids, and the spaces that align them.

/// The common prefix of the members' addresses in transcripts. A different member may answer in each run.
const MEMBER_ADDRESS_PREFIX: &str = "10.0.0.1";

/// The member name before these phrases is removed, because it differs between runs.
const AFTER_NAMES: [&str; 2] = [" leads", " ended with"];

/// Normalize all lines. Three or more spaces become two spaces, because column widths differ between runs.
pub fn text(output: &str) -> String {
    output.lines().map(|output_line| line(output_line) + "\n").collect()
}

fn line(output: &str) -> String {
    let words: Vec<String> = output.split(' ').map(word).collect();
    let mut line = words.join(" ");
    // A duration such as `1m 4s` may have only one part in another run. The number of listed ids can also differ.
    for (long, short) in [("   ", "  "), ("# #", "#"), ("#, #", "#")] {
        while line.contains(long) {
            line = line.replace(long, short);
        }
    }
    // Replace the characters of progress spinners.
    let line = line.replace(|character: char| ('\u{2800}'..='\u{28ff}').contains(&character), "*");
    let line = line.split("  ").map(normalize_cell).collect::<Vec<_>>().join("  ");
    without_names(&line).trim().split('[').map(normalize_bar).collect::<Vec<_>>().join("[")
}

/// Remove names that differ between runs. If several members or keys are equally valid, the output may name any of
/// them.
fn without_names(line: &str) -> String {
    let text = line.replace("raft key #", "storage key #").replace("raft DEK #", "storage DEK #");
    let names =
        ["n1", "n2", "n3"].iter().flat_map(|name| AFTER_NAMES.map(|what| (format!("{name}{what}"), what)));
    names.fold(text, |text, (from, to)| text.replace(&from, to))
}

/// Remove the text of a truncated cell, because its length depends on the other cells.
fn normalize_cell(text: &str) -> &str {
    if text.ends_with('…') { "…" } else { text }
}

/// Replace a progress bar with a placeholder.
fn normalize_bar(text: &str) -> String {
    let is_bar =
        |inside: &str| inside.len() > 3 && inside.chars().all(|character| "#>-█▉░".contains(character));
    match text.split_once(']') {
        Some((inside, rest)) if is_bar(inside) => format!("bar]{rest}"),
        _ => text.to_owned(),
    }
}

/// Normalize one word, which may include punctuation.
fn word(word: &str) -> String {
    let bare = word.trim_matches(['"', '\'', '(', ')', ',', ';', '.']);
    if is_time(bare) {
        return word.replace(bare, "<time>");
    }
    let mut plain = String::new();
    let mut token = String::new();
    for character in word.chars().chain(['\0']) {
        if character.is_ascii_alphanumeric() || "-._".contains(character) {
            token.push(character);
            continue;
        }
        plain.push_str(&replace_token(&token));
        token.clear();
        plain.push(character);
    }
    plain.pop();
    plain
}

fn replace_token(token: &str) -> String {
    let bare = token.trim_end_matches('.');
    let file_name_part = |part| if is_hex(part) { "#" } else { part };
    let kind = match bare {
        _ if is_uuid(bare) => "<uuid>",
        _ if shape(bare).starts_with("00000000T000000.000Z-") => "<backup>",
        _ if bare.starts_with(MEMBER_ADDRESS_PREFIX) => "<member>",
        _ if is_amount(bare) || is_hex(bare) => "#",
        "B" | "KiB" | "MiB" | "GiB" | "TiB" => "B",
        _ if shape(bare) == "0000-00-00" => "<date>",
        _ => return token.split('.').map(file_name_part).collect::<Vec<_>>().join("."),
    };
    kind.to_owned() + &token[bare.len()..]
}

fn is_uuid(token: &str) -> bool {
    token.len() == 36 && uuid::Uuid::try_parse(token).is_ok()
}

/// Whether a token is a number. The number may have a fraction and a unit of time.
fn is_amount(token: &str) -> bool {
    let bare = token.trim_end_matches(|character: char| character.is_ascii_lowercase());
    let unit = &token[bare.len()..];
    let digits = |part: &str| !part.is_empty() && part.chars().all(|character| character.is_ascii_digit());
    ["", "us", "ms", "s", "m", "h", "d"].contains(&unit)
        && bare.split('.').count() <= 3
        && bare.split('.').all(digits)
}

/// Whether a token is an id, a digest or a build id. Ordinary words are too short or contain letters after `f`.
fn is_hex(token: &str) -> bool {
    let digits = token.trim_prefix("0x");
    let long = token.len() > digits.len() || digits.len() >= 8;
    long && !digits.is_empty() && digits.chars().all(|character| character.is_ascii_hexdigit())
}

fn is_time(word: &str) -> bool {
    let shape = shape(word);
    shape.starts_with("0000-00-00T")
        || ["00:00", "00:00:00", "00:00:00Z", "00:00:00.000Z"].contains(&shape.as_str())
}

fn shape(word: &str) -> String {
    word.chars().map(|character| if character.is_ascii_digit() { '0' } else { character }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_vary_between_runs_are_replaced_and_words_are_kept() {
        assert_eq!(line("n1      12 KiB   0.3s"), "n1  # B  #");
        assert_eq!(line("key 305419896 (0x12345678), EK-1203."), "key # (#), EK-1203.");
        assert_eq!(line("at 2026-11-22T00:35:04.123Z, 09:14:03Z"), "at <time>, <time>");
        assert_eq!(line("id 01937a5e-0000-7000-8000-000000000001 n2*"), "id <uuid> n2*");
        assert_eq!(line("for 1m 4s"), line("for 12ms"));
        assert_eq!(line("n1  [####----]  63 %"), line("n1  [########]  9 %"));
        assert_eq!(line("n1  [█▉░░]  63 %"), line("n1  [████]  9 %"));
        assert_eq!(line("⠙ rewrite"), line("⠏ rewrite"));
        assert_eq!(line("n3  -  connection r…"), line("n3  -  connection refu…"));
        assert_eq!(line("the beginning of 12, 17"), line("the beginning of 12, 13, 17"));
        assert_eq!(line("10.0.0.11:50051: no"), line("10.0.0.13:50051: no"));
        assert_ne!(line("10.0.0.11:50051: no"), line("10.0.0.99:50051: no"));
        assert_eq!(line("n1 killed, n2 leads; encrypted"), line("n1 killed, n3 leads; encrypted"));
        assert_eq!(line("in f28e6baf117d45d4.building, n1.log"), "in #.building, n1.log");
        assert_eq!(line("a faded facade"), "a faded facade");
    }
}
