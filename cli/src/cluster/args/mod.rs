//! `elastickv-admin cluster …`

pub mod rebalance;

use std::str::FromStr;
use std::time::Duration;

use clap::builder::PossibleValue;
use clap::{Args, Subcommand, ValueEnum};
use elastickv_types::LogIndex;

use self::rebalance::RebalanceArgs;
use super::activity::args::ActivityArgs;
use super::recover::args::RecoverArgs;
use super::settings::args::{ApplyArgs, ExportArgs};
use crate::args::{ChangeArgs, ExpectArgs, SafetyOptions, WatchArgs, duration};
use crate::data::hot_keys::args::HotKeysArgs;
use crate::setup::args::{ADD_HELP, AddNodeArgs, INIT_HELP, InitArgs};

const LEGEND: &str = "\
Terms:
  member    a node that belongs to the cluster, as a voter or a learner
  voter     a member that counts for the quorum, and can become the leader
  learner   a member that has the data but no vote; new members start as learners
  leader    the voter that accepts all writes
  lag       the number of committed log entries that a member has not applied yet
  drain     take a node out of service: it hands over its leadership and its replicas,
            and reports that it is not ready
  replica   the copy of a Raft group on one node; see `elastickv-admin range --help`
  digest    a hash of all data at one log index, to compare replicas

Examples:
  elastickv-admin cluster init prod n1=10.0.0.11 n2=10.0.0.12 n3=10.0.0.13 --generate-kek
  elastickv-admin cluster status
  elastickv-admin cluster add n4=10.0.0.14 --dir prod
  elastickv-admin cluster drain n2 --leaders-only && elastickv-admin cluster wait --for leader";

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = LEGEND)]
pub enum ClusterCommand {
    /// Write the files of a new cluster with TLS and encryption: certificates, settings and your context
    #[command(after_help = INIT_HELP)]
    Init(InitArgs),

    /// Print the users, quotas, policies and other settings as a YAML file, without secrets
    Export(ExportArgs),

    /// Make the settings match a file; with --dry-run, exits with 9 if they differ
    Apply(ApplyArgs),

    /// Show all members with their role, health, progress, disk space and build
    #[command(after_help = "\
Examples:
  elastickv-admin cluster status
  elastickv-admin cluster status -o wide
  elastickv-admin cluster status -o short          one line, for prompts and logs
  elastickv-admin cluster status --fail-on warn    for monitoring: exits with 4 if there are warnings
  elastickv-admin cluster status --watch           repeats until Ctrl-C
  elastickv-admin cluster status -o json | jq '.data.members[] | {name, ready}'")]
    Status(ClusterStatusArgs),

    /// Show requests, latency, resource use, slow requests and events of the last hour
    Activity(ActivityArgs),

    /// List the keys that get the most reads and writes
    HotKeys(HotKeysArgs),

    /// Add a node in one step: write its files, wait for it, and give it a vote if one is needed
    #[command(after_help = ADD_HELP)]
    Add(AddNodeArgs),

    /// Turn a learner into a voter
    #[command(after_help = "\
The learner must have caught up with the leader. If a new voter is far behind,
the cluster can lose its quorum.

Examples:
  elastickv-admin cluster wait --for learner-caught-up=n4 && elastickv-admin cluster promote n4")]
    Promote(PromoteArgs),

    /// Remove a node from the cluster permanently; its name can never be used again
    #[command(after_help = "\
To confirm, type the name of the cluster when the command asks for it. In
scripts, use both --yes and --expect-cluster. A voter can be removed only if a
majority of the other voters is reachable.

If the node is running, its replicas first move to other members. A healthy
learner takes the place of a removed voter.

Examples:
  elastickv-admin cluster remove n3
  elastickv-admin cluster remove n3 --yes --expect-cluster prod-tokyo")]
    Remove(RemoveArgs),

    /// Transfer the leadership to another voter
    #[command(after_help = "\
Examples:
  elastickv-admin cluster transfer-leader         the leader chooses an up-to-date voter
  elastickv-admin cluster transfer-leader n2
  elastickv-admin cluster transfer-leader n2 --max-lag 100")]
    TransferLeader(TransferLeaderArgs),

    /// Write a snapshot now; with --purge, also delete the log entries that the snapshot covers
    #[command(after_help = "\
Examples:
  elastickv-admin cluster snapshot                      on the leader
  elastickv-admin cluster snapshot --all --purge
  elastickv-admin cluster snapshot --member n2 --purge")]
    Snapshot(SnapshotArgs),

