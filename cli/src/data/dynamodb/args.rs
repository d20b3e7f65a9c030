//! `elastickv-admin dynamodb …`

use clap::Subcommand;

use crate::data::entries::args::{EntryArgs, PageArgs};

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = "\
To create and change tables, use any DynamoDB client, such as `aws dynamodb`.

Examples:
  elastickv-admin dynamodb list")]
pub enum DynamodbCommand {
    /// List the tables, or a page of the keys in one table
    #[command(after_help = "\
This command needs the role read. It does not use the DynamoDB port.

Examples:
  elastickv-admin dynamodb list
  elastickv-admin dynamodb list --query '/data/tables/*/{name,items}'
  elastickv-admin dynamodb list orders")]
    #[command(mut_arg("limit", |arg| arg.requires("table")), mut_arg("after", |arg| arg.requires("table")))]
    List {
        /// Name of a table
        table: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },

    /// Show the attributes of an item
    #[command(after_help = "\
Write the key as `dynamodb list` shows it. The command shows at most 100
attributes and 128 KiB.

Examples:
  elastickv-admin dynamodb show orders '{\"id\":{\"S\":\"17\"}}'")]
    Show {
        /// Name of the table
        table: String,
        #[command(flatten)]
        entry: EntryArgs,
    },
}
