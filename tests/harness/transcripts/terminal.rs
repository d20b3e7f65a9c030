//! A simple terminal emulator that records what is on the screen. It has 80 columns unless it is resized.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::process::locked;
use crate::wait::{self, TIMEOUT};

const COLUMNS: u16 = 80;
pub const INTERRUPT: &str = "\x03";
pub const END_OF_INPUT: &str = "\x04";

const fn size(columns: u16) -> Winsize {
    Winsize { ws_row: 60, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}

/// The terminal after a program has ended.
#[derive(Debug)]
pub struct TerminalResult {
    pub screen: String,
    /// The program used escape sequences, for colours or to move the cursor.
    pub used_escapes: bool,
}

/// A program that runs on its own pseudo-terminal, so that a test can send Ctrl-C as a byte.
#[derive(Debug)]
pub struct Terminal {
    keyboard: OwnedFd,
    screen: Arc<Mutex<Screen>>,
    child: Child,
}

impl Terminal {
    /// Run a program. `prepare` sets its environment.
    pub fn run(line: &[String], prepare: impl FnOnce(&mut Command)) -> Result<Self> {
        let keyboard = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY)?;
        grantpt(&keyboard)?;
        unlockpt(&keyboard)?;
        tcsetwinsize(&keyboard, size(COLUMNS))?;
        let name = ptsname(&keyboard, Vec::new())?;
        let device = File::options().read(true).write(true).open(OsStr::from_bytes(name.as_bytes()))?;
        let mut command = Command::new("setsid");
        command.args(["--ctty", "--wait"]).args(line);
        command.env("TERM", "xterm").env("LC_ALL", "C.UTF-8");
        prepare(&mut command);
        command.stdin(device.try_clone()?).stdout(device.try_clone()?).stderr(device);
        let child = command.spawn().context("cannot run the command on a terminal")?;
        let screen = Arc::new(Mutex::new(Screen::new()));
        // Close our copies of the program's side of the terminal. Otherwise, the reader would never see the end.
        drop(command);
        read(File::from(keyboard.try_clone()?), Arc::clone(&screen));
        Ok(Self { keyboard, screen, child })
    }

    pub fn text(&self) -> String {
        locked(&self.screen).text()
    }

    pub async fn wait_for_screen(&self, what: &str, condition: impl Fn(&str) -> bool) -> Result<String> {
        wait::until(what, TIMEOUT, async || {
            let text = self.text();
            ensure!(condition(&text), "the screen shows\n{text}");
            Ok(text)
        })
        .await
    }

    pub fn type_text(&self, text: &str) -> Result<()> {
        rustix::io::write(&self.keyboard, text.as_bytes())?;
        Ok(())
    }

    /// Change the width. The text is wrapped again, and the program is notified.
    pub fn resize(&self, columns: u16) -> Result<()> {
        let mut screen = locked(&self.screen);
        screen.resize(usize::from(columns));
        Ok(tcsetwinsize(&self.keyboard, size(columns))?)
    }

    /// Wait until the program has exited with this status. Check that the program leaves the terminal in its normal
    /// state. In that state, the cursor is visible and at the beginning of a line, and long lines are wrapped.
    pub async fn wait_for_exit(mut self, status: i32) -> Result<TerminalResult> {
        let ended = wait::until("the program to end", TIMEOUT, || {
            let ended = self.child.try_wait();
            let text = locked(&self.screen).text();
            async move { ended?.with_context(|| format!("the screen shows\n{text}")) }
        })
        .await?;
        wait::until_true("the end of the output", TIMEOUT, async || locked(&self.screen).ended).await?;
        let screen = locked(&self.screen);
        let text = screen.text();
        ensure!(ended.code() == Some(status), "{ended}, expected {status}\n{text}");
        ensure!(screen.column == 0, "the cursor is not at the beginning of a line\n{text}");
        ensure!(!screen.hides_cursor && !screen.truncates, "the terminal was not reset\n{text}");
        Ok(TerminalResult { screen: text, used_escapes: screen.has_escapes })
    }
}

