//! Progress of long-running commands, shown on standard error.
//!
//! Nothing is shown in the first two seconds. A terminal then gets an animated line, with a progress bar for each
//! member. Other outputs get plain lines every ten seconds.

mod pane;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle as BarStyle};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::json;

use crate::args::ProgressStyle;
use crate::output::amounts::duration_text;

use self::pane::Pane;

pub const INITIAL_DELAY: Duration = Duration::from_secs(2);
pub const TICK_INTERVAL: Duration = Duration::from_millis(100);
const PLAIN_LINE_INTERVAL: Duration = Duration::from_secs(10);
const MAX_REDRAWS_PER_SECOND: u8 = 20;
const MAX_BAR_WIDTH: usize = 26;
const MIN_BAR_WIDTH: usize = 8;
const BAR_TEXT_WIDTH: usize = 60;

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct MemberProgressBar {
    #[serde(rename = "member")]
    pub name: String,
    /// `None` if the percentage is not known yet.
    pub per_cent: Option<u64>,
    pub text: String,
}

impl MemberProgressBar {
    fn message(&self) -> String {
        let share = self.per_cent.map_or("   - %".to_owned(), |share| format!("{share:>4} %"));
        format!("{share}  {}", self.text)
    }
}

/// The text and the bars of a progress. Clones share them, so that the events of the client can change the text.
#[derive(Clone, Debug, Default)]
pub struct ProgressText(Arc<Mutex<(String, Vec<MemberProgressBar>)>>);

impl ProgressText {
    pub fn set(&self, text: String) {
        *self.0.lock() = (text, Vec::new());
    }
}

/// What a command is waiting for.
#[derive(Debug, Default)]
pub struct CommandProgress {
    pub text: ProgressText,
    hidden: Cell<bool>,
    /// What is currently drawn on the terminal.
    drawing: RefCell<Option<Drawing>>,
}

impl CommandProgress {
    pub fn say(&self, text: impl Into<String>) {
        self.show(text, Vec::new());
    }

    /// Like [`CommandProgress::say`], with a progress bar for each member.
    pub fn show(&self, text: impl Into<String>, bars: Vec<MemberProgressBar>) {
        let text = text.into();
        if text.is_empty() {
            self.clear();
        }
        *self.text.0.lock() = (text, bars);
    }

    /// The current text and bars.
    pub fn current(&self) -> (String, Vec<MemberProgressBar>) {
        self.text.0.lock().clone()
    }

    /// Hides the progress while the operator answers a prompt.
    pub fn hush(&self, hidden: bool) {
        self.hidden.set(hidden);
        if hidden {
            self.clear();
        }
    }

    /// Clears the drawn progress, so that something else can be printed. Returns true if progress was visible.
    pub fn clear(&self) -> bool {
        self.drawing.take().map(Drawing::clear).is_some()
    }
}

#[derive(Debug)]
pub struct ProgressDisplay<'a> {
    progress: &'a CommandProgress,
    /// `Auto` selects the animated line. The caller has already checked that there is a terminal.
    style: ProgressStyle,
    ascii: bool,
    /// When the last plain line was printed.
    last: Option<Duration>,
}

impl<'a> ProgressDisplay<'a> {
    pub fn new(progress: &'a CommandProgress, style: ProgressStyle, ascii: bool) -> Self {
        Self { progress, style, ascii, last: None }
    }

    /// Call this at regular intervals. It redraws the animated line, or returns lines to print. `elapsed` is the time
    /// since the command started.
    pub fn tick(&mut self, elapsed: Duration) -> Option<String> {
        let (text, bars) = self.progress.current();
        if text.is_empty() || self.progress.hidden.get() {
            return None;
        }
        let lines = match self.style {
            ProgressStyle::Off => return None,
            ProgressStyle::Auto => {
                let mut drawing = self.progress.drawing.borrow_mut();
                let drawing = drawing.get_or_insert_with(|| Drawing::new(self.ascii));
                drawing.tick(&format!("{}  {text}", duration_text(elapsed)), &bars);
                return None;
            }
            ProgressStyle::Plain => plain_lines(&text, &bars, elapsed),
            ProgressStyle::Json => json_line(&text, &bars, elapsed),
        };
        // Use `abs_diff`, because `elapsed` restarts at zero after a confirmation prompt.
        if self.last.is_some_and(|last| elapsed.abs_diff(last) < PLAIN_LINE_INTERVAL) {
            return None;
        }
        self.last = Some(elapsed);
        Some(lines)
    }
}

