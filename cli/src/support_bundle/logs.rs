//! Selects the log lines that may be included in a support bundle.
//!
//! Each log line of a server names the component that wrote it (`elastickv::rpc:`, `audit:`). At the levels info, warn
//! and error, the server's own components never log user keys or values. Only these lines are included. Other lines,
//! such as panic messages, may contain secrets. The bundle shows only how many lines were omitted. This module also
//! removes the prefix that `journalctl` adds to each line.

use std::io::{self, Read};
use std::path::Path;

use super::scrub::scrub;
use crate::local_files;

const MAX_TAIL_BYTES: usize = 8 << 20;
const MAX_LINE_BYTES: usize = 4096;
const LEVELS: [&str; 3] = ["ERROR", "WARN", "INFO"];
/// A component name must match exactly, because other programs may use similar names.
const SERVER_COMPONENTS: [&str; 17] = [
    "audit",
    "elastickv",
    "elastickv_consensus",
    "elastickv_crypto",
    "elastickv_datadir",
    "elastickv_engine",
    "elastickv_fsm",
    "elastickv_kek",
    "elastickv_keyring",
    "elastickv_lifecycle",
    "elastickv_log",
    "elastickv_mvcc",
    "elastickv_offline",
    "elastickv_sys",
    "elastickv_tls",
    "elastickv_txn",
    "elastickv_types",
];
/// In `journalctl` output, this text precedes the process id of the server.
const JOURNAL_UNIT: &str = " elastickv[";

#[derive(Debug, Default, PartialEq, Eq)]
pub struct SelectedLines {
    pub text: String,
    pub lines: usize,
    pub left_out: usize,
    /// Only the end of the file was read.
    pub cut: bool,
}

/// Reads the end of a file or of standard input.
pub fn tail(path: &Path) -> io::Result<SelectedLines> {
    let (bytes, cut) = match path.as_os_str() == "-" {
        true => read_tail(io::stdin().lock()),
        false => read_tail(local_files::open(path)?),
    }?;
    let text = String::from_utf8_lossy(&bytes);
    // The first line may be incomplete.
    let whole = if cut { text.split_once('\n').map_or("", |(_, rest)| rest) } else { &text };
    Ok(SelectedLines { cut, ..select(whole) })
}

/// Reads the last bytes of a file or a pipe. The returned flag is true if earlier bytes were skipped.
fn read_tail(mut source: impl Read) -> io::Result<(Vec<u8>, bool)> {
    let (mut bytes, mut cut) = (Vec::new(), false);
    loop {
        let read = source.by_ref().take(MAX_TAIL_BYTES as u64).read_to_end(&mut bytes)?;
        let more = bytes.len().saturating_sub(MAX_TAIL_BYTES);
        bytes.drain(..more);
        cut |= more > 0;
        if read < MAX_TAIL_BYTES {
            return Ok((bytes, cut));
        }
    }
}

fn select(text: &str) -> SelectedLines {
    let mut kept = SelectedLines::default();
    for line in text.lines() {
        match server_line(line).filter(|line| line.len() <= MAX_LINE_BYTES) {
            Some(line) => {
                kept.text.push_str(&scrub(line));
                kept.text.push('\n');
                kept.lines += 1;
            }
            None => kept.left_out += 1,
        }
    }
    kept
}

/// Returns the line without the `journalctl` prefix, or `None` if the line must not be included.
fn server_line(line: &str) -> Option<&str> {
    let line = without_journal(line).unwrap_or(line);
    let is_from_server = if line.starts_with('{') {
        let fields: serde_json::Value = serde_json::from_str(line).ok()?;
        let text = |name: &str| fields.get(name)?.as_str();
        is_server_header(text("timestamp")?, text("level")?, text("target")?)
    } else {
        // `2026-11-01T08:14:03.007123Z  INFO elastickv::rpc: …`
        let mut words = line.split_ascii_whitespace();
        is_server_header(words.next()?, words.next()?, words.next()?.strip_suffix(':')?)
    };
    is_from_server.then_some(line)
}

/// Removes a prefix like `Nov 01 08:14:03 host elastickv[123]: `. The time can have any format.
fn without_journal(line: &str) -> Option<&str> {
    let (before, rest) = line.split_once("]: ")?;
    let (_, number) = before.split_once(JOURNAL_UNIT)?;
    number.bytes().all(|byte| byte.is_ascii_digit()).then_some(rest)
}

fn is_server_header(time: &str, level: &str, target: &str) -> bool {
    let is_utc = time.ends_with('Z') && time.parse::<jiff::Timestamp>().is_ok();
    let component = target.split("::").next().unwrap_or(target);
    is_utc && LEVELS.contains(&level) && SERVER_COMPONENTS.contains(&component)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER_LINES: [&str; 3] = [
        "2026-11-01T08:14:03.007123Z  INFO elastickv::boot: serving address=127.0.0.1:50051",
        "2026-11-01T08:14:03.007123Z  INFO audit: call who=alice",
        r#"{"timestamp":"2026-11-01T08:14:03.007123Z","level":"WARN","target":"elastickv::rpc","message":"slow"}"#,
    ];

    #[test]
    fn includes_only_log_lines_of_the_server() {
        let others = [
            "2026-11-01T08:14:03.007123Z DEBUG elastickv::rpc: key=secret",
            "2026-11-01T08:14:03.007123Z  INFO login of a client of ours password=secret",
            "2026-11-01T08:14:03.007123Z  INFO elastickv_client::login: password=secret",
            r#"{"timestamp":"2026-11-01T08:14:03.007123Z","level":"INFO","target":"app","message":"secret"}"#,
            r#"{"timestamp":"2026-11-01T08:14:03.007123Z","level":"INFO","message":"secret"}"#,
            "thread 'main' panicked at src/main.rs:1:1: secret",
            r#"{"timestamp":"yesterday","level":"INFO","target":"elastickv","message":"secret"}"#,
            "",
            "a note with a secret",
        ];
        let kept = select(&[&SERVER_LINES[..], &others].concat().join("\n"));
        assert_eq!((kept.lines, kept.left_out), (SERVER_LINES.len(), others.len()));
        assert!(!kept.text.contains("secret"), "{}", kept.text);
        let long = format!("{} {}", SERVER_LINES[0], "x".repeat(MAX_LINE_BYTES));
        assert_eq!(select(&long).left_out, 1);
    }

    #[test]
    fn removes_the_prefix_of_the_journal() {
        for head in
            ["Nov 01 08:14:03 host-7 elastickv[123]: ", "2026-11-01T08:14:03+0000 host-7 elastickv[123]: "]
        {
            for line in SERVER_LINES {
                assert_eq!(server_line(&format!("{head}{line}")), Some(line));
            }
            assert_eq!(server_line(&format!("{head}a note with a secret")), None);
        }
        let other = format!("Nov 01 08:14:03 host-7 app[7]: said elastickv[1]: {}", SERVER_LINES[0]);
        assert_eq!(server_line(&other), None, "another program repeats it");
    }

    #[test]
    fn the_end_of_a_long_pipe_is_kept() {
        let (bytes, cut) = read_tail(io::repeat(7).take(3 * MAX_TAIL_BYTES as u64 + 5)).unwrap();
        assert_eq!((bytes.len(), cut), (MAX_TAIL_BYTES, true));
        let (bytes, cut) = read_tail(&b"short"[..]).unwrap();
        assert_eq!((bytes.as_slice(), cut), (&b"short"[..], false));
    }
}
