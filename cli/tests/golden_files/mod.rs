//! Compares the output with the files in tests/golden.
//!
//! `UPDATE_GOLDEN=1 cargo test -p elastickv-admin` writes the files. Check the diff: a removed or renamed JSON field
//! breaks a stable interface.

use std::collections::BTreeSet;
use std::path::Path;

use elastickv_admin::args::OutputFormat;
use elastickv_admin::client::CommandFacts;
use elastickv_admin::error::{CliError, Warning};
use elastickv_admin::output::layout::ColumnSelection;
use elastickv_admin::output::{Theme, failure, human};
use elastickv_admin::report::{CommandOutput, FinishedCommand, Report, Strictness, envelope};
use elastickv_admin::schema::DocumentKind;
use serde_json::Value;

pub const CLI: &str = "elastickv-admin --endpoint 10.0.0.11:50051";
const WIDTHS: [usize; 3] = [40, 80, 200];

/// Compares a text with a golden file, or writes the file if `UPDATE_GOLDEN` is set.
pub fn compare(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, text).unwrap();
        return;
    }
    let wanted = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(wanted == text, "{name} differs\n--- wanted\n{wanted}\n--- found\n{text}");
}

/// Builds the result of a read-only command.
pub fn finished<R>(problem: Option<CliError>, warnings: Vec<Warning>, report: R) -> FinishedCommand<R> {
    let facts = CommandFacts { warnings, ..CommandFacts::default() };
    let output = CommandOutput::read(report).with_problem(problem);
    FinishedCommand::new("command", Ok(output), facts, Strictness::default())
}

/// Like [`check`], for a report without an error or warnings.
pub fn check_report(name: &str, report: impl Report) {
    check(name, 0, &finished(None, Vec::new(), report));
}

/// Compares all text forms of a report, its warnings and its error with a golden file. Identical forms appear in the
/// file only once. Also checks the JSON document against its schema.
pub fn check<R: Report>(name: &str, exit_status: u8, finished: &FinishedCommand<R>) {
    assert_eq!(finished.exit.code(), exit_status, "{name}");
    let report = &finished.result.as_ref().unwrap().report;
    let mut forms: Vec<(String, String)> = Vec::new();
    let mut add = |title: &str, text: String| match forms.last_mut() {
        Some((titles, same)) if *same == text => *titles += &format!(", {title}"),
        _ => forms.push((title.to_owned(), text)),
    };
    let verbatim = |format| report.verbatim(format).map(|bytes| String::from_utf8(bytes).unwrap());
    match verbatim(OutputFormat::Table) {
        Some(text) => add("-o table", text),
        None => {
            for columns in WIDTHS {
                add(&format!("{columns} columns"), fitted(report, columns));
            }
        }
    }
    let wide = || human::render(&report.table(), &Theme::PLAIN, ColumnSelection::Everything).text;
    add("-o wide", verbatim(OutputFormat::Wide).unwrap_or_else(wide));
    add("-o short", report.short());
    add("standard error", stderr_text(finished));
    forms.retain(|(_, text)| !text.is_empty());
    let page: String = forms.iter().map(|(titles, text)| format!("=== {titles}\n{text}")).collect();
    compare(&format!("{name}.txt"), &page);
    check_document(finished);
}

/// Checks that the ASCII theme prints only ASCII characters.
pub fn assert_ascii(report: &impl Report) {
    let ascii = Theme { ascii: true, ..Theme::PLAIN };
    assert!(human::render(&report.table(), &ascii, ColumnSelection::Everything).text.is_ascii());
}

/// Renders the table at this width, and lists the columns that did not fit.
fn fitted(report: &impl Report, columns: usize) -> String {
    let theme = Theme { width: Some(columns), ..Theme::PLAIN };
    let human::Rendered { text, hidden } = human::render(&report.table(), &theme, ColumnSelection::Fitting);
    // Lines with commands may be too long: they are never wrapped, so that users can copy them.
    let others = text.lines().filter(|line| !line.starts_with("elastickv"));
    let longest = others.map(|line| line.chars().count()).max().unwrap_or(0);
    assert!(longest <= columns, "{longest} columns are used instead of {columns}:\n{text}");
    assert!(!text.lines().any(|line| line.ends_with(' ')), "lines end in blanks:\n{text}");
    if hidden.is_empty() { text } else { format!("{text}not shown: {}\n", hidden.join(", ")) }
}

fn stderr_text<R: Report>(finished: &FinishedCommand<R>) -> String {
    let warnings =
        finished.facts.warnings.iter().map(|warning| failure::warning_line(warning, &Theme::PLAIN));
    let error = finished.error();
    let error = error.map(|error| failure::four_lines(error, CLI, "elastickv-admin", &Theme::PLAIN));
    warnings.chain(error).collect()
}

/// Checks that the document has exactly the fields that its schema describes.
fn check_document<R: Report>(finished: &FinishedCommand<R>) {
    let document: Value = serde_json::from_str(&envelope::json(finished, CLI).unwrap()).unwrap();
    let schema = DocumentKind::find(R::KIND).unwrap().schema();
    let fields = |object: &Value| object.as_object().unwrap().keys().cloned().collect::<BTreeSet<_>>();
    assert_eq!(fields(&document), fields(&schema["properties"]), "{}", R::KIND);
}
