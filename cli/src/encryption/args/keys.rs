//! `elastickv-admin encryption keys …`

use clap::{Args, Subcommand};

#[derive(Subcommand, Debug, Clone)]
pub enum KeysCommand {
    /// List the DEKs, and estimate when the active ones reach a limit
    #[command(after_help = "\
A DEK has limits for its age, its nonces and the restarts of a node. The estimates
use the measured rates. The cluster replaces a DEK before it reaches a limit.

Examples:
  elastickv-admin encryption keys list
  elastickv-admin encryption keys list --all     includes retired DEKs
  elastickv-admin encryption keys list -o short | while read key purpose state; do ...; done")]
    List(KeysListArgs),
    /// Show the details of one DEK, such as its state and the nodes that may use it
    #[command(after_help = "\
Examples:
  elastickv-admin encryption keys show 305419896
  elastickv-admin encryption keys show 0x12345678
  elastickv-admin encryption keys show 0x12        a unique prefix")]
    Show(KeysShowArgs),
}

#[derive(Args, Debug, Clone)]
pub struct KeysListArgs {
    /// Include retired DEKs
    #[arg(long)]
    pub all: bool,
}

#[derive(Args, Debug, Clone)]
pub struct KeysShowArgs {
    /// Id of the DEK: decimal, hexadecimal with 0x, or a unique prefix
    #[arg(value_name = "ID")]
    pub key: String,
}
