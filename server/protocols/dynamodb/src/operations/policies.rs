//! Resource-based policies. They are stored, but only grants and roles decide who may use a table.
//!
//! A cluster has no AWS principals, so a statement that allows something grants nothing. A statement that denies
//! something is refused, because the cluster would not enforce it.

use serde_json::json;

use super::tables::description::without_nulls;
use super::tables::existing_table;
use super::tags::TableArn;
use super::{Operation, TableAccess};
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::request::RequestReader;
use crate::storage::Database;
use crate::table::{Policy, Table};

pub const OPERATIONS: &[Operation] = &[
    Operation::new("PutResourcePolicy", TableAccess::Schema, put_policy)
        .limits("Only for tables. A policy is refused unless it only allows the own account. Use grants."),
    Operation::new("GetResourcePolicy", TableAccess::Read, get_policy),
    Operation::new("DeleteResourcePolicy", TableAccess::Schema, delete_policy),
];

const MAX_POLICY_BYTES: usize = 20 << 10;

fn put_policy(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let document = request.string("Policy").required();
    let mut table = table_with_expected_revision(db, &request)?;
    let policy = next_revision(db, table.settings.policy.take(), document)?;
    let revision = table.settings.policy.insert(policy).revision;
    db.save_table(&table)?;
    Ok(json!({"RevisionId": revision.to_string()}))
}

fn get_policy(db: &Database<'_>, body: &Json) -> Result<Json> {
    let arn = TableArn::finish(&RequestReader::new(body))?;
    let policy = existing_table(db, arn.table_name)?.settings.policy.ok_or_else(|| not_found(arn.text))?;
    Ok(json!({"Policy": policy.document, "RevisionId": policy.revision.to_string()}))
}

fn delete_policy(db: &Database<'_>, body: &Json) -> Result<Json> {
    let mut table = table_with_expected_revision(db, &RequestReader::new(body))?;
    let revision = table.settings.policy.take().map(|policy| policy.revision.to_string());
    db.save_table(&table)?;
    Ok(without_nulls(json!({"RevisionId": revision})))
}

pub fn next_revision(db: &Database<'_>, old: Option<Policy>, document: &str) -> Result<Policy> {
    check_document(db, document)?;
    let revision = match old {
        Some(old) if old.document == document => old.revision,
        Some(old) => db.now_ms().max(old.revision.saturating_add(1)),
        None => db.now_ms(),
    };
    Ok(Policy { document: document.to_owned(), revision })
}

fn check_document(db: &Database<'_>, document: &str) -> Result<()> {
    if document.len() > MAX_POLICY_BYTES {
        return Err(Error::invalid_parameter(format_args!(
            "Maximum policy size of {MAX_POLICY_BYTES} bytes exceeded"
        )));
    }
    let policy: Json = serde_json::from_str(document).unwrap_or_default();
    if policy.get("Statement").is_none() {
        return Err(Error::invalid_parameter(
            "Invalid policy document: It must be a JSON object with a Statement",
        ));
    }
    db.shared.protection.check_policy(&policy).map_err(|error| Error::validation(error.to_string()))
}

fn table_with_expected_revision(db: &Database<'_>, request: &RequestReader<'_>) -> Result<Table> {
    let expected = request.string("ExpectedRevisionId").length(1..=255).optional();
    let arn = TableArn::finish(request)?;
    let name = arn.table_name;
    let table = existing_table(db, arn.table_name)?;
    match (expected, table.settings.policy.as_ref().map(|policy| policy.revision.to_string())) {
        (None, _) | (Some("NO_POLICY"), None) => Ok(table),
        (Some(expected), Some(actual)) if expected == actual => Ok(table),
        (Some(_), None) => Err(not_found(arn.text)),
        (Some("NO_POLICY"), Some(actual)) => Err(not_found(&format!(
            "Requested policy update expecting none to be present for table {name}, but a policy exists with revision \
             id {actual}."
        ))),
        (Some(expected), Some(actual)) => Err(not_found(&format!(
            "Requested update for policy with revision id {expected}, but the policy associated to target table \
             {name} has revision id {actual}."
        ))),
    }
}

fn not_found(detail: &str) -> Error {
    Error::new(
        Exception::PolicyNotFound,
        format!("Resource-based policy not found for the provided ResourceArn: {detail}"),
    )
}
