//! Arguments of commands that need no cluster.

use std::path::PathBuf;

use clap::{Args, ValueHint};
use clap_complete::Shell;

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
Examples:
  elastickv-admin explain EK-1003
  elastickv-admin explain NoQuorum
  elastickv-admin explain                list every code")]
pub struct ExplainArgs {
    /// Error code, such as EK-1003, 1003 or NoQuorum (default: list all codes)
    pub code: Option<String>,
}

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
Each JSON document has a field `kind`, and each kind has its own schema (JSON
Schema draft 2020-12). The schemas allow unknown fields, because later releases
may add fields.

Examples:
  elastickv-admin schema --list
  elastickv-admin schema ClusterStatus > cluster-status.schema.json
  elastickv-admin cluster status -o json | check-jsonschema --schemafile cluster-status.schema.json -")]
pub struct SchemaArgs {
    /// Kind of document, as `schema --list` shows it
    #[arg(required_unless_present = "list")]
    pub kind: Option<String>,
    /// List all kinds
    #[arg(long, conflicts_with = "kind")]
    pub list: bool,
}

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
Examples:
  elastickv-admin completions bash > /etc/bash_completion.d/elastickv-admin
  elastickv-admin completions zsh > \"${fpath[1]}/_elastickv-admin\"
  elastickv-admin completions fish > ~/.config/fish/completions/elastickv-admin.fish
  source <(elastickv-admin completions bash)")]
pub struct CompletionsArgs {
    /// Name of the shell
    #[arg(value_enum)]
    pub shell: Shell,
}

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
Examples:
  elastickv-admin man /usr/local/share/man/man1
  elastickv-admin man . && man ./elastickv-admin-cluster-status.1")]
pub struct ManArgs {
    /// Existing directory to write the pages to
    #[arg(value_hint = ValueHint::DirPath)]
    pub directory: PathBuf,
}
