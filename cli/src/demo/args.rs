//! `elastickv-admin demo …`

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = "\
The nodes run on this machine, in a temporary directory and on free loopback
ports. At the end, everything is deleted. The demo runs the same commands that
you would type. Each node also has a Redis port. To try it with redis-cli,
use --pause.

Examples:
  elastickv-admin demo walk
  elastickv-admin demo quick")]
pub enum DemoCommand {
    /// Encrypt a three-node cluster while a client writes to it, then search the files for plaintext
    #[command(after_help = "\
Examples:
  elastickv-admin demo quick
  elastickv-admin demo quick --server target/debug/elastickv --keep")]
    Quick(DemoArgs),

    /// Demonstrate encryption, key rotation, recovery from failures, and backups
    #[command(after_help = "\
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
  elastickv-admin demo walk
  elastickv-admin demo walk --pause                  waits before each stage
  elastickv-admin demo walk --assert -o json         for automated tests")]
    Walk(DemoArgs),

    /// Run another program, and stop it when the demo ends
    #[command(hide = true)]
    Attached(AttachedArgs),
}

#[derive(Args, Debug, Clone)]
pub struct DemoArgs {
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

#[derive(Args, Debug, Clone)]
pub struct AttachedArgs {
    /// Process id of the demo
    #[arg(long)]
    pub parent: u32,
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub line: Vec<OsString>,
}
