//! `elastickv-admin user …`

use std::time::Duration;

use clap::{Args, Subcommand};

use super::issuers;
use super::issuers::args::IssuerCommand;
use crate::args::{ExpectArgs, SafetyOptions, duration};

const LEGEND: &str = "\
A user has one token for gRPC, Redis and /metrics, and optionally an access key
for DynamoDB, SQS and S3. These commands need the role admin.

A privilege is a role, or a grant of the form ACTIONS=RESOURCE. Quote it for the shell.
  roles      monitor   read metrics
             operate   snapshots, backups, drains, rewrites
             admin     users, members, encryption keys
  actions    read      read and list
             write     change data; includes read and append
             append    only send to a queue, or upload new objects
             manage    create and change tables, queues, buckets, backups, functions
             drop      delete those, ranges and object versions; flush, purge
             all       all of these; combine others with commas
             bypass    override the object lock in governance mode; not in all
  resources  kv:NAME  redis:NAME  redis/DATABASE:NAME  channel:NAME  table:NAME
             queue:NAME  bucket:NAME  bucket:NAME/KEY  scripts  functions  *
A NAME that ends with * is a prefix. Lua scripts need write=scripts.

Examples:
  elastickv-admin user add shop 'write=redis:shop:*' 'all=table:shop-*' --access-key
  elastickv-admin user add prometheus monitor
  elastickv-admin user can shop write redis/0:shop:cart";

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = LEGEND)]
pub enum UserCommand {
    /// Add a user, and show its secrets once
    #[command(after_help = "\
`elastickv-admin user --help` explains the privileges.

Examples:
  elastickv-admin user add shop 'write=redis:shop:*' 'all=table:shop-*' --access-key
  elastickv-admin user add prometheus monitor -o short > prometheus.token
  elastickv-admin user add contractor 'read=*' --valid-for 30d
  elastickv-admin user add alice operate admin --certificate")]
    Add(AddUserArgs),

    /// List the users with their privileges
    #[command(after_help = "\
The list omits the operators in the access files of the nodes.

Examples:
  elastickv-admin user list")]
    List,

    /// Show the privileges, limits and credentials of a user, without secrets
    #[command(after_help = "Examples:\n  elastickv-admin user show shop")]
    Show(UserNameArgs),

    /// Remove a user; its open connections can no longer be used
    #[command(after_help = "Examples:\n  elastickv-admin user remove shop")]
    Remove(ChangedUserArgs),

    /// Give privileges to a user
    #[command(after_help = "\
`elastickv-admin user --help` explains the privileges.

Examples:
  elastickv-admin user grant shop 'read=kv:prices/*' 'write=channel:shop.*'")]
    Grant(PrivilegeArgs),

    /// Take privileges from a user; this also ends its watches, subscriptions and blocked commands
    #[command(after_help = "\
The command also removes the actions from grants for parts of the resource. It
is refused if another grant would still allow one of the actions.

Examples:
  elastickv-admin user revoke shop 'read=kv:prices/*'
  elastickv-admin user revoke shop 'all=*'")]
    Revoke(PrivilegeArgs),

    /// Replace the secrets of a user, and show the new ones once
    #[command(after_help = "\
Examples:
  elastickv-admin user rotate shop --keep-old 1h    time to update the application
  elastickv-admin user rotate shop                  after a leak")]
    Rotate(RotateUserArgs),

    /// Limit the connections and the request rate of a user on each node
    #[command(after_help = "\
Above the rate, Redis commands wait. Requests of other protocols get an error
that clients retry.

Examples:
  elastickv-admin user limit shop --connections 200 --rate 5000
  elastickv-admin user limit shop --rate 0")]
    Limit(LimitUserArgs),

    /// Explain whether a user may do something; exits with 9 if it may not
    #[command(after_help = "\
Examples:
  elastickv-admin user can shop write redis/0:shop:cart
  elastickv-admin user can shop drop table:orders")]
    Can(CanArgs),

