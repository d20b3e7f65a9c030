//! `elastickv-admin context …`

use clap::{Args, Subcommand};
use elastickv_types::ClusterId;

use crate::args::sizes::RateLimit;
use crate::args::{ConsentArgs, ContextChoice, ContextName};

const LEGEND: &str = "\
A context stores how to connect to a cluster: the endpoints, and the paths of
the credential files. A context can also store the expected cluster id. A
protected context requires a confirmation for every change. Contexts are stored
in $XDG_CONFIG_HOME/elastickv/admin.yaml (default:
~/.config/elastickv/admin.yaml). Options override environment variables, and
environment variables override the context.

Examples:
  elastickv-admin context add prod --endpoint 10.0.0.11:50051 --tls-ca ca.crt --token-file token --pin --protected
  elastickv-admin context use prod
  elastickv-admin --context staging cluster status
  elastickv-admin context show --resolved";

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = LEGEND)]
pub enum ContextCommand {
    /// List all contexts (saved connection settings)
    #[command(
        after_help = "Examples:\n  elastickv-admin context list\n  elastickv-admin context list -o short"
    )]
    List,
    /// Set the default context
    #[command(after_help = "Examples:\n  elastickv-admin context use prod")]
    Use(ContextArgs),
    /// Create a context with the given endpoints and credentials
    #[command(after_help = "\
The context stores the values of --endpoint, --tls-* and --token-*. For
files, only the absolute path is stored. With --pin, the context also stores the
id of the cluster. Commands then refuse to use any other cluster.

Examples:
  elastickv-admin context add staging --endpoint 10.1.0.11:50051,10.1.0.12:50051
  elastickv-admin context add prod --endpoint 10.0.0.11:50051 --tls-ca ca.crt --token-file token --pin --protected
  elastickv-admin context add prod --token-command 'kubectl create token dba --audience elastickv' --replace
  elastickv-admin context add prod --endpoint 10.0.0.12:50051 --pin --replace")]
    Add(AddArgs),
    /// Delete a context; the cluster is not affected
    #[command(after_help = "Examples:\n  elastickv-admin context remove staging")]
    Remove(ContextArgs),
    /// Show the settings of a context; --resolved also includes options and environment variables
    #[command(after_help = "\
Examples:
  elastickv-admin context show
  elastickv-admin context show prod -o yaml
  elastickv-admin --endpoint 10.0.0.13:50051 context show --resolved")]
    Show(ShowArgs),
    /// Connect to the cluster of a context, and check the cluster id and your credentials
    #[command(after_help = "Examples:\n  elastickv-admin context test\n  elastickv-admin context test prod")]
    Test(ShownArgs),
}

impl ContextCommand {
    pub fn reaches_a_cluster(&self) -> bool {
        match self {
            ContextCommand::Test(_) => true,
            ContextCommand::Add(args) => args.pin,
            _ => false,
        }
    }

    /// Returns an error text if `--context` contradicts the argument of the command.
    pub fn contradiction(&self, given: Option<&ContextChoice>) -> Option<String> {
        let given = given?;
        let target = match self {
            ContextCommand::List => None,
            ContextCommand::Use(args) | ContextCommand::Remove(args) => Some(&args.name),
            ContextCommand::Add(args) => Some(&args.name),
            ContextCommand::Show(ShowArgs { shown, .. }) | ContextCommand::Test(shown) => {
                Some(shown.name.as_ref()?)
            }
        };
        let needs_context = matches!(self, ContextCommand::Show(_) | ContextCommand::Test(_));
        let is_consistent = match given {
            ContextChoice::None => !needs_context,
            ContextChoice::Named(name) => target == Some(name),
        };
        let target = target.map_or_else(|| "all contexts".to_owned(), |name| format!("the context {name}"));
        (!is_consistent).then(|| format!("applies to {target}, not to --context {given}"))
    }
}

#[derive(Args, Debug, Clone)]
pub struct ContextArgs {
    /// Name of the context
    #[arg(value_name = "NAME")]
    pub name: ContextName,
    #[command(flatten)]
    pub consent: ConsentArgs,
}

#[derive(Args, Debug, Clone)]
pub struct ShownArgs {
    /// Name of the context (default: the one from --context, ELASTICKV_CONTEXT or `context use`)
    #[arg(value_name = "NAME")]
    pub name: Option<ContextName>,
}

#[derive(Args, Debug, Clone)]
pub struct ShowArgs {
    #[command(flatten)]
    pub shown: ShownArgs,
    /// Show each effective setting and its source: option, environment, context or default
    #[arg(long)]
    pub resolved: bool,
}

#[derive(Args, Debug, Clone)]
pub struct AddArgs {
    /// Name of the context
    #[arg(value_name = "NAME")]
    pub name: ContextName,
    /// Expected cluster id; commands refuse to use any other cluster
    #[arg(long, value_name = "UUID")]
    pub cluster_id: Option<ClusterId>,
    /// Ask the cluster for its id, and accept no other cluster from now on
    #[arg(long, conflicts_with = "cluster_id")]
    pub pin: bool,
    /// Require a reason and the name of the cluster for every change
    #[arg(long)]
    pub protected: bool,
    /// Default maximum speed of `encryption rewrite`
    #[arg(long, value_name = "RATE")]
    pub rewrite_rate: Option<RateLimit>,
    /// Also make this context the default
    #[arg(long = "use")]
    pub chosen: bool,
    /// Change an existing context; settings that you omit keep their values
    #[arg(long)]
    pub replace: bool,
    /// Remove the protection of the context
    #[arg(long, requires = "replace", conflicts_with = "protected")]
    pub unprotected: bool,
    #[command(flatten)]
    pub consent: ConsentArgs,
}
