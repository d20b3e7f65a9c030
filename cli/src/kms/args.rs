//! `elastickv-admin kms …`

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};
use elastickv_kek::kms::KmsService;

use crate::args::ConsentArgs;

fn legend() -> String {
    let kms_uris = KmsService::ALL.map(KmsService::uri_template).join("\n  ");
    format!(
        "\
Terms:
  KEK       key encryption key: wraps (encrypts) the DEKs, and is stored outside of
            the data directories. If you lose the KEK, you lose the data.
            Anyone who has both the KEK and a node's disk can read the data
  DEK       data encryption key: encrypts values or log entries, and is stored only
            in wrapped form

Locations of a KEK:
  file:/path   32 bytes in a regular file that only its owner can use (mode 0600 or 0400)
  env:NAME     64 hex digits or Base64 in a variable; only for tests, because other users of the
               machine may be able to read it

A KEK can also be kept in a key management service (KMS):
  {kms_uris}

Examples:
  elastickv-admin kms generate /etc/elastickv/kek
  elastickv-admin kms check file:/etc/elastickv/kek"
    )
}

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = legend())]
pub enum KmsCommand {
    /// Create a KEK in a new file that only you can read; never overwrites a file
    #[command(after_help = "\
Keep a copy of the KEK in a safe place, separate from the nodes and their
backups. All nodes of a cluster use the same KEK.

Examples:
  elastickv-admin kms generate /etc/elastickv/kek
  elastickv-admin kms generate /etc/elastickv/kek && elastickv-admin kms check file:/etc/elastickv/kek")]
    Generate(GenerateArgs),

    /// Test a KEK by wrapping and unwrapping a random key
    #[command(
        alias = "test",
        after_help = "\
Run this command on the server's machine, as the OS user that runs the server.
The command does not contact a cluster. `kms test` is an alias.

Each wrapped key is bound to a cluster id, a key id and a purpose. The command
also tries to unwrap its test key with wrong values for these fields. These
attempts must fail. If any test has a wrong result, the exit status is 12.

For a key in a KMS, the command also shows your identity in the KMS and the
state of the key. If the KMS does not report these details, the command shows
\"unknown\". This is not an error.

Examples:
  elastickv-admin kms check file:/etc/elastickv/kek
  elastickv-admin kms check vault-transit://transit/elastickv
  elastickv-admin kms check env:TRIAL_KEK -o json | jq .data.wrap_ms"
    )]
    Check(KekCheckArgs),

    /// Print the minimal permissions that a node needs to use a KEK in a KMS
    #[command(after_help = "\
You can pass the output directly to the tools of the KMS. The command does not
contact the KMS.

Examples:
  elastickv-admin kms policy vault-transit://transit/elastickv | vault policy write elastickv -")]
    Policy(KekPolicyArgs),

    /// List the URI schemes for a KEK, such as file: and env:
    #[command(after_help = "Examples:\n  elastickv-admin kms list-schemes")]
    ListSchemes,
}

#[derive(Args, Debug, Clone)]
pub struct GenerateArgs {
    /// File to create; it must not exist
    #[arg(value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
    #[command(flatten)]
    pub consent: ConsentArgs,
}

#[derive(Args, Debug, Clone)]
pub struct KekCheckArgs {
    /// Location of the KEK: file:/path, env:NAME or a KMS URI
    // Not parsed by clap: a user may pass the secret itself by mistake, and clap would print the value in its error.
    #[arg(value_name = "URI", value_hint = ValueHint::Other)]
    pub uri: String,
}

#[derive(Args, Debug, Clone)]
pub struct KekPolicyArgs {
    /// URI of the key in the KMS; `kms list-schemes` shows the forms
    #[arg(value_name = "URI", value_hint = ValueHint::Other)]
    pub uri: String,
}
