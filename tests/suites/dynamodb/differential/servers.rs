//! An elastickv and a dynoxide that hold the same data.

use anyhow::{Result, ensure};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::dynamodb::{DynamoClient, Dynoxide};
use elastickv_tests::wait::TIMEOUT;
use serde_json::{Value as Json, json};

use super::answer::answer;
use super::generator::Request;
use super::generator::tables::{self, TABLES, Table};
use crate::dynamodb::common;

pub struct Comparison {
    pub request: Request,
    pub ours: Json,
    pub theirs: Json,
    /// If the answers to a read of a local index differ: the answer of dynoxide for the index with all attributes.
    pub theirs_with_all_attributes: Option<Json>,
    /// If the servers report different errors for a request with a defect: the comparison without that defect.
    pub original: Option<Box<Comparison>>,
}

pub struct Servers {
    pub ours: DynamoClient,
    theirs: DynamoClient,
    /// The tokens of the transactions that only one server has accepted.
    one_sided_tokens: Vec<Json>,
    cluster: Cluster,
    _dynoxide: Dynoxide,
}

impl Servers {
    pub async fn start() -> Result<Self> {
        let dynoxide = Dynoxide::start().await?;
        let cluster = common::patient_config("differential").nodes(1).start().await?;
        let mut ours = cluster.node(cluster.leader(TIMEOUT).await?).dynamodb();
        let mut theirs = dynoxide.client();
        for table in &TABLES {
            tokio::try_join!(ours.create_table(table.definition()), theirs.create_table(table.definition()))?;
        }
        Ok(Self { ours, theirs, one_sided_tokens: Vec::new(), cluster, _dynoxide: dynoxide })
    }

    pub async fn finish(self) -> Result<()> {
        self.cluster.finish().await
    }

    /// Send a request to both servers. Afterwards they hold the same data again, even if their answers differ.
    pub async fn compare(&mut self, mut request: Request) -> Result<Comparison> {
        // Only one server would take a request with such a token for a repetition.
        if let Some(members) = request.body.as_object_mut() {
            members
                .retain(|name, token| name != "ClientRequestToken" || !self.one_sided_tokens.contains(token));
        }
        let (mut ours, mut theirs) = self.ask(&request).await?;
        let (we_accept, they_accept) = (ours["status"] == 200, theirs["status"] == 200);
        if we_accept && ["CreateTable", "UpdateTable"].contains(&request.operation) {
            self.ours.wait_until_active(request.body["TableName"].as_str().unwrap_or_default()).await?;
        }
        if we_accept && they_accept {
            for (member, read) in reads_of_result(&request) {
                (ours[&member], theirs[&member]) = self.ask(&read).await?;
            }
        }
        let mut theirs_with_all_attributes = None;
        if ours != theirs && (we_accept || they_accept) {
            self.restore(
                &request,
                we_accept != they_accept || ours["stored index"] != theirs["stored index"],
            )
            .await?;
            if matches!(request.body["IndexName"].as_str(), Some("local-keys" | "local-some")) {
                let mut other = request.clone();
                other.body["IndexName"] = "local-all".into();
                theirs_with_all_attributes = Some(answer(&mut self.theirs, &other).await?);
            }
        }
        let original = match request.original.take().filter(|_| ours != theirs && !we_accept && !they_accept)
        {
            Some(original) => Some(Box::new(Box::pin(self.compare(*original)).await?)),
            None => None,
        };
        Ok(Comparison { request, ours, theirs, theirs_with_all_attributes, original })
    }

    async fn ask(&mut self, request: &Request) -> Result<(Json, Json)> {
        tokio::try_join!(answer(&mut self.ours, request), answer(&mut self.theirs, request))
    }

    async fn restore(&mut self, request: &Request, needs_reset: bool) -> Result<()> {
        let body = &request.body;
        match request.operation {
            "PutItem" | "UpdateItem" | "DeleteItem" | "BatchWriteItem" | "TransactWriteItems" => {
                let token = body.get("ClientRequestToken").filter(|token| needs_reset && *token != "");
                self.one_sided_tokens.extend(token.cloned());
                let text = body.to_string();
                for table in TABLES.iter().filter(|table| text.contains(&format!("\"{}\"", table.name))) {
                    match needs_reset {
                        true => self.reset_table(&table.name.into()).await?,
                        false => self.restore_items(table).await?,
                    }
                }
            }
            "CreateTable" | "UpdateTable" | "DeleteTable" | "UpdateTimeToLive" | "TagResource"
            | "UntagResource"
                if needs_reset =>
            {
                let from_arn = body["ResourceArn"].as_str().and_then(|arn| arn.rsplit('/').next());
                self.reset_table(&from_arn.map_or(body["TableName"].clone(), Json::from)).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Delete the items that differ. One of the servers may be unable to store the version of the other.
    async fn restore_items(&mut self, table: &Table) -> Result<()> {
        let scan = Request::new("Scan", json!({"TableName": table.name, "ConsistentRead": true}));
        let (ours, theirs) = self.ask(&scan).await?;
        let [ours, theirs] =
            [ours, theirs].map(|answer| answer["Items"].as_array().cloned().unwrap_or_default());
        for (client, own, other) in [(&mut self.ours, &ours, &theirs), (&mut self.theirs, &theirs, &ours)] {
            for item in own.iter().filter(|item| !other.contains(item)) {
                client.run("DeleteItem", json!({"TableName": table.name, "Key": table.key_of(item)})).await?;
            }
        }
        Ok(())
    }

    /// Give a table the state that it had at the start.
    async fn reset_table(&mut self, name: &Json) -> Result<()> {
        for client in [&mut self.ours, &mut self.theirs] {
            if client.call("DescribeTable", &json!({"TableName": name})).await?.status == 200 {
                client
                    .call("UpdateTable", &json!({"TableName": name, "DeletionProtectionEnabled": false}))
                    .await?;
                let response = client.call("DeleteTable", &json!({"TableName": name})).await?;
                ensure!(response.status == 200, "cannot delete the table {name}: {}", response.body);
            }
            if let Some(table) = tables::find(name) {
                client.create_table(table.definition()).await?;
            }
        }
        Ok(())
    }
}

/// Requests for the stored result of each update. Their answers are compared as part of the answer to the update, so
/// that a wrong result is reported with its cause.
fn reads_of_result(Request { operation, body, .. }: &Request) -> Vec<(String, Request)> {
    if *operation == "UpdateTable" {
        let name = &body["TableName"];
        let mut reads =
            vec![("stored".to_owned(), Request::new("DescribeTable", json!({"TableName": name})))];
        if let Some(index) = body.pointer("/GlobalSecondaryIndexUpdates/0/Create/IndexName") {
            let scan = Request::new("Scan", json!({"TableName": name, "IndexName": index}));
            reads.push(("stored index".to_owned(), scan));
        }
        return reads;
    }
    let actions =
        body["TransactItems"].as_array().into_iter().flatten().filter_map(|action| action.get("Update"));
    let read = |(position, update): (usize, &Json)| {
        let get = json!({"TableName": update["TableName"], "Key": update["Key"], "ConsistentRead": true});
        (format!("stored {position}"), Request::new("GetItem", get))
    };
    actions.chain((*operation == "UpdateItem").then_some(body)).enumerate().map(read).collect()
}
