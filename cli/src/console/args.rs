//! `elastickv-admin ui`

use clap::Args;

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
The command prints a link that signs in one browser, and runs until Ctrl-C. The
console uses your context and your credentials. It listens only on 127.0.0.1.
To open it from another machine, choose a port and forward it with SSH.

Examples:
  elastickv-admin ui
  elastickv-admin --context prod ui --allow-changes
  elastickv-admin ui --port 8600     after: ssh -L 8600:127.0.0.1:8600 HOST")]
pub struct ConsoleArgs {
    /// Port on 127.0.0.1 (default: any free port)
    #[arg(long, value_name = "NUMBER", default_value_t = 0, hide_default_value = true)]
    pub port: u16,
    /// Allow the console to run encryption steps. They have the same checks and confirmations as the commands
    #[arg(long, help_heading = "Safety")]
    pub allow_changes: bool,
}