    /// Let pods, CI jobs and people log in with OpenID Connect
    #[command(subcommand, after_help = issuers::args::LEGEND)]
    Issuer(IssuerCommand),
}

impl UserCommand {
    pub fn safety(&self) -> Option<SafetyOptions<'_>> {
        let changed = match self {
            Self::Add(AddUserArgs { user, .. })
            | Self::Remove(user)
            | Self::Grant(PrivilegeArgs { user, .. })
            | Self::Revoke(PrivilegeArgs { user, .. })
            | Self::Rotate(RotateUserArgs { user, .. })
            | Self::Limit(LimitUserArgs { user, .. }) => user,
            Self::Issuer(command) => return Some(SafetyOptions::of_many(&command.changed()?.expect)),
            Self::List | Self::Show(_) | Self::Can(_) => return None,
        };
        Some(SafetyOptions::of_many(&changed.expect))
    }
}

#[derive(Args, Debug, Clone)]
pub struct UserNameArgs {
    /// Name of the user
    #[arg(value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub user: String,
}

#[derive(Args, Debug, Clone)]
pub struct ChangedUserArgs {
    #[command(flatten)]
    pub name: UserNameArgs,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct AddUserArgs {
    #[command(flatten)]
    pub user: ChangedUserArgs,
    /// Roles and grants, such as monitor or 'write=redis:shop:*'
    #[arg(value_name = "PRIVILEGE")]
    pub privileges: Vec<String>,
    /// Also create an access key for DynamoDB, SQS and S3 clients
    #[arg(long)]
    pub access_key: bool,
    /// Also accept a client certificate with the name of the user; `certs client` creates one
    #[arg(long)]
    pub certificate: bool,
    /// Let the token and the access key expire after this time, such as 90d
    #[arg(long, value_name = "TIME", value_parser = lifetime, default_value = "forever")]
    pub valid_for: Duration,
}

#[derive(Args, Debug, Clone)]
pub struct PrivilegeArgs {
    #[command(flatten)]
    pub user: ChangedUserArgs,
    /// Roles and grants, such as monitor or 'write=redis:shop:*'
    #[arg(value_name = "PRIVILEGE", required = true)]
    pub privileges: Vec<String>,
}

#[derive(Args, Debug, Clone)]
pub struct RotateUserArgs {
    #[command(flatten)]
    pub user: ChangedUserArgs,
    /// Keep the replaced secrets valid for this time (default: they end at once)
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub keep_old: Option<Duration>,
    /// Create an access key if the user has none
    #[arg(long)]
    pub access_key: bool,
    /// Let the new secrets expire after this time, or use `forever` (default: the lifetime of the old ones)
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    pub valid_for: Option<Duration>,
}

#[derive(Args, Debug, Clone)]
pub struct LimitUserArgs {
    #[command(flatten)]
    pub user: ChangedUserArgs,
    /// Open connections per node; 0 removes the limit
    #[arg(long, value_name = "NUMBER", required_unless_present = "rate")]
    pub connections: Option<u32>,
    /// Requests per second and node; 0 removes the limit
    #[arg(long, value_name = "NUMBER")]
    pub rate: Option<u32>,
}

#[derive(Args, Debug, Clone)]
pub struct CanArgs {
    #[command(flatten)]
    pub name: UserNameArgs,
    /// What the user wants to do
    #[arg(value_parser = ["read", "write", "append", "manage", "drop", "bypass"])]
    pub action: String,
    /// A resource as in a grant, such as kv:prices/tea, redis/0:shop:cart or table:orders
    pub resource: String,
}

/// Zero stands for no end.
fn lifetime(text: &str) -> Result<Duration, String> {
    match duration(text) {
        _ if text == "forever" => Ok(Duration::ZERO),
        Ok(time) if time >= Duration::from_secs(1) => Ok(time),
        _ => Err(format!("{text:?} is not a lifetime, such as 12h, 90d or forever")),
    }
}
