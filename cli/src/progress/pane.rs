//! The area of the terminal in which progress is drawn.
//!
//! After each drawing, the cursor returns to the start of the area. The next drawing overwrites the area and clears
//! everything below. This also removes an echoed `^C`, and any leftovers from a resize of the terminal.
//!
//! Line wrapping is disabled while drawing, because the terminal may have become narrower since its width was read. A
//! wrapped row would take an extra line, so the cursor would not move back far enough.

use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};

use indicatif::TermLike;
use terminal_size::{Height, Width, terminal_size_of};
use unicode_width::UnicodeWidthChar;

/// The size to assume if the terminal reports none.
const DEFAULT_SIZE: (u16, u16) = (80, 24);

const DISABLE_WRAP: &str = "\x1b[?7l";
const ENABLE_WRAP: &str = "\x1b[?7h";
const CLEAR_ROW: &str = "\x1b[K";
const CLEAR_BELOW: &str = "\x1b[J";

/// The terminal on standard error. The text between two calls of `flush` is one drawing.
#[derive(Debug, Default)]
pub struct Pane {
    drawing: Mutex<String>,
}

/// Returns the number of columns and rows.
pub fn size() -> (u16, u16) {
    terminal_size_of(io::stderr()).map_or(DEFAULT_SIZE, |(Width(columns), Height(rows))| (columns, rows))
}

/// Returns the terminal output for a drawing. In `drawing`, each row must be padded to `width`.
fn control_sequences(drawing: &str, width: usize) -> String {
    let rows = rows(drawing, width);
    let text: Vec<String> = rows.iter().map(|row| row.trim_end().to_owned() + CLEAR_ROW).collect();
    let back = match rows.len() {
        0 | 1 => "\r".to_owned(),
        count => format!("\r\x1b[{}A", count - 1),
    };
    format!("{DISABLE_WRAP}\r{}{CLEAR_BELOW}{back}{ENABLE_WRAP}", text.join("\r\n"))
}

fn rows(drawing: &str, width: usize) -> Vec<String> {
    let mut rows: Vec<(String, usize)> = Vec::new();
    for character in drawing.chars() {
        let Some(character_width) = character.width() else { continue };
        match rows.last_mut() {
            Some((row, row_width)) if *row_width + character_width <= width => {
                row.push(character);
                *row_width += character_width;
            }
            _ => rows.push((character.into(), character_width)),
        }
    }
    rows.into_iter().map(|(row, _)| row).collect()
}

impl TermLike for Pane {
    fn width(&self) -> u16 {
        size().0.max(1)
    }

    fn height(&self) -> u16 {
        size().1.max(1)
    }

    // These methods do nothing, because `flush` moves the cursor and clears the area.

    fn move_cursor_up(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn move_cursor_down(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn move_cursor_right(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn move_cursor_left(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn clear_line(&self) -> io::Result<()> {
        Ok(())
    }

    fn write_line(&self, text: &str) -> io::Result<()> {
        let width = usize::from(self.width());
        self.write_str(&format!("{text:<width$}"))
    }

    fn write_str(&self, text: &str) -> io::Result<()> {
        self.drawing.lock().unwrap_or_else(PoisonError::into_inner).push_str(text);
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        let drawing = std::mem::take(&mut *self.drawing.lock().unwrap_or_else(PoisonError::into_inner));
        let mut terminal = io::stderr().lock();
        // Use a single write, so that other output cannot interleave with the drawing.
        terminal.write_all(control_sequences(&drawing, usize::from(self.width())).as_bytes())?;
        terminal.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drawing_clears_old_text_and_moves_the_cursor_back_to_the_start() {
        let output = control_sequences("one   two   three ", 6);
        assert_eq!(output, "\x1b[?7l\rone\x1b[K\r\ntwo\x1b[K\r\nthree\x1b[K\x1b[J\r\x1b[2A\x1b[?7h");
        assert_eq!(control_sequences("", 6), "\x1b[?7l\r\x1b[J\r\x1b[?7h", "clears the area");
    }

    #[test]
    fn splits_rows_by_display_width() {
        assert_eq!(rows("ab\u{7}cdef", 3), ["abc", "def"]);
        assert_eq!(rows("a日本 語", 3), ["a日", "本 ", "語"]);
    }
}
