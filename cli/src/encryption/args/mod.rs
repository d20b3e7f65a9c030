//! `elastickv-admin encryption …`

pub mod keys;
pub mod rewrite;
pub mod upkeep;

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum, ValueHint};
use elastickv_types::NodeName;

use self::keys::KeysCommand;
use self::rewrite::{RewriteArgs, RewriteCommand};
use self::upkeep::{
    ERASE_HELP, EraseArgs, GOAL_HELP, GoalCommand, POLICY_HELP, PolicyArgs, REPLACE_KEK_HELP, ReplaceKekArgs,
};
use super::scan::args::LeakArgs;
use crate::args::sizes::RateLimit;
use crate::args::{ChangeArgs, ConsentArgs, ExpectArgs, KekArgs, SafetyOptions, WatchArgs};

const LEGEND: &str = "\
Terms:
  DEK       data encryption key: encrypts values (storage) or log entries (raft)
  KEK       key encryption key: wraps (encrypts) the DEKs; see: elastickv-admin kms --help
  sidecar   the file with a node's wrapped DEKs; the node cannot start without it
  rotate    replace the active DEK; only new data uses the new DEK
  rewrap    wrap the same DEKs with another KEK
  rewrite   encrypt old data again with the active DEK
  retire    remove a replaced DEK from all nodes, when nothing needs it any more
  nonce     a number that must be unique for each encryption with the same DEK
  epoch     a counter that is part of each nonce; a node increases it at every
            start, and whenever the node runs out of nonces
  short id  two bytes computed from the name of a node; part of each nonce
  writer    a node that is registered to encrypt with a DEK
  stage     which of the encryption steps below the cluster has completed

To encrypt a cluster:
  encryption enable                     run all of the next four steps

  encryption bootstrap                  create the DEKs
  encryption enable-storage-envelope    encrypt new values
  encryption enable-raft-envelope       encrypt new log entries
  encryption rewrite                    encrypt older data
  encryption status                     show what is encrypted, and the next step

To replace keys later:
  encryption policy                     the cluster replaces its DEKs by itself
  encryption replace-deks               rotate, rewrite and retire in one command
  encryption replace-kek                change the KEK of the DEKs and the backups
  encryption goal                       follow, pause or cancel that work

Examples:
  elastickv-admin encryption status
  elastickv-admin encryption enable
  elastickv-admin encryption rotate-dek --purpose storage";

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = LEGEND)]
pub enum EncryptionCommand {
    /// Show the encryption state of all members: stage, DEKs, nonces, sidecars and the running operation
    #[command(after_help = "\
Examples:
  elastickv-admin encryption status
  elastickv-admin encryption status -o wide
  elastickv-admin encryption status -o short         one line, for prompts and logs
  elastickv-admin encryption status --fail-on warn   for monitoring: exits with 4 if there are warnings
  elastickv-admin encryption status --watch          repeats until Ctrl-C
  elastickv-admin encryption status --verify         checks all values; exits with 9 if there is a problem
  elastickv-admin encryption status -o json | jq -r '.data.stage'")]
    Status(EncryptionStatusArgs),

    /// Encrypt a running cluster completely: new values, new log entries and older data
    #[command(after_help = "\
The command checks all members, and asks once. The cluster then does the steps
enable-storage-envelope, enable-raft-envelope and rewrite, even if you interrupt the
command: see `encryption goal`. Each node must run with --encryption-enabled and the
same --kek. This cannot be undone.

Examples:
  elastickv-admin encryption enable
  elastickv-admin encryption enable --rate 20MiB/s --yes --expect-cluster prod-tokyo")]
    Enable(EnableArgs),

