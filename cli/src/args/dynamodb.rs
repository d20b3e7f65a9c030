//! `elastickv-admin dynamodb …`

use clap::Subcommand;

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
}
