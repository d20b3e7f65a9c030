//! JSON Schemas of all documents that the program writes.
//!
//! The schemas are generated from the report types, and doc comments become descriptions. Within a schema version,
//! fields may be added, but never removed or renamed. The schemas therefore allow unknown fields, and readers must
//! ignore such fields.

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde_json::{Value, json};

use crate::audit::reports::AuditEntry;
use crate::client::contexts::did_you_mean;
use crate::data::kv::reports::{KeyValuePair, WatchedChange};
use crate::error::{CliError, Code};
use crate::output::Query;
use crate::report::envelope::{Envelope, Item, SCHEMA};
use crate::report::{CommandOutput, NoReport, Report};
use crate::runner::CommandResult;
use crate::settings_file::SettingsFile;
use crate::tools::reports::{SchemaReport, SchemaRow, SchemasReport};
use crate::{
    audit, backup, certs, cluster, context, data, demo, doctor, encryption, kms, setup, sharing,
    support_bundle, tools, users,
};

#[derive(Clone, Copy, Debug)]
pub struct DocumentKind {
    pub name: &'static str,
    /// Says whether the document is the result of a command, or one line of `-o ndjson`.
    pub form: &'static str,
    document: fn() -> Schema,
}

macro_rules! kinds {
    ($($report:ty,)+) => {
        pub const KINDS: &[DocumentKind] = &[$(
            DocumentKind {
                name: <$report>::KIND,
                form: "a result",
                document: root::<Envelope<'static, $report>>,
            },
        )+
            DocumentKind { name: SettingsFile::KIND, form: "the file of `cluster apply`", document: SettingsFile::schema },
            item_kind::<AuditEntry>(AuditEntry::KIND),
            item_kind::<KeyValuePair>(KeyValuePair::KIND),
            item_kind::<WatchedChange>(WatchedChange::KIND),
        ];
    };
}