    /// Compare the data of all replicas; exits with 9 if the data differs
    #[command(after_help = "\
First, the leader hashes its data. Then the other members hash their data at the
same log index and timestamp. The command does this for each Raft group.

Examples:
  elastickv-admin cluster digest
  elastickv-admin cluster digest -o short | head -1")]
    Digest(DigestArgs),

    /// Spread the data evenly over the members, and keep it that way; the first use is irreversible
    #[command(after_help = rebalance::HELP)]
    Rebalance(RebalanceArgs),

    /// Take a node out of service: it hands over its leadership and its replicas, and reports that it is not ready
    #[command(after_help = "\
The command first waits until every group has a current majority without the node.
If the node has replicas of data groups, the command waits until they have moved
to other members. Ctrl-C only stops the waiting. The drain ends with
`cluster undrain`, or when the node restarts.

Examples:
  elastickv-admin cluster drain n2 --leaders-only && ssh n2 systemctl restart elastickv
  elastickv-admin cluster drain n2")]
    Drain(DrainArgs),

    /// Put a drained node back into service
    #[command(after_help = "\
Examples:
  elastickv-admin cluster undrain n2 && elastickv-admin cluster wait --for healthy")]
    Undrain(ClusterNodeArgs),

    /// Raise the cluster version after all members were upgraded; this is irreversible
    #[command(after_help = "\
Until you run this command, upgraded members use only formats that the previous
build understands, so you can return to that build. All voters and learners must
answer and support the new version. `cluster status -o wide` shows the versions.

Examples:
  elastickv-admin cluster finalize-upgrade
  elastickv-admin cluster finalize-upgrade --yes --expect-cluster prod-tokyo")]
    FinalizeUpgrade(FinalizeUpgradeArgs),

    /// Move the cluster's time to the clocks after they have jumped; this is irreversible
    #[command(after_help = "\
If the clocks of the voters jump by more than five seconds, the cluster keeps its
own time, and `doctor` reports EK-2024. Run this command only if the clocks are
correct, for example after a pause of all machines. Values whose expiry time is
skipped are lost. If the clocks are wrong, correct them instead.

Examples:
  elastickv-admin cluster accept-clocks --dry-run
  elastickv-admin cluster accept-clocks --yes --expect-cluster prod-tokyo")]
    AcceptClocks(AcceptClocksArgs),

    /// Delete the damaged rows of which no member has a copy; this is irreversible
    #[command(after_help = "\
If `doctor` reports EK-2022, try `backup restore` first. You can also overwrite or
delete the data through its protocol. This command removes what is left. All
members of the affected groups must run, because each of them may have a copy.

Examples:
  elastickv-admin cluster delete-lost-rows --dry-run
  elastickv-admin cluster delete-lost-rows --yes --expect-cluster prod-tokyo")]
    DeleteLostRows(DeleteLostRowsArgs),

    /// Wait until the given conditions are true; exits with 8 if --deadline passes first
    #[command(after_help = "\
Conditions:
  ready                  the leader commits, and all members and replicas are ready
  leader                 there is a leader, and it has committed recently
  healthy                the same as ready, and all members and replicas are current
  applied=INDEX          every member has applied this log entry of the control group
  member=NAME:STATE      STATE is voter, learner, leader, ready, drained or absent
  learner-caught-up=NAME the learner is at most --max-lag entries behind the leader

Examples:
  elastickv-admin cluster wait --for ready --deadline 60s
  elastickv-admin cluster wait --for member=n4:voter
  elastickv-admin cluster wait --for leader --for member=n2:ready")]
    Wait(WaitArgs),

    /// Show the log levels of the members, or change them temporarily
    #[command(after_help = "\
Without LEVEL, the command shows the level of each member. A new level lasts for
the time that you set with --for. Then the node returns to its configured level.
Third-party libraries never log at the levels debug and trace. Each change is
recorded in the audit log.

Examples:
  elastickv-admin cluster log-level
  elastickv-admin cluster log-level debug --node n2 --for 10m
  elastickv-admin cluster log-level elastickv_log=trace --node n2
  elastickv-admin cluster log-level --reset")]
    LogLevel(LogLevelArgs),

    /// Translate between the name of a resource and its id in the audit log and the metrics
    #[command(after_help = "\
This also works for a resource that was deleted. With -o short, the command
prints only the translation.

Examples:
  elastickv-admin cluster resolve table:orders -o short
  elastickv-admin cluster resolve object:photos/2026/cat.jpg")]
    Resolve {
        /// A name such as table:orders, queue:jobs or bucket:photos, or an id from the log
        resource: String,
    },