    /// Create the DEKs of the cluster; this does not encrypt anything yet
    #[command(after_help = "\
The leader generates a DEK for values and a DEK for the Raft log, and wraps both
with the KEK. You can skip this command, because enable-storage-envelope also
creates the DEKs. Creating the DEKs cannot be undone.

Examples:
  elastickv-admin encryption bootstrap --dry-run
  elastickv-admin encryption bootstrap
  elastickv-admin encryption bootstrap --yes --expect-cluster prod-tokyo --reason TICKET-17")]
    Bootstrap(OperationArgs),

    /// Encrypt every value that is written from now on
    #[command(after_help = "\
Older values remain plaintext until you run `encryption rewrite`. The command
returns when all members have applied the change. If --deadline passes first,
the exit status is 8. The change cannot be undone.

Examples:
  elastickv-admin encryption enable-storage-envelope --dry-run
  elastickv-admin encryption enable-storage-envelope
  elastickv-admin encryption enable-storage-envelope --yes --expect-cluster prod-tokyo")]
    EnableStorageEnvelope(OperationArgs),

    /// Encrypt every log entry that is written from now on
    #[command(after_help = "\
While the command runs, writes can be a few seconds slower, but they do not
fail. If `encryption status` later shows a Raft group with an unencrypted log,
run the command again. Encryption of the log cannot be disabled.

Examples:
  elastickv-admin encryption enable-raft-envelope --dry-run
  elastickv-admin encryption enable-raft-envelope
  elastickv-admin encryption enable-raft-envelope --yes --expect-cluster prod-tokyo")]
    EnableRaftEnvelope(OperationArgs),

    /// Replace the active DEK by a new one
    #[command(after_help = "\
Members that are down get the new DEK when they return. The old DEK is kept, so
that older data can still be decrypted.

Examples:
  elastickv-admin encryption rotate-dek --purpose storage
  elastickv-admin encryption rotate-dek --purpose raft --reason 'every quarter'
  elastickv-admin encryption rotate-dek --purpose storage -o json | jq .data.key_id")]
    RotateDek(RotateArgs),

    /// Replace the storage DEK and the raft DEK, rewrite all data, and retire the old DEKs
    #[command(after_help = "\
The cluster does the steps rotate-dek, rewrite and retire-dek for both DEKs, even if
you interrupt the command: see `encryption goal`. While that work has not ended, this
command only follows it.

Examples:
  elastickv-admin encryption replace-deks
  elastickv-admin encryption replace-deks --yes --expect-cluster prod-tokyo --reason 'every quarter'")]
    ReplaceDeks(ReplaceArgs),

    /// Replace the KEK of the DEKs and of all backups, without a restart
    #[command(after_help = REPLACE_KEK_HELP)]
    ReplaceKek(ReplaceKekArgs),

    /// Delete a table, queue, bucket, Redis database or prefix for good, and print a receipt
    #[command(after_help = ERASE_HELP)]
    Erase(EraseArgs),

    /// Follow, pause or cancel the work of `enable`, `replace-deks`, `replace-kek` and `erase`
    #[command(subcommand, after_help = GOAL_HELP)]
    Goal(GoalCommand),

    /// Show or set when the cluster replaces its DEKs, and whether a revoked KEK locks the data
    #[command(after_help = POLICY_HELP)]
    Policy(PolicyArgs),

    /// Wrap all DEKs with a new KEK; this is one step of `replace-kek`
    #[command(after_help = "\
First set `kek: NEW` and `kek-previous: OLD` on every node. Backups keep
their KEK.

The command is refused unless all members have the same --kek. Its result
names the KEK that wraps the DEKs.

If the KEK has leaked, a rewrap is not enough: use `replace-kek --leaked`.

Examples:
  elastickv-admin encryption rewrap-deks --dry-run
  elastickv-admin encryption rewrap-deks")]
    RewrapDeks(OperationArgs),

