//! `elastickv-admin encryption scan`

use std::num::NonZeroU64;
use std::path::PathBuf;

use clap::{Args, ValueHint};

use crate::args::KekArgs;
use crate::args::sizes::rate;

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
A canary is a unique value that you write to the cluster. To check that a node
stores no plaintext, stop the node and search its files for the canary. The
command searches for the first 16 bytes of each canary, in three forms:
unencoded, hexadecimal and Base64. It does not search inside compressed files
(elastickv does not compress its files). If a running node uses the directory,
the command fails (exit 11).

With --kek, the command also searches inside the encrypted files. There, names
are readable, but values must still have their own encryption.

The canary file has one canary per line: hex:DIGITS, base64:LETTERS or
text:LETTERS. Lines that start with # are ignored.

Examples:
  elastickv-admin encryption scan --data-dir /var/lib/elastickv --canary-file canaries
  elastickv-admin encryption scan --data-dir /var/lib/elastickv --canary-file canaries --rate 50MiB/s -o json")]
pub struct LeakArgs {
    /// Directory to search, with all its subdirectories
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub data_dir: PathBuf,

    /// File with the canaries
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub canary_file: PathBuf,

    /// Maximum speed, such as 50MiB/s
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub rate: Option<NonZeroU64>,

    #[command(flatten)]
    pub keks: KekArgs,
}
