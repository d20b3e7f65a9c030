//! `elastickv-admin user issuer …`

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueHint};

use crate::args::{ExpectArgs, duration};

pub const LEGEND: &str = "\
An issuer is an OpenID Connect provider, such as a Kubernetes cluster, a CI
service or the login of your company. A mapping gives some of its tokens a user
or roles. These tokens then work like the token of a user. AWS clients exchange
them for temporary credentials, with the user's name in AWS_ROLE_ARN.

Examples:
  elastickv-admin user issuer set corp https://login.example.com
  elastickv-admin user issuer map corp groups=dba --audience elastickv --role operate,admin";

#[derive(Subcommand, Debug, Clone)]
pub enum IssuerCommand {
    /// Trust an issuer, or replace its settings
    #[command(after_help = "\
The nodes must reach URL/.well-known/openid-configuration without credentials.
No token works until you add a mapping. An omitted option gets its default.

Examples:
  elastickv-admin user issuer set github https://token.actions.githubusercontent.com
  elastickv-admin user issuer set k8s https://kubernetes.default.svc.cluster.local --ca-file ca.crt")]
    Set(SetIssuerArgs),

    /// List the issuers with their mappings
    #[command(after_help = "Examples:\n  elastickv-admin user issuer list")]
    List,

    /// Give a user or roles to the tokens that have an audience and claims
    #[command(after_help = "\
A token must have all given claims. If its claim is a list, one element must
match. A VALUE that ends with * is a prefix. A CLAIM that begins with / is a JSON
pointer to a nested claim. The command replaces a mapping that has the same
audience and claims.

Examples:
  elastickv-admin user issuer map k8s sub=system:serviceaccount:shop:web --audience elastickv --user shop
  elastickv-admin user issuer map corp groups=dba --audience elastickv --role operate,admin")]
    Map(MapArgs),

    /// Remove a mapping; its tokens and temporary credentials stop working
    #[command(
        after_help = "Examples:\n  elastickv-admin user issuer unmap corp groups=dba --audience elastickv"
    )]
    Unmap(PatternArgs),

    /// End all temporary credentials for the tokens of an issuer
    #[command(after_help = "\
The AWS SDKs get new credentials only when theirs are about to expire, so
restart the applications afterwards. The tokens of the issuer keep working.

Examples:
  elastickv-admin user issuer rotate k8s")]
    Rotate(ChangedIssuerArgs),

    /// Stop trusting an issuer; its tokens and temporary credentials stop working
    #[command(after_help = "Examples:\n  elastickv-admin user issuer remove corp")]
    Remove(ChangedIssuerArgs),
}

impl IssuerCommand {
    /// `None` for a command that only reads.
    pub fn changed(&self) -> Option<&ChangedIssuerArgs> {
        match self {
            Self::Set(SetIssuerArgs { issuer, .. })
            | Self::Map(MapArgs { pattern: PatternArgs { issuer, .. }, .. })
            | Self::Unmap(PatternArgs { issuer, .. })
            | Self::Rotate(issuer)
            | Self::Remove(issuer) => Some(issuer),
            Self::List => None,
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct ChangedIssuerArgs {
    /// Your name for the issuer; the audit log shows it
    #[arg(value_name = "ISSUER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub issuer: String,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct SetIssuerArgs {
    #[command(flatten)]
    pub issuer: ChangedIssuerArgs,
    /// URL of the issuer, exactly as in the claim iss of its tokens
    #[arg(value_hint = ValueHint::Url)]
    pub url: String,
    /// Certificates of the CAs of its HTTPS server (PEM; default: the CAs of each node's system)
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub ca_file: Option<PathBuf>,
    /// Longest life of temporary credentials for AWS clients; at most 12h
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
    pub max_session: Duration,
}

#[derive(Args, Debug, Clone)]
pub struct PatternArgs {
    #[command(flatten)]
    pub issuer: ChangedIssuerArgs,
    /// Claims that the token must have, such as sub=alice or 'sub=repo:shop/*'
    #[arg(value_name = "CLAIM=VALUE", required = true, value_parser = claim)]
    pub claims: Vec<(String, String)>,
    /// Audience that the token must have in its claim aud
    #[arg(long)]
    pub audience: String,
}

#[derive(Args, Debug, Clone)]
pub struct MapArgs {
    #[command(flatten)]
    pub pattern: PatternArgs,
    /// Existing user that the token logs in as
    #[arg(long, value_name = "NAME", required_unless_present = "role", conflicts_with = "role")]
    pub user: Option<String>,
    /// Roles that the token gets; separate several with commas
    #[arg(long, value_delimiter = ',', value_parser = ["monitor", "operate", "admin"])]
    pub role: Vec<String>,
}

fn claim(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected CLAIM=VALUE, such as sub=alice")?;
    Ok((name.to_owned(), value.to_owned()))
}
