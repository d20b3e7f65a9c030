//! A recorded command and its output.

use serde_json::Value;

/// If an output has more lines than this limit, only its first and last lines are stored.
const MAX_LINES: usize = 80;
const LINES_AT_EACH_END: usize = 10;

#[derive(Clone, Debug)]
pub struct RecordedCommand {
    pub line: String,
    pub status: i32,
    /// What the command printed: stdout and stderr, or the JSON document in JSON mode.
    pub text: String,
    pub document: Option<Value>,
    /// The error or warning code that this command is expected to trigger.
    pub code: Option<String>,
}

impl RecordedCommand {
    /// Whether the output contains an error, a warning or a finding with this code.
    pub fn shows(&self, code: &str) -> bool {
        match &self.document {
            Some(document) => document.to_string().contains(&format!(r#""code":"{code}""#)),
            None => self.text.contains(code),
        }
    }

    /// The text as it is stored in a file.
    pub fn page(&self) -> String {
        let text = shortened(&self.text);
        let end = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
        format!("$ elastickv-admin {}\n{text}{end}exit status {}\n", self.line.trim_end(), self.status)
    }
}

/// Shorten very long output, such as that of a scan.
fn shortened(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    if lines.len() <= MAX_LINES {
        return text.to_owned();
    }
    let (begin, end) = (&lines[..LINES_AT_EACH_END], &lines[lines.len() - LINES_AT_EACH_END..]);
    let omitted = lines.len() - 2 * LINES_AT_EACH_END;
    format!("{}\n... {omitted} more lines ...\n{}\n", begin.join("\n"), end.join("\n"))
}