    /// Encrypt old data with the active DEK; this includes plaintext values
    #[command(after_help = "\
Each member encrypts all versions of its values, including tombstones. Then the
member erases the previous copies of these values from its store, log and
snapshots. Client requests have priority over the rewrite. The rewrite continues
after a restart. If you press Ctrl-C, the command exits with 8, but the rewrite
continues.

If encryption of the log is not enabled yet, the log still contains plaintext.
The command then ends with a warning.

Examples:
  elastickv-admin encryption rewrite --rate 20MiB/s
  elastickv-admin encryption rewrite --no-wait
  elastickv-admin encryption rewrite status --watch
  elastickv-admin encryption rewrite set-rate 5MiB/s")]
    Rewrite(RewriteArgs),

    /// Retire a replaced DEK: stop using it, and remove it from all nodes
    #[command(after_help = "\
The command first closes the DEK: nodes may no longer encrypt new data with it.
It then purges old logs and snapshots, and checks that no value uses the DEK.
If data still needs the DEK, the command fails and names the missing step. You
cannot override this check. The DEK stays closed, and you can try again later.

With --prepare, the command also runs the rewrite of the data that uses the DEK.

Examples:
  elastickv-admin encryption retire-dek --key-id 286331153 --dry-run      shows what needs the DEK
  elastickv-admin encryption retire-dek --key-id 0x11111111               after rotate-dek and rewrite
  elastickv-admin encryption retire-dek --all --prepare
  elastickv-admin encryption retire-dek --key-id 2863 --yes --expect-cluster prod-tokyo")]
    RetireDek(RetireArgs),

    /// Allow nodes to encrypt with a DEK; normally, nodes register for this automatically
    #[command(after_help = "\
A node must be registered as a writer before it can encrypt with a DEK. Nodes
register automatically whenever they start. Start the nodes before you run this
command, because the leader must ask each node for its current epoch.

Examples:
  elastickv-admin encryption register-writer n3
  elastickv-admin encryption register-writer n3 n4 --key-id 0x12345678")]
    #[command(hide = true)]
    RegisterWriter(RegisterArgs),

    /// Search the files of a stopped node for test values (canaries); exits with 9 if one is found
    Scan(LeakArgs),

    /// List the DEKs, or show one of them
    #[command(subcommand)]
    #[command(after_help = "\
Examples:
  elastickv-admin encryption keys list --all
  elastickv-admin encryption keys show 0x12345678")]
    Keys(KeysCommand),

    /// List past encryption operations, newest first
    #[command(after_help = "\
Examples:
  elastickv-admin encryption history
  elastickv-admin encryption history --limit 200 -o json | jq '.data.operations[] | {kind, state, actor}'
  elastickv-admin encryption history --id 01937a5e-0000-7000-8000-000000000001")]
    History(OperationHistoryArgs),

    /// Create a report for auditors: members, DEKs, past operations and results of `encryption scan`
    #[command(after_help = "\
The report is in Markdown, or in JSON with -o json. It shows the build, the KEK
and the encryption stage of each member. It also shows a fingerprint, which is a
hash of the member's DEKs and stage. Members at the same log index must have the
same fingerprint.

The exit status is 7 if a member did not answer. It is 9 if the fingerprints of
two members differ, or if `encryption scan` has found plaintext.

Examples:
  elastickv-admin encryption report > evidence.md
  elastickv-admin encryption scan --data-dir D --canary-file F -o json > n1.json
  elastickv-admin encryption report --leak-scan n1.json -o json > evidence.json")]
    Report(ReportArgs),

    /// Recreate the sidecar of a stopped node, if it is lost, damaged or outdated
    #[command(after_help = "\
The sidecar (encryption/keys.json) contains the wrapped DEKs, which a node needs
to start. The command reads the DEKs from the node's own store. An encrypted
store needs --kek; without it, the command reads key-hints.json. If neither is
readable, the command asks the leader. If the cluster is running, always pass
--endpoint. The node's files may contain an outdated epoch (restart counter),
and the cluster knows the latest epoch. The command keeps a copy of the old
sidecar. Afterwards, start the node and check its sidecar in
`encryption status`.

The command fails with EK-1403 if some files in the directory were restored from
an older copy than the other files.

Examples:
  elastickv-admin --endpoint 10.0.0.11:50051 encryption resync-sidecar --data-dir /var/lib/elastickv
  elastickv-admin encryption resync-sidecar --data-dir /var/lib/elastickv     use this if the whole cluster is down")]
    ResyncSidecar(ResyncArgs),

