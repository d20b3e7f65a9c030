//! Results, as tables and as JSON files.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result};
use elastickv_tests::workspace;
use serde_json::{Value, json};

use crate::machine;

/// The cells of a row, each with the heading of its column.
pub type Row = Vec<(&'static str, String)>;

fn now_unix() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

pub fn new_file(benchmark: &str) -> PathBuf {
    workspace::target_dir().join(format!("bench-results/{benchmark}-{}.json", now_unix()))
}

/// Write a result, with the time, the machine and the build profile.
pub fn save(file: &Path, mut result: Value) -> Result<()> {
    let fields = result.as_object_mut().context("a result must be a JSON object")?;
    fields.insert("taken_at_unix".to_owned(), json!(now_unix()));
    fields.insert("machine".to_owned(), machine::describe());
    fields.insert("profile".to_owned(), json!(workspace::profile()));
    fs::create_dir_all(file.parent().unwrap_or(Path::new(".")))?;
    fs::write(file, format!("{result:#}\n")).with_context(|| format!("cannot write {}", file.display()))?;
    println!("written to {}", file.display());
    Ok(())
}

pub fn print_table(rows: impl Iterator<Item = Row>) {
    let mut rows: Vec<Row> = rows.collect();
    let Some(first) = rows.first() else { return };
    let headings = first.iter().map(|&(heading, _)| (heading, heading.to_owned())).collect();
    rows.insert(0, headings);
    let width = |column: &str| {
        let cells = rows.iter().flatten().filter(|(heading, _)| *heading == column);
        cells.map(|(_, cell)| cell.len()).max().unwrap_or(0)
    };
    for row in &rows {
        let cells: Vec<_> = row.iter().map(|(heading, cell)| format!("{cell:>0$}", width(heading))).collect();
        println!("{}", cells.join("  "));
    }
}

pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let at = |index: usize| values.get(index).copied().unwrap_or_default();
    (at(values.len().saturating_sub(1) / 2) + at(values.len() / 2)) / 2.0
}
