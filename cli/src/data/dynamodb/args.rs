//! `elastickv-admin dynamodb …`

use clap::Subcommand;

use crate::data::entries::args::{EntryArgs, PageArgs};

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = "\
To create and change tables, use any DynamoDB client, such as `aws dynamodb`.

Examples:
  elastickv-admin dynamodb tables")]
pub enum DynamodbCommand {
    /// List the DynamoDB tables with their keys, size and indexes
    #[command(after_help = "\
This command needs the role read. It does not use the DynamoDB port.

Examples:
  elastickv-admin dynamodb tables
  elastickv-admin dynamodb tables --query '/data/tables/*/{name,items}'")]
    Tables,

    /// List a page of the keys in a table
    #[command(after_help = "\
Examples:
  elastickv-admin dynamodb items orders")]
    Items {
        /// Name of the table
        table: String,
        #[command(flatten)]
        page: PageArgs,
    },

    /// Show the attributes of an item
    #[command(after_help = "\
Write the key as `dynamodb items` shows it. The command shows at most 100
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
