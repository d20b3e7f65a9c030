//! `elastickv-admin s3 …`

use clap::Subcommand;

use crate::args::ExpectArgs;
use crate::data::entries::args::{EntryArgs, PageArgs};

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = "\
To create buckets and to transfer objects, use any S3 client, such as `aws s3`.
These commands do not use the S3 port.

Examples:
  elastickv-admin s3 list")]
pub enum S3Command {
    /// List the buckets and whether they are public, or a page of the objects in one bucket
    #[command(after_help = "\
DATA includes old versions. UPLOADS are multipart uploads that are not completed.
The metrics name a bucket by its ID.

Examples:
  elastickv-admin s3 list
  elastickv-admin s3 list --prefix shop- -o wide
  elastickv-admin s3 list photos --prefix 2026/")]
    #[command(mut_arg("limit", |arg| arg.requires("bucket")), mut_arg("after", |arg| arg.requires("bucket")))]
    List {
        /// Name of a bucket
        bucket: Option<String>,
        /// List only the names that begin with this text
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },

    /// Show the headers of an object, and its body if it has at most 64 KiB
    #[command(after_help = "\
Examples:
  elastickv-admin s3 show site robots.txt")]
    Show {
        /// Name of the bucket
        bucket: String,
        #[command(flatten)]
        entry: EntryArgs,
    },
    /// Allow or deny reads without a signature, for the whole cluster
    #[command(after_help = "\
A new cluster denies them. It then refuses new public policies and ACLs, and ignores the existing ones. `s3 list` shows \
as blocked what would become public. Presigned URLs always work.

Examples:
  elastickv-admin s3 public-data allow")]
    PublicData {
        /// The new state of the switch
        #[arg(value_parser = ["allow", "deny"])]
        decision: String,
        #[command(flatten)]
        expect: ExpectArgs,
    },
}