kinds! {
    NoReport,
    users::reports::AccessReport,
    audit::reports::AuditReport,
    audit::reports::AuditSettingsReport,
    audit::reports::AuditStatusReport,
    audit::reports::AuditVerifyReport,
    backup::reports::BackupReport,
    backup::reports::DrillReport,
    backup::reports::VerifyReport,
    backup::reports::BackupsReport,
    cluster::reports::DigestReport,
    setup::reports::InitReport,
    cluster::reports::LogLevelReport,
    cluster::activity::reports::ActivityReport,
    cluster::placement::reports::RebalanceReport,
    cluster::settings::reports::ApplyReport,
    cluster::settings::reports::SettingsReport,
    cluster::reports::SnapshotReport,
    cluster::reports::StatusReport,
    cluster::reports::UpgradeReport,
    cluster::reports::ClockStepReport,
    cluster::reports::LostRowsReport,
    cluster::reports::WaitReport,
    tools::reports::CompletionsReport,
    context::reports::ContextReport,
    context::reports::ContextChangeReport,
    context::reports::ContextTestReport,
    context::reports::ContextsReport,
    certs::reports::CredentialReport,
    doctor::reports::DoctorReport,
    demo::reports::DemoReport,
    data::dynamodb::reports::DynamodbTablesReport,
    data::s3::reports::BucketsReport,
    data::entries::reports::EntriesReport,
    data::entries::reports::EntryReport,
    data::hot_keys::reports::HotKeysReport,
    data::sqs::reports::QueuesReport,
    data::sqs::reports::MessagesReport,
    data::sqs::reports::PurgeReport,
    data::sqs::reports::RedriveReport,
    encryption::reports::CheckReport,
    encryption::reports::DisableReport,
    encryption::reports::EnableReport,
    encryption::reports::KekReport,
    encryption::reports::PolicyReport,
    encryption::reports::EvidenceReport,
    crate::report::PreviewReport,
    encryption::reports::OperationHistoryReport,
    encryption::reports::KeyReport,
    encryption::reports::KeysReport,
    encryption::reports::OperationReport,
    encryption::reports::OperationsReport,
    encryption::reports::EncryptionStatusReport,
    encryption::reports::RegisteredReport,
    tools::reports::ExplainReport,
    kms::reports::KekCheckReport,
    kms::reports::KekMadeReport,
    kms::reports::KekPolicyReport,
    kms::reports::KekSchemesReport,
    data::kv::reports::DeleteReport,
    data::kv::reports::DeleteRangeReport,
    data::kv::reports::ExportReport,
    data::kv::reports::GetReport,
    data::kv::reports::KeyHistoryReport,
    data::kv::reports::ImportReport,
    data::kv::reports::LockReport,
    data::kv::reports::PutReport,
    data::kv::reports::ScanReport,
    data::kv::reports::TxnReport,
    data::kv::reports::KeyWatchReport,
    cluster::reports::LeaderTransferReport,
    encryption::scan::reports::LeakReport,
    cluster::reports::MembershipChangeReport,
    setup::reports::AddNodeReport,
    cluster::reports::DrainReport,
    encryption::reports::NodeIdsReport,
    cluster::reports::UndrainReport,
    tools::reports::PagesReport,
    sharing::reports::PublicDataReport,
    sharing::reports::QuotaChangeReport,
    sharing::reports::QuotasReport,
    cluster::range::reports::RangeReport,
    cluster::range::reports::RangeChangeReport,
    cluster::range::reports::RangeListReport,
    cluster::recover::reports::RecoverReport,
    data::redis::reports::RedisImportReport,
    certs::reports::RenewReport,
    sharing::reports::ResourceIdReport,
    backup::reports::RestoreReport,
    backup::reports::RestoreCancelReport,
    backup::reports::BackupDeleteReport,
    encryption::reports::SimulationReport,
    encryption::reports::JobReport,
    encryption::reports::GoalReport,
    encryption::reports::ErasureReceipt,
    tools::reports::SchemaReport,
    tools::reports::SchemasReport,
    encryption::reports::ResyncReport,
    support_bundle::reports::SupportReport,
    users::issuers::reports::IssuerChangeReport,
    users::issuers::reports::IssuersReport,
    users::reports::UserReport,
    users::reports::UserChangeReport,
    users::reports::UsersReport,
    tools::reports::VersionReport,
}

pub fn show(name: &str) -> CommandResult<SchemaReport> {
    let kind = DocumentKind::find(name).ok_or_else(|| {
        let suggestion = did_you_mean(name, KINDS.iter().map(|kind| kind.name));
        CliError::new(Code::UnknownKind, format!("unknown kind {name:?}{suggestion}"))
    })?;
    Ok(CommandOutput::read(SchemaReport { of: kind.name.to_owned(), document: kind.schema() }))
}

pub fn list() -> CommandOutput<SchemasReport> {
    let row = |kind: &DocumentKind| SchemaRow { kind: kind.name, form: kind.form };
    CommandOutput::read(SchemasReport { kinds: KINDS.iter().map(row).collect() })
}

const fn item_kind<T: JsonSchema + 'static>(name: &'static str) -> DocumentKind {
    DocumentKind { name, form: "a line of -o ndjson", document: root::<Item<'static, T>> }
}

fn root<T: JsonSchema>() -> Schema {
    SchemaSettings::draft2020_12().for_serialize().into_generator().into_root_schema_for::<T>()
}

impl DocumentKind {
    pub fn find(name: &str) -> Option<&'static DocumentKind> {
        KINDS.iter().find(|kind| kind.name == name)
    }

    pub fn schema(&self) -> Value {
        let mut schema = (self.document)();
        let whole = schema.ensure_object();
        whole.insert("$id".to_owned(), format!("urn:{SCHEMA}:{}", self.name).into());
        whole.insert("title".to_owned(), self.name.into());
        if let Some(properties) = whole.get_mut("properties").and_then(Value::as_object_mut)
            && properties.contains_key("kind")
        {
            properties.insert("schema".to_owned(), json!({ "const": SCHEMA }));
            properties.insert("kind".to_owned(), json!({ "const": self.name }));
        }
        schema.to_value()
    }

    /// Returns the first path of the query that is not in the schema. This detects typos.
    pub fn unknown_path(&self, query: &Query) -> Option<String> {
        let schema = self.schema();
        let unknown = query.paths().into_iter().find(|path| !has_path(&schema, &schema, path))?;
        Some(format!("/{}", unknown.join("/")))
    }
}