/// Read until the program's side of the terminal is closed. The read then fails with an error.
fn read(mut from: File, screen: Arc<Mutex<Screen>>) {
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(read @ 1..) = from.read(&mut buffer) {
            locked(&screen).feed(&buffer[..read]);
        }
        locked(&screen).ended = true;
    });
}

#[derive(Clone, Debug, Default)]
struct ScreenRow {
    characters: Vec<char>,
    /// The line continues in the next row.
    wraps: bool,
}

/// The characters on the screen. Colours are ignored.
#[derive(Debug, Default)]
struct Screen {
    columns: usize,
    rows: Vec<ScreenRow>,
    row: usize,
    column: usize,
    hides_cursor: bool,
    /// Long lines are truncated instead of wrapped.
    truncates: bool,
    has_escapes: bool,
    /// An incomplete character or escape sequence.
    rest: Vec<u8>,
    ended: bool,
}

impl ScreenRow {
    fn end_at(&mut self, column: usize) {
        self.characters.truncate(column);
        self.wraps = false;
    }
}

impl Screen {
    fn new() -> Self {
        Self { columns: COLUMNS.into(), ..Self::default() }
    }

    /// Change the width, and wrap the rows that no longer fit. The cursor stays on the same character.
    fn resize(&mut self, columns: usize) {
        self.columns = columns;
        let (row, rows) = (self.row, std::mem::take(&mut self.rows));
        let mut wrapped = Vec::new();
        self.row = row.saturating_sub(rows.len());
        let is_below = row >= rows.len();
        for (at, ScreenRow { characters, wraps }) in rows.into_iter().enumerate() {
            let begin = wrapped.len();
            if at == row {
                self.row = begin + self.column / columns;
                self.column %= columns;
            }
            wrapped.extend(
                characters.chunks(columns).map(|piece| ScreenRow { characters: piece.to_vec(), wraps: true }),
            );
            if wrapped.len() == begin {
                wrapped.push(ScreenRow::default());
            }
            if let Some(last) = wrapped.last_mut() {
                last.wraps = wraps;
            }
        }
        if is_below {
            self.row += wrapped.len();
        }
        self.rows = wrapped;
    }

    fn feed(&mut self, bytes: &[u8]) {
        self.rest.extend_from_slice(bytes);
        let text = self.rest.utf8_chunks().next().map_or("", |chunk| chunk.valid()).to_owned();
        let incomplete_len = self.process_text(&text);
        self.rest.drain(..text.len() - incomplete_len);
    }

    /// Returns the length of an incomplete escape sequence at the end.
    fn process_text(&mut self, text: &str) -> usize {
        let mut rest = text;
        while let Some(character) = rest.chars().next() {
            let after = &rest[character.len_utf8()..];
            rest = match character {
                '\x1b' => {
                    let Some((parameters, kind)) = escape_sequence(after) else { return rest.len() };
                    self.apply_escape(parameters, kind);
                    &after[parameters.len() + kind.len_utf8()..]
                }
                character => {
                    self.process_character(character);
                    after
                }
            };
        }
        0
    }

    fn process_character(&mut self, character: char) {
        match character {
            '\r' => self.column = 0,
            '\n' => self.row += 1,
            '\x08' => self.column = self.column.saturating_sub(1),
            '\t' => self.column = (self.column + 1).next_multiple_of(8).min(self.columns - 1),
            character if character.is_control() => {}
            character => self.put(character),
        }
    }

    fn put(&mut self, character: char) {
        if self.column == self.columns {
            if self.truncates {
                self.column -= 1;
            } else {
                self.line().wraps = true;
                (self.row, self.column) = (self.row + 1, 0);
            }
        }
        let column = self.column;
        let row = &mut self.line().characters;
        if row.len() <= column {
            row.resize(column + 1, ' ');
        }
        row[column] = character;
        self.column += 1;
    }

