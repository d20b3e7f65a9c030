//! What the output supports: colors, characters and width.

use anstyle::{AnsiColor, Style};

use super::Tone;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Theme {
    pub colour: bool,
    pub ascii: bool,
    /// The width of the terminal in characters. `None` for a file or a pipe.
    pub width: Option<usize>,
}

impl Theme {
    /// The theme for files, pipes and tests.
    pub const PLAIN: Theme = Theme { colour: false, ascii: false, width: None };

    pub fn paint(&self, tone: Tone, text: &str) -> String {
        let style = match tone {
            Tone::Plain => Style::new(),
            Tone::Heading => Style::new().bold(),
            Tone::Good => AnsiColor::Green.on_default(),
            Tone::Warn => AnsiColor::Yellow.on_default(),
            Tone::Bad => AnsiColor::Red.on_default().bold(),
            Tone::Dim => Style::new().dimmed(),
        };
        if !self.colour || text.is_empty() || style == Style::new() {
            return text.to_owned();
        }
        format!("{style}{text}{style:#}")
    }

    /// With `--ascii`, this method replaces `→`, `…` and `·` with similar ASCII text, and other non-ASCII characters
    /// with `?`.
    pub fn transliterate(&self, text: &str) -> String {
        if !self.ascii {
            return text.to_owned();
        }
        let text = text.replace('→', "->").replace('…', "...").replace(['·', '–'], "-");
        text.replace(|character: char| !character.is_ascii(), "?")
    }
}
