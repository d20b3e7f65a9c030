//! Normalize transcripts, so that two runs of the same command compare equal.
//!
//! Values that change between runs are replaced with placeholders. The lines of an error keep their order. Table rows
//! are compared in any order, because they are sorted by random ids. Other text is compared word by word, because line
//! breaks depend on the length of the values.

use super::placeholders;

/// Pairs of table cells that are treated as equal, because they vary between runs. A paused or cancelled job may
/// briefly still show the phase `rows`. Any voter may be the leader. The first cell is replaced with the second.
const EQUIVALENT: [(&str, &str); 3] = [("paused", "rows"), ("cancelled", "rows"), ("leader", "voter")];

const COLUMN_SEPARATOR: &str = "  ";

const PROMPT: &str = "$ elastickv-admin ";

/// Normalize each command of a transcript with its output.
pub fn transcript(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines.chunk_by(|_, next| !next.starts_with(PROMPT)).map(normalize_command).collect()
}

fn normalize_command(lines: &[&str]) -> String {
    let (command_line, rest) = lines.split_first().unwrap_or((&"", &[]));
    let rest = rest.join("\n");
    let (body, status) = rest.rsplit_once("exit status ").unwrap_or((&rest, ""));
    format!("{}{}\nexit status {}\n", placeholders::text(command_line), normalize_output(body), status.trim())
}

fn normalize_output(body: &str) -> String {
    let plain = placeholders::text(body);
    let error = plain.find("error EK-").unwrap_or(plain.len());
    let (result, error) = plain.split_at(error);
    let (rows, texts): (Vec<&str>, Vec<&str>) = result
        .lines()
        .filter(|line| !is_found_in_background(line))
        .partition(|line| line.contains(COLUMN_SEPARATOR));
    let text = texts.join(" ").replace(", stored files", "");
    let words = text.split_whitespace();
    let rows = rows.into_iter().map(with_canonical_values);
    let mut result: Vec<String> = rows.chain(words.map(str::to_owned)).collect();
    result.sort_unstable();
    result.dedup();
    result.join("\n") + "\n" + error
}

/// The first scrub, a test of a link, or the first answer to a new leader may come before or after a command.
fn is_found_in_background(line: &str) -> bool {
    let is_about_link =
        line.contains("although this command can") || line.contains("has not confirmed its log");
    line.starts_with("Not checked: stored files") || (line.starts_with("! ") && is_about_link)
}

/// Replace equivalent values in a table row.
fn with_canonical_values(row: &str) -> String {
    let cells = row.split(COLUMN_SEPARATOR).map(|cell| {
        EQUIVALENT.iter().find(|(variant, _)| cell == *variant).map_or(cell, |(_, canonical)| *canonical)
    });
    cells.collect::<Vec<_>>().join(COLUMN_SEPARATOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT_OUTPUT: &str = "\
$ elastickv-admin cluster status
Cluster test  leader n1  09:14:03Z
NODE  APPLIED  SEEN
n1        184  0.1s
n2        184  0.0s
exit status 0
";

    fn differ(from: &str, to: &str) -> bool {
        transcript(TEXT_OUTPUT) != transcript(&TEXT_OUTPUT.replace(from, to))
    }

    #[test]
    fn values_that_vary_between_runs_are_ignored() {
        assert!(!differ("09:14:03Z", "10:00:59Z"));
        assert!(!differ("184", "1843"));
        assert!(!differ("n1        184  0.1s\nn2        184  0.0s", "n2  9  3ms\nn1  9  12s"));
        let at = |word: &str| TEXT_OUTPUT.replace("n1        184", &format!("n1        {word}"));
        assert_eq!(transcript(&at("paused")), transcript(&at("rows")));
        assert_ne!(transcript(&at("done")), transcript(&at("rows")));
    }

    #[test]
    fn other_text_is_compared() {
        assert!(differ("APPLIED", "INDEX"));
        assert!(differ("NODE  APPLIED", "APPLIED  NODE"));
        assert!(differ("n2        184  0.0s\n", ""));
        assert!(differ("n2        184", "n2        -"));
        assert!(differ("leader n1", "leads n1"));
        assert!(differ("exit status 0", "exit status 1"));
    }

    #[test]
    fn line_breaks_are_ignored() {
        let normalized =
            |text: &str| transcript(&format!("$ elastickv-admin doctor\n{text}\nexit status 0\n"));
        assert_eq!(
            normalized("n3 was heard from 12s\nago, says n1"),
            normalized("n3 was heard from\n1.5s ago, says n1")
        );
        assert_ne!(
            normalized("n3 was heard from 12s\nago, says n1"),
            normalized("n3 was seen\n1.5s ago, says n1")
        );
    }

    #[test]
    fn the_lines_of_an_error_are_compared_in_order() {
        let block = "$ elastickv-admin version\nerror EK-0001: no\n  try  b\n  read  a\nexit status 2\n";
        let reordered = block.replace("  try  b\n  read  a\n", "  read  a\n  try  b\n");
        assert_ne!(transcript(block), transcript(&reordered));
    }
}
