//! Generates the manual pages from the command-line definition and the encryption guide.

mod markdown;

use std::path::{Path, PathBuf};

use clap::{Arg, Command, CommandFactory};
use clap_mangen::Man;
use roff::{Roff, roman};

use self::markdown::render_markdown;
use crate::command_list::{Cli, documented};
use crate::error::{CliError, Code};
use crate::local_files;
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::tools::args::ManArgs;
use crate::tools::reports::PagesReport;

const ENCRYPTION_GUIDE: &str = include_str!("../../../docs/encryption.md");
/// The footer of each page.
const SOURCE: &str = concat!("elastickv-admin ", env!("CARGO_PKG_VERSION"));

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GeneratedFile {
    /// Path relative to the output directory.
    pub name: String,
    pub bytes: Vec<u8>,
}

pub fn write(directory: &Path, pages: &[GeneratedFile]) -> Result<Vec<PathBuf>, String> {
    let write_page = |page: &GeneratedFile| {
        let path = directory.join(&page.name);
        local_files::write_page(&path, &page.bytes)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(path)
    };
    pages.iter().map(write_page).collect()
}

/// Manual pages of the program, of each command, and of the encryption guide.
pub fn manual() -> Vec<GeneratedFile> {
    let mut guide = Roff::new();
    guide.control("TH", ["elastickv-encryption", "7", "\"\"", SOURCE, "elastickv"]);
    guide.control("SH", ["NAME"]);
    guide.text([roman("elastickv-encryption - encryption at rest: concepts, tasks and recovery")]);
    let bytes = render_markdown(guide, ENCRYPTION_GUIDE).into_bytes();
    let mut pages = vec![GeneratedFile { name: "elastickv-encryption.7".to_owned(), bytes }];
    add_command_pages(documented(Cli::command()), &mut pages);
    pages
}

fn add_command_pages(command: Command, pages: &mut Vec<GeneratedFile>) {
    for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
        add_command_pages(sub.clone(), pages);
    }
    let man = Man::new(command.clone()).source(SOURCE).manual("elastickv");
    let mut bytes = Vec::new();
    man.render(&mut bytes).expect("writing to a vector does not fail");
    // Legends and examples are preformatted: keep their line breaks.
    let page = command
        .get_arguments()
        .fold(String::from_utf8_lossy_owned(bytes), with_value)
        .replacen(".SH EXTRA\n", ".SH NOTES AND EXAMPLES\n.nf\n", 1)
        .replacen(".SH VERSION\n", ".fi\n.SH VERSION\n", 1);
    pages.push(GeneratedFile { name: man.get_filename(), bytes: page.into_bytes() });
}

/// The synopsis of `clap_mangen` shows an option without its value.
fn with_value(page: String, option: &Arg) -> String {
    let shows_value = !option.is_hide_set() && option.get_action().takes_values();
    let (true, Some(long), Some([value, ..])) = (shows_value, option.get_long(), option.get_value_names())
    else {
        return page;
    };
    let flag = format!(r"\fB--{long}\fR").replace('-', r"\-");
    page.replacen(&flag, &format!(r"{flag} \fI{value}\fR"), 1)
}

pub fn run(args: &ManArgs) -> CommandResult<PagesReport> {
    let files = write(&args.directory, &manual()).map_err(|error| CliError::new(Code::LocalFile, error))?;
    let files = files.iter().map(|path| path.display().to_string()).collect();
    Ok(CommandOutput::read(PagesReport { files }))
}