    /// Explain how to copy the data to a new, unencrypted cluster (encryption cannot be turned off)
    #[command(after_help = "Examples:\n  elastickv-admin encryption disable")]
    #[command(hide = true)]
    Disable,

    /// Compute the short id (a 16-bit hash) of each node name, and report collisions
    #[command(after_help = "\
The short id of a node is computed from its name and is part of all its nonces.
Each member of a cluster needs a different short id, so check a name before you
create the node. With --members, the names are also compared with the names of
the current members.

Examples:
  elastickv-admin encryption probe-node-id n1 n2 n3
  elastickv-admin encryption probe-node-id --members n4        compares n4 with the members
  elastickv-admin encryption probe-node-id --members           compares the members")]
    #[command(hide = true)]
    ProbeNodeId(ProbeNodeIdArgs),
}

impl EncryptionCommand {
    pub fn safety(&self) -> Option<SafetyOptions<'_>> {
        match self {
            Self::Bootstrap(step) | Self::EnableStorageEnvelope(step) | Self::EnableRaftEnvelope(step) => {
                Some(SafetyOptions::of_change(&step.change).asking())
            }
            Self::RewrapDeks(step) => Some(SafetyOptions::of_change(&step.change)),
            Self::RotateDek(rotate) => Some(SafetyOptions::of_change(&rotate.step.change)),
            Self::Enable(enable) => Some(SafetyOptions::of_many(&enable.expect).asking()),
            Self::ReplaceDeks(replace) => Some(SafetyOptions::of_many(&replace.expect).asking()),
            Self::ReplaceKek(replace) => Some(SafetyOptions::of_many(&replace.expect).asking()),
            Self::Erase(erase) => Some(SafetyOptions::of_many(&erase.expect).asking()),
            Self::Policy(policy) => policy.change().map(|_| SafetyOptions::of_many(&policy.expect)),
            Self::Goal(GoalCommand::Pause(args) | GoalCommand::Resume(args) | GoalCommand::Cancel(args)) => {
                Some(SafetyOptions::of_many(&args.expect))
            }
            Self::RetireDek(retire) => Some(SafetyOptions::of_change(&retire.step.change).asking()),
            Self::Rewrite(rewrite) => rewrite.safety(),
            Self::RegisterWriter(register) => Some(SafetyOptions::of_change(&register.change)),
            _ => None,
        }
    }

    /// True for commands that have no default time limit. They may have to process all values.
    pub fn is_unbounded(&self) -> bool {
        match self {
            Self::Rewrite(rewrite) => match &rewrite.command {
                None => true,
                Some(RewriteCommand::Status(status)) => status.watch,
                Some(_) => false,
            },
            Self::Status(status) => status.verify || status.watching.watch,
            Self::Goal(GoalCommand::Status(status)) => status.watch,
            Self::RetireDek(retire) => !retire.step.no_wait,
            Self::Enable(_) | Self::ReplaceDeks(_) | Self::ReplaceKek(_) | Self::Erase(_) => true,
            _ => false,
        }
    }

    /// True for commands that can take minutes. They get a longer default time limit.
    pub fn takes_long(&self) -> bool {
        matches!(
            self,
            Self::Bootstrap(_)
                | Self::EnableStorageEnvelope(_)
                | Self::EnableRaftEnvelope(_)
                | Self::RotateDek(_)
                | Self::RetireDek(_)
                | Self::RewrapDeks(_)
        )
    }
}

