//! `elastickv-admin audit …`

use std::num::NonZeroU64;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use elastickv_proto::v1;

use crate::args::{ExpectArgs, PointInTime, SafetyOptions, duration, sizes};

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = "\
The journal records each call that destroys data or changes access, keys or settings, before the call takes effect.
It summarizes logins, refusals and the reads of marked resources. These commands need the role admin.

Examples:
  elastickv-admin audit list --resource table:orders --since '2d ago'
  elastickv-admin audit verify")]
pub enum AuditCommand {
    /// Show who did what
    #[command(after_help = "\
The table shows a call with its outcome in one row. In the other formats, the outcome is an entry of its own.

Examples:
  elastickv-admin audit list --call DeleteTable --since '2d ago'
  elastickv-admin audit list --user shop -o wide
  elastickv-admin audit list --follow --after 0 -o ndjson")]
    List(AuditListArgs),
    /// Check that no entry was changed or removed
    #[command(after_help = "\
Only a hash from outside of the cluster can show that the journal was cut off or written anew.
This command prints the newest hash, and the nodes log it after each change.

Examples:
  elastickv-admin audit verify
  elastickv-admin audit verify --expect \"$(cat last-hash)\" -o short")]
    Verify {
        /// Also require this entry, as an earlier run or a log line has named it
        #[arg(long, value_name = "ENTRY:HASH", value_parser = link)]
        expect: Vec<ExpectedEntry>,
        #[command(flatten)]
        journal: JournalArgs,
    },
    /// Show the size and the settings of the journal
    #[command(after_help = "Examples:\n  elastickv-admin audit status")]
    Status,
    /// Set the retention, the size and the marked resources
    #[command(after_help = "\
A resource has the same form as in a grant, such as table:hr, 'bucket:files/hr/*', 'redis:card:*' or 'kv:pay/*'.

Examples:
  elastickv-admin audit configure --keep 730d --max-size 2GiB
  elastickv-admin audit configure --mark table:salaries")]
    Configure(ConfigureArgs),
}

impl AuditCommand {
    pub fn safety(&self) -> Option<SafetyOptions<'_>> {
        match self {
            Self::Configure(args) => Some(SafetyOptions::of_many(&args.expect)),
            Self::List(_) | Self::Verify { .. } | Self::Status => None,
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct JournalArgs {
    /// Use the journal of another cluster, which a restore has added. `audit status` lists the ids
    #[arg(long, value_name = "ID")]
    pub of_cluster: Option<String>,
}

#[derive(Args, Debug, Clone)]
pub struct AuditListArgs {
    /// Only entries from this time on: '2d ago' or an RFC 3339 time
    #[arg(long, value_name = "WHEN", help_heading = "Selection")]
    pub since: Option<PointInTime>,
    /// Only entries up to this time
    #[arg(long, value_name = "WHEN", help_heading = "Selection", conflicts_with = "follow")]
    pub until: Option<PointInTime>,
    /// Only this user, or `cluster` for the cluster's own actions
    #[arg(long, value_name = "NAME", help_heading = "Selection")]
    pub user: Option<String>,
    /// Only this resource, such as table:orders, 'bucket:shop-*', redis/0, user:shop or node:n1
    #[arg(long, help_heading = "Selection")]
    pub resource: Option<String>,
    /// Only this call, such as DeleteTable, flushdb, ChangeUser or Login
    #[arg(long, value_name = "NAME", help_heading = "Selection")]
    pub call: Option<String>,
    /// Omit the summaries
    #[arg(long, help_heading = "Selection")]
    pub changes: bool,
    /// Show this many of the newest calls
    #[arg(long, value_name = "N", default_value = "50", conflicts_with = "after")]
    pub limit: NonZeroU64,
    /// Show all entries after this one, instead of the newest. 0 is the beginning
    #[arg(long, value_name = "ENTRY")]
    pub after: Option<u64>,
    /// Wait for new entries until you press Ctrl-C
    #[arg(long, short)]
    pub follow: bool,
    #[command(flatten)]
    pub journal: JournalArgs,
}

#[derive(Args, Debug, Clone)]
#[command(group(ArgGroup::new("setting").required(true).multiple(true)))]
pub struct ConfigureArgs {
    /// Keep the entries for this time: at least 7d, and 365d by default
    #[arg(long, value_name = "TIME", value_parser = duration, group = "setting")]
    pub keep: Option<Duration>,
    /// Size of the journal, 512MiB by default. Calls and summaries have one half each
    #[arg(long, value_name = "SIZE", value_parser = size, group = "setting")]
    pub max_size: Option<NonZeroU64>,
    /// Summarize who reads this resource
    #[arg(long, value_name = "RESOURCE", group = "setting")]
    pub mark: Vec<String>,
    /// Remove a mark
    #[arg(long, value_name = "RESOURCE", group = "setting")]
    pub unmark: Vec<String>,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Clone, Copy, Debug)]
pub struct ExpectedEntry {
    number: u64,
    hash: [u8; 32],
}

impl ExpectedEntry {
    pub fn to_wire(self) -> v1::JournalLink {
        v1::JournalLink { number: self.number, hash: self.hash.to_vec().into() }
    }
}

fn link(text: &str) -> Result<ExpectedEntry, &'static str> {
    let parse = |(number, hash): (&str, &str)| {
        let number = number.parse::<NonZeroU64>().ok()?.get();
        Some(ExpectedEntry { number, hash: hex::decode(hash).ok()?.try_into().ok()? })
    };
    text.split_once(':')
        .and_then(parse)
        .ok_or("expected the number of an entry, a colon and 64 hexadecimal digits")
}

fn size(text: &str) -> Result<NonZeroU64, String> {
    sizes::size(text).ok_or_else(|| format!("{text:?} is not a size above zero, such as 500MiB or 2GiB"))
}
