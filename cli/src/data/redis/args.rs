//! `elastickv-admin redis …`

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};
use elastickv_types::PeerAddress;

use crate::args::ExpectArgs;
use crate::data::entries::args::{EntryArgs, PageArgs};

const DEFAULT_PORT: u16 = 6379;

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = "\
Examples:
  elastickv-admin redis list --match 'job:*'
  elastickv-admin redis show job:17
  elastickv-admin redis import --from redis://10.0.0.5:6379 --to 10.0.0.11:6379")]
pub enum RedisCommand {
    /// List a page of keys with their types
    #[command(after_help = "\
This command does not use the Redis port. As with SCAN, the pages have no order.

Examples:
  elastickv-admin redis list
  elastickv-admin redis list --db 2 --match 'job:*'")]
    List {
        /// Number of the database
        #[arg(long, value_name = "NUMBER", default_value_t = 0)]
        db: u8,
        /// List only the keys that match this pattern
        #[arg(long = "match", value_name = "PATTERN")]
        pattern: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },

    /// Show the value of a key of any type
    #[command(after_help = "\
The command shows at most 100 elements and 128 KiB.

Examples:
  elastickv-admin redis show greeting
  elastickv-admin redis show --db 2 job:17 -o json")]
    Show {
        /// Number of the database
        #[arg(long, value_name = "NUMBER", default_value_t = 0)]
        db: u8,
        #[command(flatten)]
        entry: EntryArgs,
    },

    /// Copy the keys of a running Redis or Valkey server into the cluster
    #[command(after_help = "\
Each key keeps its database, its type and its time to live. The source is only
read. A key whose DUMP is larger than 16 MiB is not copied. The command lists
such keys and exits with 7. Scripts, functions and users are not copied.

To switch with a short pause, use --follow (Redis 6 or later). When the command
says that it follows changes, stop your applications and press Ctrl-C. The
command copies the last changes and ends. Then start your applications with the
address of the cluster. Do not run SWAPDB on the source during the import.

The options --tls-ca, --tls-cert and --token-file apply to the cluster, not to
the source. --deadline applies to each reply, not to the whole import.

Examples:
  elastickv-admin redis import --from redis://10.0.0.5:6379 --to 10.0.0.11:6379
  elastickv-admin redis import --from redis://old --to new:6379 --db 0 --match 'job:*'
  elastickv-admin redis import --from redis://old --from-password-file pw --to new:6379 --follow")]
    Import(RedisImportArgs),
}

#[derive(Args, Debug, Clone)]
pub struct RedisImportArgs {
    /// Address of the source server, as redis://HOST:PORT or HOST:PORT
    #[arg(long, value_name = "ADDRESS", value_parser = address, value_hint = ValueHint::Hostname)]
    pub from: PeerAddress,

    /// Redis address of any member of the cluster (the server's --redis-listen)
    #[arg(long, value_name = "ADDRESS", value_parser = address, value_hint = ValueHint::Hostname)]
    pub to: PeerAddress,

    /// Database to copy; repeat the option, or separate numbers with commas (default: all)
    #[arg(long = "db", value_name = "NUMBER", value_delimiter = ',')]
    pub databases: Vec<u32>,

    /// Copy only the keys that match this pattern. With --follow, the pattern must have the form PREFIX*
    #[arg(long = "match", value_name = "PATTERN", default_value = "*", hide_default_value = true)]
    pub pattern: String,

    /// Allow the import to overwrite or delete existing keys
    #[arg(long)]
    pub replace: bool,

    /// After the first copy, keep copying changed and deleted keys until Ctrl-C
    #[arg(long)]
    pub follow: bool,

    /// User name for the source
    #[arg(long, value_name = "NAME", requires = "from_password_file", help_heading = "Source")]
    pub from_user: Option<String>,

    /// File with the password of the source; it must be readable only by you
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = "Source")]
    pub from_password_file: Option<PathBuf>,

    /// Certificates of the CAs that you trust for the source (PEM); enables TLS
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = "Source")]
    pub from_tls_ca: Option<PathBuf>,

    #[command(flatten)]
    pub expect: ExpectArgs,
}

fn address(text: &str) -> Result<PeerAddress, String> {
    let bare = text.trim().trim_start_matches("redis://").trim_end_matches('/');
    let problem = if bare.starts_with("rediss://") {
        "for TLS, use redis:// with --from-tls-ca or --tls-ca"
    } else if bare.contains('@') {
        "pass credentials with --from-user, --from-password-file or --token-file"
    } else if bare.contains('/') {
        "select databases with --db"
    } else if let Ok(address) = bare.parse().or_else(|_| format!("{bare}:{DEFAULT_PORT}").parse()) {
        return Ok(address);
    } else {
        "expected an address such as redis://10.0.0.5:6379"
    };
    Err(problem.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_redis_addresses() {
        for text in ["old", "old:6379", "redis://old", "redis://old:6379/"] {
            assert_eq!(address(text).unwrap().as_str(), "old:6379", "{text}");
        }
        for bad in ["", "rediss://old", "redis://:secret@old", "redis://old/2"] {
            assert!(address(bad).is_err(), "{bad}");
        }
    }
}