    fn line(&mut self) -> &mut ScreenRow {
        if self.rows.len() <= self.row {
            self.rows.resize(self.row + 1, ScreenRow::default());
        }
        &mut self.rows[self.row]
    }

    fn apply_escape(&mut self, parameters: &str, kind: char) {
        let count = parameters.trim_start_matches('[').parse().unwrap_or(1);
        let column = self.column;
        self.has_escapes = true;
        match kind {
            'l' | 'h' if parameters == "[?25" => self.hides_cursor = kind == 'l',
            'l' | 'h' if parameters == "[?7" => self.truncates = kind == 'l',
            'A' => self.row = self.row.saturating_sub(count),
            'B' => self.row += count,
            'C' => self.column += count,
            'D' => self.column = self.column.saturating_sub(count),
            'G' => self.column = count.saturating_sub(1),
            'H' => (self.row, self.column) = (0, 0),
            'K' if parameters == "[2" => *self.line() = ScreenRow::default(),
            'K' => self.line().end_at(column),
            'J' => {
                self.line().end_at(column);
                self.rows.truncate(self.row + 1);
            }
            // Ignore colours.
            _ => {}
        }
    }

    /// The text as it is copied from a terminal: wrapped lines are joined.
    fn text(&self) -> String {
        let mut text = String::new();
        for row in &self.rows {
            text.extend(&row.characters);
            if !row.wraps {
                text.truncate(text.trim_end_matches(' ').len());
                text.push('\n');
            }
        }
        text.trim_end().to_owned() + "\n"
    }
}

/// Split an escape sequence into its parameters and the final letter.
fn escape_sequence(rest: &str) -> Option<(&str, char)> {
    let end = rest.char_indices().find(|(at, character)| {
        let begins = *at == 0 && *character == '[';
        !begins && (character.is_ascii_alphabetic() || *at == 0)
    });
    end.map(|(at, kind)| (&rest[..at], kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(pieces: &[&str]) -> String {
        let mut screen = Screen::new();
        pieces.iter().for_each(|piece| screen.feed(piece.as_bytes()));
        screen.text()
    }

    #[test]
    fn escape_sequences_erase_text_and_colours_are_ignored() {
        assert_eq!(render(&["one\r\n\x1b[32mtwo\x1b[0m\r\n"]), "one\ntwo\n");
        assert_eq!(render(&["abc\rx"]), "xbc\n");
        assert_eq!(render(&["one\r\ntwo\r\n\x1b[2A\x1b[2K1\r\n\x1b[K2"]), "1\n2\n");
        assert_eq!(render(&["one\r\ntwo\x1b[1A\r\x1b[J"]), "\n");
    }

    #[test]
    fn long_lines_are_wrapped_or_truncated() {
        let long = "a".repeat(80);
        assert_eq!(render(&[&long, "bc\r\nd"]), format!("{long}bc\nd\n"));
        assert_eq!(render(&[&long, "bc\x1b[1A\x1b[K"]), "aa\nbc\n", "the lines are no longer joined");
        assert_eq!(render(&["\x1b[?7l", &long, "bc", "\x1b[?7h"]), format!("{}c\n", &long[1..]));
    }

    #[test]
    fn resizing_wraps_rows_again_and_keeps_the_cursor_at_its_character() {
        let mut screen = Screen::new();
        screen.feed(b"abcdefgh\r\nijklmnop\r\n\r\nq\x1b[2A\r\x1b[5C");
        screen.resize(4);
        assert_eq!((screen.rows.len(), screen.row, screen.column), (6, 3, 1));
        screen.feed(b"X");
        assert_eq!(screen.text(), "abcdefgh\nijklmXop\n\nq\n");
    }

    #[test]
    fn escape_sequences_and_characters_may_arrive_in_pieces() {
        assert_eq!(render(&["a\x1b", "[3", "1mb\x1b[?25", "lc"]), "abc\n");
        let mut screen = Screen::new();
        "ü".bytes().for_each(|byte| screen.feed(&[byte]));
        assert_eq!(screen.text(), "ü\n");
    }
}