    /// Continue with the remaining members after a majority of voters or replicas is lost for good
    Recover(RecoverArgs),
}

impl ClusterCommand {
    pub fn safety(&self) -> Option<SafetyOptions<'_>> {
        match self {
            Self::Add(args) => Some(SafetyOptions::of_change(&args.change)),
            Self::Apply(args) => Some(SafetyOptions::of_many(&args.expect)),
            Self::Recover(args) => Some(SafetyOptions::of_many(&args.expect).asking()),
            Self::Promote(args) => Some(SafetyOptions::of_change(&args.change)),
            Self::Remove(args) => Some(SafetyOptions::of_change(&args.change).asking()),
            Self::FinalizeUpgrade(args) => Some(SafetyOptions::of_change(&args.change).asking()),
            Self::DeleteLostRows(args) => Some(SafetyOptions::of_change(&args.change).asking()),
            Self::AcceptClocks(args) => Some(SafetyOptions::of_change(&args.change).asking()),
            Self::TransferLeader(args) => Some(SafetyOptions::of_change(&args.change)),
            Self::Rebalance(args) => Some(SafetyOptions::of_many(&args.expect)),
            Self::Drain(DrainArgs { node: args, .. }) | Self::Undrain(args) => {
                Some(SafetyOptions::of_change(&args.change))
            }
            Self::Snapshot(args) => Some(SafetyOptions::of_many(&args.expect)),
            Self::LogLevel(args) => args.changes().then(|| SafetyOptions::of_many(&args.expect)),
            _ => None,
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct ClusterStatusArgs {
    #[command(flatten)]
    pub watching: WatchArgs,
}

/// An option that detects concurrent membership changes.
#[derive(Args, Debug, Clone, Default)]
pub struct PreviousIndexArgs {
    /// Fail unless the current membership has this log index; see `cluster status -o json` (default: the current index)
    #[arg(long, value_name = "INDEX", help_heading = "Safety", value_parser = log_index)]
    pub previous_index: Option<LogIndex>,
}

#[derive(Args, Debug, Clone)]
pub struct PromoteArgs {
    /// Name or address of the learner
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// Promote the learner only if it has applied this log entry
    #[arg(long, value_name = "INDEX", value_parser = log_index)]
    pub min_applied_index: Option<LogIndex>,
    /// Promote the learner even if it is far behind
    #[arg(long, conflicts_with = "min_applied_index")]
    pub even_if_lagging: bool,
    #[command(flatten)]
    pub previous: PreviousIndexArgs,
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Args, Debug, Clone)]
pub struct RemoveArgs {
    /// Name or address of the member
    #[arg(value_name = "MEMBER")]
    pub member: String,
    #[command(flatten)]
    pub previous: PreviousIndexArgs,
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Args, Debug, Clone)]
pub struct FinalizeUpgradeArgs {
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Args, Debug, Clone)]
pub struct DeleteLostRowsArgs {
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Args, Debug, Clone)]
pub struct AcceptClocksArgs {
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Args, Debug, Clone)]
pub struct TransferLeaderArgs {
    /// Name or address of the new leader (default: the current leader chooses a voter)
    #[arg(value_name = "MEMBER")]
    pub member: Option<String>,
    /// Maximum number of log entries that the new leader may be behind
    #[arg(long, value_name = "ENTRIES")]
    pub max_lag: Option<u64>,
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Args, Debug, Clone)]
pub struct SnapshotArgs {
    /// Delete the log entries that the snapshot covers
    #[arg(long)]
    pub purge: bool,
    /// Name or address of the member that writes the snapshot; can be repeated (default: the leader)
    #[arg(long, value_name = "MEMBER", conflicts_with = "all")]
    pub member: Vec<String>,
    /// Write a snapshot on every member
    #[arg(long)]
    pub all: bool,
    #[command(flatten)]
    pub group: GroupArgs,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct DigestArgs {
    #[command(flatten)]
    pub group: GroupArgs,
}

/// Selects a Raft group.
#[derive(Args, Debug, Clone)]
pub struct GroupArgs {
    /// Number of the Raft group; the control group has number 1 (default: all groups)
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    pub group: Option<u64>,
}

#[derive(Args, Debug, Clone)]
pub struct DrainArgs {
    /// Hand over only the leadership, and keep the replicas; use this before a restart
    #[arg(long)]
    pub leaders_only: bool,
    /// Drain the node even if a group has no current majority without it
    #[arg(long, help_heading = "Safety")]
    pub force: bool,
    #[command(flatten)]
    pub node: ClusterNodeArgs,
}

#[derive(Args, Debug, Clone)]
pub struct ClusterNodeArgs {
    /// Name or address of the member
    #[arg(value_name = "MEMBER")]
    pub member: String,
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Args, Debug, Clone)]
pub struct WaitArgs {
    /// Condition to wait for; if you repeat the option, all conditions must be true at the same time
    #[arg(long = "for", value_name = "CONDITION", required = true)]
    pub conditions: Vec<WaitCondition>,
    /// Maximum lag for the condition learner-caught-up, in log entries
    #[arg(long, value_name = "ENTRIES", default_value_t = 100)]
    pub max_lag: u64,
}