/// An animated line, with a progress bar for each member below it.
#[derive(Debug)]
struct Drawing {
    all: MultiProgress,
    head: ProgressBar,
    bars: Vec<ProgressBar>,
    ascii: bool,
}

impl Drawing {
    fn new(ascii: bool) -> Self {
        let target = ProgressDrawTarget::term_like_with_hz(Box::new(Pane::default()), MAX_REDRAWS_PER_SECOND);
        let all = MultiProgress::with_draw_target(target);
        let head = all.add(ProgressBar::no_length());
        let frames = if ascii { "|/-\\ " } else { "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏ " };
        head.set_style(style("{spinner} {wide_msg}").tick_chars(frames));
        Self { all, head, bars: Vec::new(), ascii }
    }

    fn tick(&mut self, text: &str, bars: &[MemberProgressBar]) {
        self.head.set_message(text.to_owned());
        self.head.tick();
        while self.bars.len() > bars.len() {
            self.bars.pop().iter().for_each(ProgressBar::finish_and_clear);
        }
        let width = name_width(bars);
        let style_of_bars = bar_style(self.ascii, pane::size().0.into());
        for (index, bar) in bars.iter().enumerate() {
            if index == self.bars.len() {
                self.bars.push(self.all.add(ProgressBar::new(100)));
            }
            let Some(shown) = self.bars.get(index) else { continue };
            shown.set_style(style_of_bars.clone());
            shown.set_prefix(format!("{:<width$}", bar.name));
            shown.set_position(bar.per_cent.unwrap_or(0));
            shown.set_message(bar.message());
        }
    }

    fn clear(self) {
        self.bars.iter().for_each(ProgressBar::finish_and_clear);
        self.head.finish_and_clear();
    }
}

fn style(template: &str) -> BarStyle {
    BarStyle::with_template(template).unwrap_or_else(|_| BarStyle::default_bar())
}

/// Each member takes exactly one row, even on a narrow terminal.
fn bar_style(ascii: bool, columns: usize) -> BarStyle {
    let filled = if ascii { "#>-" } else { "█▉░" };
    let width = columns.saturating_sub(BAR_TEXT_WIDTH).clamp(MIN_BAR_WIDTH, MAX_BAR_WIDTH);
    style(&format!("{{prefix}} [{{bar:{width}}}] {{wide_msg}}")).progress_chars(filled)
}

fn name_width(bars: &[MemberProgressBar]) -> usize {
    bars.iter().map(|bar| bar.name.len()).max().unwrap_or_default()
}

fn plain_lines(text: &str, bars: &[MemberProgressBar], elapsed: Duration) -> String {
    let head = format!("... {text} ({} elapsed)\n", duration_text(elapsed));
    let width = name_width(bars);
    bars.iter().fold(head, |lines, bar| lines + &format!("    {:<width$} {}\n", bar.name, bar.message()))
}

fn json_line(text: &str, bars: &[MemberProgressBar], elapsed: Duration) -> String {
    let elapsed_ms = elapsed.as_millis() as u64;
    let line = match bars {
        [] => json!({ "progress": text, "elapsed_ms": elapsed_ms }),
        bars => json!({ "progress": text, "elapsed_ms": elapsed_ms, "members": bars }),
    };
    line.to_string() + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bar(name: &str, per_cent: Option<u64>, text: &str) -> MemberProgressBar {
        MemberProgressBar { name: name.to_owned(), per_cent, text: text.to_owned() }
    }

    #[test]
    fn plain_lines_align_the_members() {
        let bars = [bar("n1", Some(63), "rows  5 MiB/s"), bar("n10", None, "counting")];
        let lines = plain_lines("rewrite", &bars, Duration::from_secs(3));
        let wanted = "... rewrite (3.0s elapsed)\n    n1    63 %  rows  5 MiB/s\n    n10    - %  counting\n";
        assert_eq!(lines, wanted);
    }

    #[test]
    fn prints_a_plain_line_every_ten_seconds() {
        let progress = CommandProgress::default();
        let mut display = ProgressDisplay::new(&progress, ProgressStyle::Plain, true);
        let printed = (20..=450).filter(|tenth| {
            progress.say(format!("{tenth} pairs so far"));
            display.tick(TICK_INTERVAL * *tenth).is_some()
        });
        assert_eq!(printed.collect::<Vec<u32>>(), [20, 120, 220, 320, 420]);
    }
}
