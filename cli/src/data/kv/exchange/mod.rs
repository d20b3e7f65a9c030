//! The format of an export: one JSON object per line.
//!
//! ```text
//! first  {"schema":"elastickv.export/v1","kind":"begin","cluster_id":…,"read_ts":"…","start":KEY,"end":KEY}
//! then   {"key":KEY,"value":VALUE}            with "expire_at":"…" if the value expires
//! last   {"kind":"end","pairs":"…"}
//! ```
//!
//! Keys and values are JSON strings if they are UTF-8, and {"base64":"…"} otherwise. Keys are sorted and unique. A file
//! without the "end" line is incomplete. An incomplete export can be resumed, because the first line contains the range
//! and the timestamp.

mod export_output;
mod export_reader;
mod import_progress;
mod text;

use serde::{Deserialize, Serialize};

pub use export_output::{ExportOutput, PartialExport, already_exists_error};
pub use export_reader::{BatchEnd, ExportReader, ImportBatch};
pub use import_progress::{ImportProgress, SentBatch};
pub use text::{DecimalString, TextOrBase64};

use crate::error::{CliError, Code};

pub const SCHEMA: &str = "elastickv.export/v1";

/// The first line of an export. It describes the exported data.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportHeader {
    pub schema: String,
    pub kind: HeaderKind,
    pub cluster_id: String,
    pub read_ts: DecimalString,
    pub start: TextOrBase64,
    pub end: TextOrBase64,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeaderKind {
    #[serde(rename = "begin")]
    Begin,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportedPair {
    pub key: TextOrBase64,
    pub value: TextOrBase64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expire_at: Option<DecimalString>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportFooter {
    pub kind: FooterKind,
    pub pairs: DecimalString,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FooterKind {
    #[serde(rename = "end")]
    End,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ExportLine {
    Pair(ExportedPair),
    Begin(ExportHeader),
    End(ExportFooter),
}

impl ExportLine {
    /// Returns `None` if the line is invalid.
    pub fn read(bytes: &[u8]) -> Option<ExportLine> {
        let line = serde_json::from_slice(bytes).ok()?;
        match &line {
            ExportLine::Begin(begin) if begin.schema != SCHEMA => None,
            ExportLine::Pair(pair) if pair.key.0.is_empty() => None,
            _ => Some(line),
        }
    }

    /// Formats the line, with a newline.
    pub fn write(&self) -> Result<Vec<u8>, CliError> {
        let mut bytes = serde_json::to_vec(self)
            .map_err(|error| CliError::new(Code::Unexpected, format!("cannot write a line: {error}")))?;
        bytes.push(b'\n');
        Ok(bytes)
    }
}

pub fn invalid_line(line: u64, why: &str) -> CliError {
    CliError::new(Code::BadExport, format!("line {line}: {why}"))
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the page of the format is read from the source tree")]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The example lines of the format's documentation.
    fn golden() -> Vec<String> {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/formats/export.md");
        let text = std::fs::read_to_string(page).unwrap();
        let shown = text.split("```json\n").nth(1).unwrap().split("```").next().unwrap();
        shown.lines().map(|line| line.to_owned() + "\n").collect()
    }

    #[test]
    fn documented_lines_survive_a_round_trip() {
        let lines = golden();
        assert_eq!(lines.len(), 5);
        for line in &lines {
            let read = ExportLine::read(line.as_bytes()).unwrap_or_else(|| panic!("{line}"));
            assert_eq!(String::from_utf8(read.write().unwrap()).unwrap(), *line);
        }
        let Some(ExportLine::Pair(pair)) = ExportLine::read(lines[1].as_bytes()) else {
            panic!("{}", lines[1])
        };
        assert_eq!((pair.key.0, pair.value.0), (vec![0, 0xff], vec![0xde, 0xff]));
    }

    #[test]
    fn rejects_invalid_lines() {
        for bad in [
            "",
            "{}",
            r#"{"key":"a"}"#,
            r#"{"key":"","value":""}"#,
            r#"{"key":"a","value":"b","more":1}"#,
            r#"{"key":{"base64":"%"},"value":"b"}"#,
            r#"{"key":{"base64":"YQ==","x":1},"value":"b"}"#,
            r#"{"key":"a","value":"b","expire_at":"soon"}"#,
            r#"{"kind":"end","pairs":"-1"}"#,
            r#"{"kind":"begin","pairs":"1"}"#,
            r#"{"schema":"elastickv.export/v2","kind":"begin","cluster_id":"c","read_ts":"1","start":"","end":""}"#,
        ] {
            assert!(ExportLine::read(bad.as_bytes()).is_none(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn pairs_survive_a_round_trip(key in prop::collection::vec(any::<u8>(), 1..20), value: Vec<u8>, expiry: Option<u64>) {
            let pair = ExportedPair { key: TextOrBase64(key), value: TextOrBase64(value), expire_at: expiry.map(DecimalString) };
            let written = ExportLine::Pair(pair.clone()).write().unwrap();
            prop_assert!(written.iter().filter(|byte| **byte == b'\n').count() == 1);
            prop_assert!(ExportLine::read(&written) == Some(ExportLine::Pair(pair)));
        }
    }
}
