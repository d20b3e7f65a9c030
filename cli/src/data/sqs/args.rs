//! `elastickv-admin sqs …`

use clap::{Args, Subcommand, value_parser};

use crate::args::{ExpectArgs, SafetyOptions};

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = "\
To create and change queues, use any SQS client, such as `aws sqs`.
These commands do not use the SQS port.

Examples:
  elastickv-admin sqs list
  elastickv-admin sqs show jobs-failed
  elastickv-admin sqs redrive jobs-failed")]
pub enum SqsCommand {
    /// List the queues with their depth and the age of their oldest message
    #[command(after_help = "\
The metrics name a queue by its ID.

Examples:
  elastickv-admin sqs list
  elastickv-admin sqs list --prefix shop- -o wide")]
    List(QueuesArgs),

    /// Show the oldest messages of a queue without receiving them
    #[command(after_help = "\
The messages stay visible, and their receive counts do not change.

Examples:
  elastickv-admin sqs show jobs-failed
  elastickv-admin sqs show jobs --limit 1 -o json")]
    Show(PeekArgs),

    /// Delete all messages of a queue
    #[command(after_help = "\
This includes the messages that are delayed or in flight.

Examples:
  elastickv-admin sqs purge jobs
  elastickv-admin sqs purge jobs --yes --expect-cluster prod")]
    Purge(PurgeArgs),

    /// Move the messages of a dead-letter queue back to their queues
    #[command(after_help = "\
The cluster moves the messages, and continues if you interrupt this command.
If the same redrive is already running, this command waits for it.

Examples:
  elastickv-admin sqs redrive jobs-failed
  elastickv-admin sqs redrive jobs-failed --to jobs-slow --rate 50
  elastickv-admin sqs redrive jobs-failed --cancel")]
    Redrive(RedriveArgs),
}

impl SqsCommand {
    pub fn safety(&self) -> Option<SafetyOptions<'_>> {
        match self {
            Self::List(_) | Self::Show(_) => None,
            Self::Purge(args) => Some(SafetyOptions::of_many(&args.expect).asking()),
            Self::Redrive(args) => Some(SafetyOptions::of_many(&args.expect)),
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct QueuesArgs {
    /// List only the queues whose names begin with this text
    #[arg(long, value_name = "TEXT")]
    pub prefix: Option<String>,
}

#[derive(Args, Debug, Clone)]
pub struct PeekArgs {
    /// Name of the queue
    pub queue: String,
    /// Number of messages, up to 10
    #[arg(long, value_name = "NUMBER", default_value_t = 10, value_parser = value_parser!(u32).range(1..=10))]
    pub limit: u32,
}

#[derive(Args, Debug, Clone)]
pub struct PurgeArgs {
    /// Name of the queue
    pub queue: String,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct RedriveArgs {
    /// Name of the dead-letter queue
    pub queue: String,
    /// Move all messages to this queue (default: the queue that each one came from)
    #[arg(long, value_name = "QUEUE")]
    pub to: Option<String>,
    /// Messages per second, up to 500 (default: as fast as the clients of the cluster allow)
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u32).range(1..=500))]
    pub rate: Option<u32>,
    /// Stop the running redrive; the moved messages stay where they are
    #[arg(long, conflicts_with_all = ["to", "rate"])]
    pub cancel: bool,
    #[command(flatten)]
    pub expect: ExpectArgs,
}
