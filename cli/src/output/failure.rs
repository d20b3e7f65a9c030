//! Errors and warnings as text for people.

use super::{Theme, Tone};
use crate::error::{CliError, Warning};

/// Formats an error as four lines: what failed, the state of the data, what to try, and where to read more.
pub fn four_lines(error: &CliError, cli: &str, program: &str, theme: &Theme) -> String {
    let code = error.code();
    let heading = theme.paint(Tone::Bad, &format!("error {code}:"));
    let label = |word: &str| theme.paint(Tone::Dim, &format!("  {word:<5}"));
    let lines = [
        format!("{heading} {}", one_line(error.message())),
        format!("{} {}", label("state"), one_line(error.state_text())),
        format!("{} {}", label("try"), error.hint_text(cli)),
        format!("{} {program} explain {}", label("read"), error.code_to_explain()),
    ];
    theme.transliterate(&(lines.join("\n") + "\n"))
}

pub fn warning_line(warning: &Warning, theme: &Theme) -> String {
    let mark = theme.paint(Tone::Warn, "!");
    let read = theme.paint(Tone::Dim, &format!("explain {}", warning.code));
    theme.transliterate(&format!("{mark} {}   {read}\n", one_line(&warning.message)))
}

/// Turns a server's message into one line without control characters.
fn one_line(text: &str) -> String {
    text.split(|character: char| character.is_control() || character.is_whitespace())
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Code;

    #[test]
    fn errors_always_have_four_lines() {
        let error = CliError::new(Code::NoQuorum, "2 of 3\n\x1b[31mvoters\tare silent");
        let text = four_lines(&error, "elastickv-admin --endpoint a:1", "elastickv-admin", &Theme::PLAIN);
        let wanted = "\
error EK-1003: 2 of 3 [31mvoters are silent
  state nothing was changed; acknowledged writes are safe; reads with --stale still work
  try   elastickv-admin --endpoint a:1 doctor   # shows the cause, and the way out
  read  elastickv-admin explain EK-1003
";
        assert_eq!(text, wanted);
    }
}
