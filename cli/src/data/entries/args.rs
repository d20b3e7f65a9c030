//! Options of the commands that show stored data.

use clap::{Args, value_parser};

use crate::data::kv::args::NotationArgs;
use crate::output::notation::{Notation, RedactedBytes};

#[derive(Args, Debug, Clone)]
pub struct PageArgs {
    /// Size of the page, up to 1000
    #[arg(long, value_name = "NUMBER", default_value_t = 100, value_parser = value_parser!(u32).range(1..=1000))]
    pub limit: u32,
    /// Show the next page; the previous page names this position
    #[arg(long, value_name = "POSITION", value_parser = position, allow_hyphen_values = true)]
    pub after: Option<String>,
    /// Notation of keys
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub keys: Notation,
}

#[derive(Args, Debug, Clone)]
pub struct EntryArgs {
    /// The key
    #[arg(id = "entry", value_name = "KEY")]
    pub key: RedactedBytes,
    #[command(flatten)]
    pub notation: NotationArgs,
}

/// A position contains a key, so it is shown with escapes.
fn position(text: &str) -> Result<String, &'static str> {
    let bytes = Notation::Escaped.read(text.as_ref()).ok();
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or("copy the position from the previous page")
}
