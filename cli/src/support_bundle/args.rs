//! `elastickv-admin support-bundle`

use std::path::PathBuf;

use clap::{Args, ValueHint};

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
The bundle is a tar.gz file that only you can read. Its MANIFEST.md lists all
files with their checksums. The manifest also says what was left out and why.
Check the content before you send the bundle.

The bundle never contains your key-value pairs, wrapped DEKs, KEKs, tokens or
private keys. However, the bundle can contain the name or the URI of a KEK. If a
member does not answer, its diagnostics are missing from the bundle. If no
member answers, the command still creates the bundle, and exits with 7.

With --log, the bundle includes lines from a server log. Only the levels error,
warn and info are included. Text that looks like a token or a key is removed
from these lines. --log also accepts the output of journalctl.

Examples:
  elastickv-admin support-bundle
  journalctl -u elastickv --since -1h | elastickv-admin support-bundle --log -
  elastickv-admin support-bundle --out /tmp/ticket-17.tar.gz --log n1/elastickv.log --log n2/elastickv.log
  tar -tzf elastickv-support-*.tar.gz")]
pub struct SupportArgs {
    /// File to create (default: a new file in the current directory)
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub out: Option<PathBuf>,
    /// Include the last lines of this server log (- for standard input); can be repeated
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub log: Vec<PathBuf>,
}
