//! `elastickv-admin demo …`

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
The nodes run in a temporary directory and on free loopback ports. The demo runs
the same commands that you would type, and deletes everything at the end.

The demo starts three voters and a learner without encryption. A client writes
all the time. The demo enables encryption of new values. Then it enables
encryption of the log, and kills the leader during this step. Next, the demo
replaces a data encryption key. It damages and repairs the key file (sidecar) of
a node. Finally, it creates, verifies and restores a backup.

At the end, the demo reads back all acknowledged writes. It also searches the
files of all nodes for the written values, and fails if it finds any. To test
the search itself, the demo also searches once before it enables encryption.
That first search must find the values.

Examples:
  elastickv-admin demo
  elastickv-admin demo --pause                  waits before each stage
  elastickv-admin demo --assert -o json         for automated tests")]
pub struct DemoArgs {
    #[command(subcommand)]
    pub command: Option<DemoCommand>,

    /// Path of the server program (default: `elastickv` in the directory of this program)
    #[arg(long, value_name = "FILE", value_hint = ValueHint::ExecutablePath)]
    pub server: Option<PathBuf>,

    /// Redis port of the first node; if the port is in use or 0, the demo chooses a free port
    #[arg(long, value_name = "PORT", default_value_t = 6379)]
    pub redis_port: u16,

    /// Wait for the Enter key before each stage
    #[arg(long, conflicts_with = "assert")]
    pub pause: bool,

    /// Also fail if too few writes were acknowledged, or if the client of the demo had to wait too long
    #[arg(long)]
    pub assert: bool,

    /// Keep the directory of the nodes, and print its path
    #[arg(long)]
    pub keep: bool,
}

#[derive(Subcommand, Debug, Clone)]
pub enum DemoCommand {
    /// Run another program, and stop it when the demo ends
    #[command(hide = true)]
    Attached(AttachedArgs),
}

#[derive(Args, Debug, Clone)]
pub struct AttachedArgs {
    /// Process id of the demo
    #[arg(long)]
    pub parent: u32,
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub line: Vec<OsString>,
}
