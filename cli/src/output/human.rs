//! Renders a table as text.

use unicode_width::UnicodeWidthStr;

pub use super::layout::Rendered;
use super::layout::{ColumnSelection, lay_out, short, wrap};
use super::{Block, Cell, Table, Theme};

pub fn render(table: &Table, theme: &Theme, selection: ColumnSelection) -> Rendered {
    let mut text = String::new();
    let mut hidden = Vec::new();
    for block in &table.blocks {
        match block {
            Block::Line(cell) => text.push_str(&line(cell, theme)),
            Block::Grid(grid) => {
                let rendered = lay_out(grid, theme, selection);
                text.push_str(&rendered.text);
                hidden.extend(rendered.hidden);
            }
        }
    }
    Rendered { text, hidden }
}

/// The default output of `-o short`.
pub fn render_short(table: &Table) -> String {
    let grids = table.blocks.iter().filter_map(|block| match block {
        Block::Grid(grid) => Some(short(grid)),
        Block::Line(_) => None,
    });
    grids.collect()
}

const PHRASE_SEPARATOR: &str = "   ";

const COMMAND_PREFIXES: [&str; 2] = ["elastickv-admin ", "elastickv --"];

fn line(cell: &Cell, theme: &Theme) -> String {
    let text = theme.transliterate(&cell.text);
    let parts = match theme.width {
        Some(columns) => fill(&text, columns),
        None => vec![text],
    };
    let painted: Vec<String> = parts.iter().map(|part| theme.paint(cell.tone, part)).collect();
    painted.join("\n") + "\n"
}

/// Wraps a line. Breaks are made at `PHRASE_SEPARATOR` if possible, and otherwise between words. A shell command is
/// never broken, so that the user can copy it.
fn fill(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for phrase in text.split(PHRASE_SEPARATOR) {
        match lines.last_mut() {
            Some(line) if line.width() + PHRASE_SEPARATOR.len() + phrase.width() <= columns => {
                line.push_str(PHRASE_SEPARATOR);
                line.push_str(phrase);
            }
            _ if phrase.width() <= columns => lines.push(phrase.to_owned()),
            _ => {
                let command_start = COMMAND_PREFIXES.iter().filter_map(|prefix| phrase.find(prefix)).min();
                let (words, command) = phrase.split_at(command_start.unwrap_or(phrase.len()));
                let (indent, words) = words.split_at(words.len() - words.trim_start().len());
                let wrapped = wrap(words, columns.saturating_sub(indent.len()).max(1));
                lines.extend(
                    wrapped.iter().filter(|line| !line.is_empty()).map(|line| format!("{indent}{line}")),
                );
                lines.extend((!command.is_empty()).then(|| command.to_owned()));
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_wrapping_never_splits_a_command() {
        let command = "elastickv-admin encryption resync-sidecar --data-dir /var/lib/elastickv/n1";
        let filled = fill(&format!("- try: when it is stopped: {command}   # then start it"), 40);
        assert_eq!(filled, ["- try: when it is stopped:", command, "# then start it"]);
        assert_eq!(fill(command, 40), [command]);
        assert_eq!(fill("- try: elastickv-admin doctor", 40), ["- try: elastickv-admin doctor"]);
        assert_eq!(fill("one two three", 8), ["one two", "three"]);
    }
}
