//! Reports of the `user issuer` commands.

use std::collections::BTreeMap;

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::Table;
use crate::output::amounts::{Millis, counted, non_empty};
use crate::report::Report;
use crate::users::reports::{field, fields};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct IssuerView {
    pub name: String,
    pub url: String,
    /// The CAs of its HTTPS server, in PEM format. Null if each node uses the CAs of its system.
    pub ca: Option<String>,
    /// The longest life of temporary credentials.
    pub max_session_seconds: u32,
    /// The ids of the public keys that the cluster has stored.
    pub key_ids: Vec<String>,
    pub mappings: Vec<MappingView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct MappingView {
    pub audience: String,
    /// A value that ends with `*` is a prefix.
    pub claims: BTreeMap<String, String>,
    /// Null for a mapping to roles.
    pub user: Option<String>,
    pub roles: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct IssuersReport {
    pub cluster_name: String,
    /// In the order of their names.
    pub issuers: Vec<IssuerView>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum IssuerStep {
    Set,
    Map,
    Unmap,
    Rotate,
    Remove,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct IssuerChangeReport {
    pub cluster_name: String,
    pub name: String,
    pub step: IssuerStep,
    /// True if the issuer was already in the requested state.
    pub unchanged: bool,
    /// Null after a removal.
    pub issuer: Option<IssuerView>,
}

impl From<v1::Issuer> for IssuerView {
    fn from(issuer: v1::Issuer) -> Self {
        let v1::IssuerSettings { url, ca, max_session_seconds } = issuer.settings.unwrap_or_default();
        let mappings = issuer.mappings.into_iter().map(Into::into).collect();
        Self {
            name: issuer.name,
            url,
            ca: non_empty(&ca),
            max_session_seconds,
            key_ids: issuer.key_ids,
            mappings,
        }
    }
}

impl From<v1::TokenMapping> for MappingView {
    fn from(v1::TokenMapping { pattern, user, roles }: v1::TokenMapping) -> Self {
        let v1::TokenPattern { audience, claims } = pattern.unwrap_or_default();
        Self { audience, claims: claims.into_iter().collect(), user: non_empty(&user), roles }
    }
}

impl MappingView {
    pub(super) fn pattern(&self) -> String {
        let claims = String::from_iter(self.claims.iter().map(|(name, value)| format!(" {name}={value}")));
        format!("aud={}{claims}", self.audience)
    }

    pub(super) fn target(&self) -> String {
        match &self.user {
            Some(user) => format!("user:{user}"),
            None => format!("role:{}", self.roles.join(",")),
        }
    }
}

impl IssuerView {
    fn lines(&self) -> Vec<String> {
        let max_session = Millis(u64::from(self.max_session_seconds) * 1000);
        let mappings =
            Vec::from_iter(self.mappings.iter().map(|it| format!("{} for {}", it.target(), it.pattern())));
        let mut lines = vec![
            field("URL", &self.url),
            field("CA", if self.ca.is_some() { "its own" } else { "those of the system" }),
            field("Public keys", self.key_ids.len()),
            field("AWS sessions", format!("at most {max_session}")),
        ];
        lines.extend(fields("Mappings", &mappings));
        lines
    }
}

impl Report for IssuersReport {
    const KIND: &'static str = "Issuers";

    fn table(&self) -> Table {
        let count = counted(self.issuers.len() as u64, "issuer");
        let mut table = Table::new().line(format!("Cluster {}   {count}", self.cluster_name));
        for issuer in &self.issuers {
            table = table.line("").line(field("Issuer", &issuer.name)).lines(issuer.lines());
        }
        table
    }

    fn short(&self) -> String {
        self.issuers.iter().map(|issuer| format!("{}\n", issuer.name)).collect()
    }
}

impl Report for IssuerChangeReport {
    const KIND: &'static str = "IssuerChange";

    fn table(&self) -> Table {
        let Self { cluster_name, name, .. } = self;
        let title = match self.step {
            _ if self.unchanged => format!("The issuer {name} of {cluster_name} is unchanged."),
            IssuerStep::Set => format!("The cluster {cluster_name} trusts the issuer {name}."),
            IssuerStep::Map | IssuerStep::Unmap => format!("Changed the issuer {name} of {cluster_name}."),
            IssuerStep::Rotate => {
                format!("Ended the temporary credentials of the issuer {name} of {cluster_name}.")
            }
            IssuerStep::Remove => format!("Removed the issuer {name} from {cluster_name}."),
        };
        Table::new().line(title).lines(self.issuer.iter().flat_map(IssuerView::lines))
    }

    fn short(&self) -> String {
        format!("{}\n", self.name)
    }
}
