//! The file of `cluster export` and `cluster apply` (ADR 124). The comments of its types become its JSON Schema.

mod export;
mod parse;
mod values;

use std::collections::BTreeMap;
use std::path::PathBuf;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Deserializer, Serialize};

pub use parse::{KeyPath, SourceText};
pub use values::{OrOff, Rate, SecretSource, Size, Time, Window};

/// The file that `cluster init` writes.
pub const TEMPLATE: &str = include_str!("template.yaml");
/// The first line of the template names this file.
pub const SCHEMA_FILE: &str = "settings.schema.json";

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// The settings of an elastickv cluster. A missing section stays as it is. A missing key gets its default.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case", expecting = "a map of sections")]
pub struct SettingsFile {
    /// The users, by their names.
    #[serde(deserialize_with = "section", skip_serializing_if = "Option::is_none")]
    pub users: Option<BTreeMap<String, UserEntry>>,
    /// The trusted OpenID Connect providers, by your names for them.
    #[serde(deserialize_with = "section", skip_serializing_if = "Option::is_none")]
    pub issuers: Option<BTreeMap<String, IssuerEntry>>,
    /// Limits of storage, for resources such as bucket:photos, table:shop-*, redis/0 or kv:prices/*.
    #[serde(deserialize_with = "section", skip_serializing_if = "Option::is_none")]
    pub quotas: Option<BTreeMap<String, Size>>,
    /// Whether S3 may serve public buckets and objects without a signature.
    #[serde(deserialize_with = "section", skip_serializing_if = "Option::is_none")]
    pub public_data: Option<PublicData>,
    /// When the cluster replaces its data keys.
    #[serde(deserialize_with = "section", skip_serializing_if = "Option::is_none")]
    pub key_policy: Option<KeyPolicySection>,
    /// The backup schedule.
    #[serde(deserialize_with = "section", skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupsSection>,
    /// Spreads the data over the members. Once it is enabled, this cannot be undone.
    #[serde(deserialize_with = "section", skip_serializing_if = "Option::is_none")]
    pub placement: Option<PlacementSection>,
    /// The journal of who did what.
    #[serde(deserialize_with = "section", skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalSection>,
}

#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case", expecting = "the keys of a user")]
pub struct UserEntry {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<Role>,
    /// ACTIONS=RESOURCE, such as write=redis:shop:*.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<String>,
    /// Also accept a client certificate with the name of the user.
    #[serde(skip_serializing_if = "is_default")]
    pub certificate: bool,
    /// The user has an access key for DynamoDB, SQS and S3. A supplied key implies this.
    #[serde(skip_serializing_if = "is_default")]
    pub access_key: bool,
    /// Open connections on each node. Zero means no limit.
    #[serde(skip_serializing_if = "is_default")]
    pub connections: u32,
    /// Requests per second on each node. Zero means no limit.
    #[serde(skip_serializing_if = "is_default")]
    pub rate: u32,
    /// The token and the access key expire this long after the older one of them was set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub valid_for: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<SecretSource>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_key_id: Option<SecretSource>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_access_key: Option<SecretSource>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum Role {
    Monitor,
    Operate,
    Admin,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", expecting = "the keys of an issuer")]
pub struct IssuerEntry {
    /// Exactly as in the claim iss of its tokens.
    pub url: String,
    /// The certificates of the CAs of its HTTPS server (PEM). The default is the CAs of each node's system.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca: String,
    /// In place of `ca`: a file, relative to this file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub ca_file: Option<PathBuf>,
    /// The longest life of temporary credentials for AWS clients.
    #[serde(default = "one_hour")]
    pub max_session: Time,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mappings: Vec<MappingEntry>,
}

/// Gives either a user or roles to the tokens that have the audience and all claims.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "the keys of a mapping")]
pub struct MappingEntry {
    pub audience: String,
    /// A name that begins with / is a JSON pointer. A value that ends with * is a prefix.
    pub claims: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<Role>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PublicData {
    Allow,
    Deny,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case", expecting = "the keys of the key policy")]
pub struct KeyPolicySection {
    /// Replace each data key before it has this age.
    pub max_age: OrOff<Time>,
    /// Begin the work only at these times.
    pub window: OrOff<Window>,
    /// Limit the rewrite on each member.
    pub rate: Rate,
    /// Lock the data within this time after the KEK is disabled in its KMS.
    pub lock_within: OrOff<Time>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", expecting = "the keys of the backup schedule")]
pub struct BackupsSection {
    /// The URL to which the nodes write, or off. Each cluster needs its own.
    pub target: OrOff<String>,
    /// The interval between increments. The default is 15s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<Time>,
    /// The interval between full copies. The default is 1d.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_every: Option<Time>,
    /// Every time within this period stays restorable. The default is 7d.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<Time>,
    /// While backups fail, garbage collection waits for them this long. The default is 4h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_gc_hold: Option<Time>,
    /// The speed at which the cluster reads its backups back. The default is 16MiB/s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_rate: Option<Rate>,
    /// With the target off: the cluster needs no backups, so doctor does not warn.
    #[serde(default, skip_serializing_if = "is_default")]
    pub not_needed: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case", expecting = "the keys of placement")]
pub struct PlacementSection {
    /// The number of copies of each range.
    pub replicas: u32,
    /// Larger ranges are split.
    pub range_size: Size,
    /// Rebuild the replicas of a node after it has not answered for this time.
    pub dead_after: Time,
    /// Stop balancing. Lost replicas are still rebuilt.
    pub paused: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case", expecting = "the keys of the journal")]
pub struct JournalSection {
    /// Keep the entries for this time. The minimum is 7d.
    pub keep: Time,
    pub max_size: Size,
    /// Summarize who reads these resources.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub marks: Vec<String>,
}

/// A section without keys is present, and empty.
fn section<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn one_hour() -> Time {
    Time(60 * MINUTE_MS)
}

impl Default for KeyPolicySection {
    fn default() -> Self {
        Self {
            max_age: OrOff(Some(Time(90 * DAY_MS))),
            window: OrOff(None),
            rate: Rate(0),
            lock_within: OrOff(None),
        }
    }
}

impl Default for PlacementSection {
    fn default() -> Self {
        Self { replicas: 3, range_size: Size(64 << 20), dead_after: Time(5 * MINUTE_MS), paused: false }
    }
}

impl Default for JournalSection {
    fn default() -> Self {
        Self { keep: Time(365 * DAY_MS), max_size: Size(512 << 20), marks: Vec::new() }
    }
}

impl SettingsFile {
    pub const KIND: &'static str = "SettingsFile";

    /// Most editors know draft 7.
    pub fn schema() -> Schema {
        SchemaSettings::draft07().for_deserialize().into_generator().into_root_schema_for::<Self>()
    }
}
