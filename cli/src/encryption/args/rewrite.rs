//! `elastickv-admin encryption rewrite …`

use clap::{Args, Subcommand};

use crate::args::sizes::RateLimit;
use crate::args::{ChangeArgs, ExpectArgs, SafetyOptions};

/// Without a subcommand, the command starts a rewrite.
#[derive(Args, Debug, Clone)]
#[command(args_conflicts_with_subcommands = true)]
pub struct RewriteArgs {
    #[command(subcommand)]
    pub command: Option<RewriteCommand>,
    #[command(flatten)]
    pub start: StartArgs,
}

#[derive(Args, Debug, Clone, Default)]
pub struct StartArgs {
    /// Maximum speed on each member, such as 20MiB/s (default: the rate saved in the context, otherwise unlimited)
    #[arg(long, value_name = "RATE")]
    pub rate: Option<RateLimit>,
    /// Return as soon as the rewrite has started, with exit status 8
    #[arg(long, conflicts_with = "wait")]
    pub no_wait: bool,
    /// Wait until the rewrite has ended; this is the default
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Subcommand, Debug, Clone)]
pub enum RewriteCommand {
    /// Show the progress of the current rewrite, or the result of the last rewrite
    #[command(after_help = "\
Examples:
  elastickv-admin encryption rewrite status
  elastickv-admin encryption rewrite status --watch      follow the progress; Ctrl-C does not stop the rewrite
  elastickv-admin encryption rewrite status -o json | jq '.data.job.members[] | {member, activity, waiting_for}'")]
    Status(JobStatusArgs),
    /// Pause the rewrite
    #[command(after_help = "Examples:\n  elastickv-admin encryption rewrite pause")]
    Pause(JobArgs),
    /// Continue a paused rewrite
    #[command(after_help = "Examples:\n  elastickv-admin encryption rewrite resume")]
    Resume(JobArgs),
    /// Change the maximum speed of the rewrite
    #[command(after_help = "\
Examples:
  elastickv-admin encryption rewrite set-rate 5MiB/s
  elastickv-admin encryption rewrite set-rate unlimited")]
    SetRate(SetRateArgs),
    /// Cancel the rewrite. Encrypted values stay encrypted. The next rewrite starts from the beginning
    #[command(after_help = "Examples:\n  elastickv-admin encryption rewrite cancel")]
    Cancel(JobArgs),
}

impl RewriteArgs {
    pub fn safety(&self) -> Option<SafetyOptions<'_>> {
        let Some(command) = &self.command else { return Some(SafetyOptions::of_change(&self.start.change)) };
        match command {
            RewriteCommand::Status(_) => None,
            RewriteCommand::Pause(args) | RewriteCommand::Resume(args) | RewriteCommand::Cancel(args) => {
                Some(SafetyOptions::of_many(&args.expect))
            }
            RewriteCommand::SetRate(args) => Some(SafetyOptions::of_many(&args.expect)),
        }
    }
}

#[derive(Args, Debug, Clone, Default)]
pub struct JobStatusArgs {
    /// Show the progress until the rewrite has ended
    #[arg(long)]
    pub watch: bool,
}

#[derive(Args, Debug, Clone)]
pub struct JobArgs {
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct SetRateArgs {
    /// Maximum speed on each member, such as 5MiB/s, or unlimited
    #[arg(value_name = "RATE")]
    pub rate: RateLimit,
    #[command(flatten)]
    pub expect: ExpectArgs,
}
