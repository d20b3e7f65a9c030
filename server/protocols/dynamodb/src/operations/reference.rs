//! Generates `docs/dynamodb-operations.md`.

use super::{TableAccess, all, find};

const INTRODUCTION: &str = "\
# DynamoDB operations

This page is generated from the operation table of the server. Do not edit it. The [guide](dynamodb.md) describes the
limits and the differences from AWS that apply to all operations.

## Supported operations

The column *access* decides which [roles](dynamodb.md#tls-and-authentication) a client needs.

| operation | access | differences from AWS |
|---|---|---|
";

/// The operations of DynamoDB and DynamoDB Streams in botocore 1.45.8.
const AWS_OPERATIONS: &str = "\
    BatchExecuteStatement BatchGetItem BatchWriteItem CancelBulkOperation CreateBackup CreateGlobalTable
    CreateTable DeleteBackup DeleteItem DeleteResourcePolicy DeleteTable DescribeBackup DescribeBulkOperation
    DescribeContinuousBackups DescribeContributorInsights DescribeEndpoints DescribeExport DescribeGlobalTable
    DescribeGlobalTableSettings DescribeImport DescribeKinesisStreamingDestination DescribeLimits
    DescribeStream DescribeTable DescribeTableReplicaAutoScaling DescribeTimeToLive
    DisableKinesisStreamingDestination EnableKinesisStreamingDestination ExecuteStatement ExecuteTransaction
    ExportTableToPointInTime GetItem GetRecords GetResourcePolicy GetShardIterator ImportTable ListBackups
    ListBulkOperations ListContributorInsights ListExports ListGlobalTables ListImports ListStreams ListTables
    ListTagsOfResource PutItem PutResourcePolicy Query RestoreTableFromBackup RestoreTableToPointInTime Scan
    SearchVectors StartBulkPutItems TagResource TransactGetItems TransactWriteItems UntagResource
    UpdateContinuousBackups UpdateContributorInsights UpdateGlobalTable UpdateGlobalTableSettings UpdateItem
    UpdateKinesisStreamingDestination UpdateTable UpdateTableReplicaAutoScaling UpdateTimeToLive";

fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    let mut operations = all().collect::<Vec<_>>();
    operations.sort_by_key(|operation| operation.name);
    for operation in operations {
        assert!(AWS_OPERATIONS.split_whitespace().any(|name| name == operation.name), "{}", operation.name);
        let access = match operation.access {
            TableAccess::Read | TableAccess::Scan => "read",
            TableAccess::Write => "write",
            TableAccess::Schema => "write, audited",
            TableAccess::Statements => "read for `SELECT`, otherwise write",
        };
        page += &format!("| `{}` | {access} | {} |\n", operation.name, operation.limits);
    }
    page += "\n## Missing operations\n\nThese operations fail with `UnknownOperationException`.\n\n";
    let missing = AWS_OPERATIONS.split_whitespace().filter(|name| find(name).is_none());
    page.extend(missing.map(|name| format!("- `{name}`\n")));
    page
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test reads the files of the source tree")]
fn the_operation_reference_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/dynamodb-operations.md");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, reference()).unwrap();
    }
    let found = std::fs::read_to_string(path).unwrap_or_default();
    assert!(found == reference(), "{path} is stale; run this test with UPDATE_GOLDEN=1");
}
