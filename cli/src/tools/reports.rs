//! Reports of the commands that need no cluster.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::args::OutputFormat;
use crate::error::Code;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct VersionReport {
    pub version: &'static str,
    pub build_sha: &'static str,
    pub formats: BTreeMap<&'static str, u32>,
}

impl Report for VersionReport {
    const KIND: &'static str = "Version";

    fn table(&self) -> Table {
        let formats: Vec<String> =
            self.formats.iter().map(|(name, version)| format!("{name} v{version}")).collect();
        Table::new()
            .line(format!("elastickv-admin {}", self.version))
            .line(format!("build    {}", self.build_sha))
            .line(format!("formats  {}", formats.join(", ")))
    }

    fn short(&self) -> String {
        format!("{} {}\n", self.version, self.build_sha)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ExplainReport {
    pub codes: Vec<CodeView>,
    #[serde(skip)]
    pub list: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct CodeView {
    pub code: String,
    pub name: &'static str,
    pub exit_code: u8,
    pub title: &'static str,
    pub state: &'static str,
    pub r#try: String,
    pub story: &'static str,
}

impl ExplainReport {
    pub fn one(code: Code, cli: &str) -> Self {
        Self { codes: vec![view(code, cli)], list: false }
    }

    pub fn all(cli: &str) -> Self {
        Self { codes: Code::ALL.iter().map(|code| view(*code, cli)).collect(), list: true }
    }
}

fn view(code: Code, cli: &str) -> CodeView {
    let entry = code.entry();
    CodeView {
        code: code.to_string(),
        name: entry.name,
        exit_code: entry.exit.code(),
        title: entry.title,
        state: entry.state,
        r#try: entry.hint.replace("{cli}", cli),
        story: entry.story,
    }
}

impl Report for ExplainReport {
    const KIND: &'static str = "Explanation";

    fn table(&self) -> Table {
        if self.list {
            let grid = Grid::of(&self.codes)
                .left("CODE", Always, |code| &code.code)
                .left("NAME", IfRoom(2), |code| code.name)
                .right("EXIT", IfRoom(1), |code| code.exit_code)
                .left("MEANING", Always, |code| code.title);
            return Table::new().grid(grid);
        }
        self.codes.iter().fold(Table::new(), |table, code| {
            table
                .line(Cell::new(Tone::Heading, format!("{} {}: {}", code.code, code.name, code.title)))
                .lines(["", code.story, ""])
                .line(format!("Data: {}.", code.state))
                .line(format!("Exit status: {}.", code.exit_code))
                .line(format!("Try: {}", code.r#try))
        })
    }
}

/// A completion script.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct CompletionsReport {
    pub shell: String,
    pub script: String,
}

impl Report for CompletionsReport {
    const KIND: &'static str = "Completions";

    fn table(&self) -> Table {
        Table::new()
    }

    fn verbatim(&self, _format: OutputFormat) -> Option<Vec<u8>> {
        Some(self.script.clone().into_bytes())
    }
}

/// The files that were written.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct PagesReport {
    pub files: Vec<String>,
}

impl Report for PagesReport {
    const KIND: &'static str = "Pages";

    fn table(&self) -> Table {
        Table::new().line(format!("{} files written", self.files.len()))
    }

    fn short(&self) -> String {
        self.files.iter().map(|file| file.clone() + "\n").collect()
    }
}

/// The schema of one kind of document. The schema is printed on its own, so that it can be saved to a file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct SchemaReport {
    /// The kind that the schema describes.
    pub of: String,
    /// A JSON Schema of draft 2020-12.
    pub document: Value,
}

impl Report for SchemaReport {
    const KIND: &'static str = "Schema";

    fn table(&self) -> Table {
        Table::new().line(format!("{:#}", self.document))
    }

    fn verbatim(&self, _: OutputFormat) -> Option<Vec<u8>> {
        Some(format!("{:#}\n", self.document).into_bytes())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct SchemasReport {
    pub kinds: Vec<SchemaRow>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct SchemaRow {
    pub kind: &'static str,
    /// How documents of this kind are used: as the result of a command, or as items in a stream.
    pub form: &'static str,
}

impl Report for SchemasReport {
    const KIND: &'static str = "Schemas";

    fn table(&self) -> Table {
        let grid = Grid::of(&self.kinds);
        Table::new().grid(grid.left("KIND", Always, |row| row.kind).left("OF", IfRoom(1), |row| row.form))
    }
}
