//! `elastickv-admin kv txn`

use std::path::PathBuf;

use clap::{Args, ValueHint};

use super::NotationArgs;
use crate::args::ChangeArgs;

pub const HELP: &str = "\
Each line of the script is one of:
  get KEY                     print the value of the key
  check KEY absent            continue only if the key has no value
  check KEY exists            continue only if the key has a value
  check KEY TIMESTAMP         continue only if the value has this commit timestamp
  put KEY VALUE [ttl=TIME]    write a value
  delete KEY                  delete a key

Empty lines and lines that start with # are ignored. Separate words with spaces.
A word in double quotes can contain spaces, \\xNN, \\n, \\t, \\\\ and \\\".
Words without quotes are read in the notation of --keys or --values.

All `get` lines read the same snapshot of the data. They also see the changes
that earlier lines of the script have made. If a check is false, nothing is
changed. If another client changes a key that the script has read, the
transaction has a conflict. The command then runs the script again, up to
--retries times.

Examples:
  elastickv-admin kv txn move.txt
  printf 'check seat/12 absent\\nput seat/12 ada\\nput guest/ada seat/12\\n' | elastickv-admin kv txn -
  printf 'get balance/a\\nget balance/b\\n' | elastickv-admin kv txn - -o json";

#[derive(Args, Debug, Clone)]
pub struct TxnArgs {
    /// Script file; - means standard input
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub script: PathBuf,
    /// Maximum number of retries after conflicts
    #[arg(long, value_name = "TIMES", default_value_t = 10)]
    pub retries: u32,
    #[command(flatten)]
    pub notation: NotationArgs,
    #[command(flatten)]
    pub change: ChangeArgs,
}
