//! The time to live of items, and information about the service.

use serde_json::json;

use super::tables::description::describe_ttl;
use super::tables::{active_table, existing_table, finish_with_table_name};
use super::{Operation, TableAccess};
use crate::Json;
use crate::error::{Error, Result};
use crate::request::RequestReader;
use crate::storage::Database;

pub const OPERATIONS: &[Operation] = &[
    Operation::new("UpdateTimeToLive", TableAccess::Schema, update_time_to_live)
        .limits("A change takes effect at once, and there is no waiting time between changes."),
    Operation::new("DescribeTimeToLive", TableAccess::Read, describe_time_to_live),
    Operation::new("DescribeLimits", TableAccess::Read, describe_limits)
        .limits("Reports typical quotas of AWS. The cluster does not enforce them."),
    Operation::new(DESCRIBE_ENDPOINTS, TableAccess::Read, describe_endpoints)
        .limits("Reports the address that the client has used."),
];

/// The client's node replaces the body of this operation with the header `Host`, as a JSON string.
pub const DESCRIBE_ENDPOINTS: &str = "DescribeEndpoints";

fn update_time_to_live(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let wanted =
        request.structure("TimeToLiveSpecification", "TimeToLiveSpecification").not_null().optional();
    let (is_enabled, attribute) = wanted.map_or((false, ""), |wanted| {
        (wanted.boolean("Enabled").required(), wanted.string("AttributeName").length(1..=255).required())
    });
    let mut table = active_table(db, finish_with_table_name(&request)?)?;
    if is_enabled && table.settings.ttl_attribute.is_some_and(|current| current != attribute) {
        return Err(Error::validation("TimeToLive is already enabled with a different attribute name"));
    }
    table.settings.ttl_attribute = is_enabled.then(|| attribute.to_owned());
    db.save_table(&table)?;
    Ok(json!({"TimeToLiveSpecification": {"Enabled": is_enabled, "AttributeName": attribute}}))
}

fn describe_time_to_live(db: &Database<'_>, body: &Json) -> Result<Json> {
    let table = existing_table(db, finish_with_table_name(&RequestReader::new(body))?)?;
    Ok(json!({"TimeToLiveDescription": describe_ttl(&table.settings)}))
}

fn describe_limits(_: &Database<'_>, _: &Json) -> Result<Json> {
    Ok(json!({
        "AccountMaxReadCapacityUnits": 20_000,
        "AccountMaxWriteCapacityUnits": 20_000,
        "TableMaxReadCapacityUnits": 10_000,
        "TableMaxWriteCapacityUnits": 10_000,
    }))
}

fn describe_endpoints(_: &Database<'_>, host: &Json) -> Result<Json> {
    Ok(json!({"Endpoints": [{"Address": host, "CachePeriodInMinutes": 1440}]}))
}