#[derive(Args, Debug, Clone)]
pub struct ResyncArgs {
    /// Data directory of the stopped node
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub data_dir: PathBuf,
    #[command(flatten)]
    pub keks: KekArgs,
    #[command(flatten)]
    pub consent: ConsentArgs,
}

#[derive(Args, Debug, Clone, Default)]
pub struct EncryptionStatusArgs {
    /// Check the values on all members, and show how many values use each DEK; exits with 9 if there is a problem
    #[arg(long, conflicts_with = "watch")]
    pub verify: bool,
    /// Check at most this number of values per second on each member
    #[arg(long, value_name = "ROWS", requires = "verify", value_parser = clap::value_parser!(u64).range(1..))]
    pub verify_rate: Option<u64>,
    #[command(flatten)]
    pub watching: WatchArgs,
}

/// The options of all operations that change the DEKs or the encryption stage.
#[derive(Args, Debug, Clone, Default)]
pub struct OperationArgs {
    /// Return as soon as the operation has started, with exit status 8
    #[arg(long, conflicts_with = "wait")]
    pub no_wait: bool,
    /// Wait until the operation has ended and all members have applied it; this is the default
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Args, Debug, Clone)]
pub struct RotateArgs {
    /// DEK to rotate: storage (encrypts values) or raft (encrypts log entries)
    #[arg(long)]
    pub purpose: KeyPurpose,
    #[command(flatten)]
    pub step: OperationArgs,
}

#[derive(Args, Debug, Clone)]
pub struct EnableArgs {
    /// Limit for the rewrite on each member, such as 20MiB/s (default: the setting of the context, or no limit)
    #[arg(long, value_name = "RATE")]
    pub rate: Option<RateLimit>,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct ReplaceArgs {
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct RetireArgs {
    /// Id of the DEK: decimal, hexadecimal with 0x, or a unique prefix
    #[arg(long, value_name = "ID", required_unless_present = "all")]
    pub key_id: Option<String>,
    /// Retire all replaced DEKs
    #[arg(long, conflicts_with_all = ["key_id",  "no_wait", "op_id"])]
    pub all: bool,
    /// First rewrite the data that uses the DEK
    #[arg(long, conflicts_with = "no_wait")]
    pub prepare: bool,

    #[command(flatten)]
    pub step: OperationArgs,
}

impl RetireArgs {
    /// Returns the value of `--key-id`, or an empty string with `--all`.
    pub fn key(&self) -> &str {
        self.key_id.as_deref().unwrap_or_default()
    }
}

/// What a DEK encrypts.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyPurpose {
    Storage,
    Raft,
}

impl KeyPurpose {
    pub fn word(self) -> &'static str {
        match self {
            KeyPurpose::Storage => "storage",
            KeyPurpose::Raft => "raft",
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct RegisterArgs {
    /// Names of members
    #[arg(value_name = "NODE", required = true)]
    pub nodes: Vec<NodeName>,
    /// Register the nodes only for this DEK (default: all DEKs that are not retired)
    #[arg(long, value_name = "ID")]
    pub key_id: Option<String>,
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Args, Debug, Clone)]
pub struct OperationHistoryArgs {
    /// Maximum number of operations
    #[arg(long, value_name = "NUMBER", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
    /// Show all details of the operation with this id
    #[arg(long, value_name = "UUID", conflicts_with = "limit")]
    pub id: Option<elastickv_types::OperationId>,
}

#[derive(Args, Debug, Clone)]
pub struct ReportArgs {
    /// File with the output of `encryption scan -o json`, to include in the report; can be repeated
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub leak_scan: Vec<PathBuf>,
}

#[derive(Args, Debug, Clone)]
pub struct ProbeNodeIdArgs {
    /// Names of nodes
    #[arg(value_name = "NAME", required_unless_present = "members")]
    pub names: Vec<NodeName>,
    /// Also check the names of the current members
    #[arg(long)]
    pub members: bool,
}