#[derive(Args, Debug, Clone)]
pub struct LogLevelArgs {
    /// New level: error, warn, info, debug or trace. For one module, use MODULE=LEVEL, such as elastickv_log=debug
    #[arg(value_name = "LEVEL", conflicts_with = "reset")]
    pub level: Option<String>,
    /// Name or address of a single member (default: all members)
    #[arg(long, value_name = "MEMBER")]
    pub node: Option<String>,
    /// How long the change lasts, at most 24h
    #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = duration)]
    pub lasting: Duration,
    /// Keep the change until the node is restarted
    #[arg(long, requires = "level", conflicts_with = "lasting")]
    pub until_restart: bool,
    /// Return to the configured level
    #[arg(long)]
    pub reset: bool,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

impl LogLevelArgs {
    pub fn changes(&self) -> bool {
        self.reset || self.level.is_some()
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WaitCondition {
    Ready,
    Leader,
    Healthy,
    Applied(LogIndex),
    Member(String, MemberState),
    CaughtUp(String),
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberState {
    Voter,
    Learner,
    Leader,
    Ready,
    Drained,
    Absent,
}

impl std::fmt::Display for WaitCondition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            WaitCondition::Ready => f.write_str("ready"),
            WaitCondition::Leader => f.write_str("leader"),
            WaitCondition::Healthy => f.write_str("healthy"),
            WaitCondition::Applied(index) => write!(f, "applied={index}"),
            WaitCondition::Member(name, state) => {
                let state = state.to_possible_value();
                write!(f, "member={name}:{}", state.as_ref().map_or("", PossibleValue::get_name))
            }
            WaitCondition::CaughtUp(name) => write!(f, "learner-caught-up={name}"),
        }
    }
}

impl FromStr for WaitCondition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=').unwrap_or((text, "")) {
            ("ready", "") => Ok(WaitCondition::Ready),
            ("leader", "") => Ok(WaitCondition::Leader),
            ("healthy", "") => Ok(WaitCondition::Healthy),
            ("applied", index) if !index.is_empty() => log_index(index).map(WaitCondition::Applied),
            ("learner-caught-up", name) if !name.is_empty() => Ok(WaitCondition::CaughtUp(name.to_owned())),
            ("member", value) if !value.is_empty() => member_condition(value),
            _ => Err(
                "expected ready, leader, healthy, applied=INDEX, member=NAME:STATE or learner-caught-up=NAME"
                    .to_owned(),
            ),
        }
    }
}

fn member_condition(text: &str) -> Result<WaitCondition, String> {
    let (name, state) = text.rsplit_once(':').ok_or("expected NAME:STATE, such as n4:voter")?;
    let state = MemberState::from_str(state, false)
        .map_err(|_| "the state must be voter, learner, leader, ready, drained or absent")?;
    Ok(WaitCondition::Member(name.to_owned(), state))
}

fn log_index(text: &str) -> Result<LogIndex, String> {
    text.parse().map(LogIndex::new).map_err(|_| format!("{text:?} is not a log index"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_conditions() {
        for text in ["ready", "leader", "healthy", "applied=17", "member=n4:voter", "learner-caught-up=n4"] {
            assert_eq!(text.parse::<WaitCondition>().unwrap().to_string(), text);
        }
        for text in
            ["", "applied", "applied=", "applied=x", "member=n4", "member=n4:boss", "ready=1", "READY"]
        {
            assert!(text.parse::<WaitCondition>().is_err(), "{text}");
        }
    }
}