/// Whether documents of this schema can have a value at this path. `root` contains the definitions.
fn has_path(root: &Value, schema: &Value, path: &[&str]) -> bool {
    let Some((step, rest)) = path.split_first() else { return true };
    if let Some(target) = schema.get("$ref").and_then(Value::as_str) {
        let target = root.pointer(target.trim_start_matches('#'));
        return target.is_some_and(|target| has_path(root, target, path));
    }
    let list = |name: &str| schema.get(name).and_then(Value::as_array).into_iter().flatten();
    let variants: Vec<&Value> = list("anyOf").chain(list("oneOf")).chain(list("allOf")).collect();
    if variants.is_empty() && schema.get("type").is_none() {
        // A schema without a type allows any value.
        return true;
    }
    let fields = schema.get("properties").and_then(Value::as_object).into_iter().flatten();
    let fields = fields.filter(|(name, _)| *step == "*" || name.as_str() == *step).map(|(_, field)| field);
    let is_item = *step == "*" || step.parse::<usize>().is_ok();
    let items = schema.get("items").filter(|_| is_item);
    let mut children = fields.chain(items).chain(schema.get("additionalProperties"));
    children.any(|child| has_path(root, child, rest))
        || variants.iter().any(|child| has_path(root, child, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemas_list_the_required_fields() {
        let schema = DocumentKind::find("ClusterStatus").unwrap().schema();
        let required: Vec<&str> =
            schema["required"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
        for field in ["schema", "kind", "ok", "exit_code", "data", "warnings", "error", "members"] {
            assert!(required.contains(&field), "{field}: {schema:#}");
        }
        assert_eq!(schema["properties"]["kind"]["const"], "ClusterStatus");
        assert_eq!(schema["$schema"], "https://json-schema.org/draft/2020-12/schema");
    }

    #[test]
    fn finds_misspelled_paths() {
        let unknown =
            |kind: &str, path: &str| DocumentKind::find(kind).unwrap().unknown_path(&path.parse().unwrap());
        for (kind, path) in [
            ("ClusterStatus", "/data/leader"),
            ("ClusterStatus", "/data/members/*/{name,role,build/sha}"),
            ("ClusterStatus", "/data/members/0/build/newest_cluster_version"),
            ("ClusterStatus", "/warnings/*/code"),
            ("EncryptionStatus", "/data/members/*/{name,kek/version,previous_kek/version}"),
            ("EncryptionKeys", "/data/keys/*/{kek/version,kek/key}"),
            ("EncryptionCheck", "/data/findings/*/{member,check}"),
            ("RewriteJob", "/data/job/state"),
            ("KekCheck", "/data/kek/{version,key}"),
            ("KvGet", "/data/value/text"),
            ("Schema", "/data/document/properties/data"),
        ] {
            assert_eq!(unknown(kind, path), None, "{kind} {path}");
        }
        assert_eq!(unknown("ClusterStatus", "/data/laeder").unwrap(), "/data/laeder");
        assert_eq!(unknown("ClusterStatus", "/data/members/name").unwrap(), "/data/members/name");
        assert_eq!(unknown("ClusterStatus", "/data/members/*/{name,rank}").unwrap(), "/data/members/*/rank");
        assert_eq!(unknown("ClusterStatus", "/data/leader/name").unwrap(), "/data/leader/name");
    }
}
