//! One bank in each protocol. A transfer changes two balances and adds itself to a journal, in one transaction.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::request_id;
use elastickv_tests::cluster::Node;
use serde_json::json;

pub const ACCOUNTS: usize = 16;
pub const TABLE: &str = "bank";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Protocol {
    Grpc,
    Redis,
    Dynamodb,
}

/// The number of a transfer determines its accounts and its amount. All accounts start at zero.
fn postings(transfer: u64) -> [(usize, i64); 2] {
    let from = (transfer * 7) as usize % ACCOUNTS;
    let to = (from + 1 + transfer as usize / ACCOUNTS % (ACCOUNTS - 1)) % ACCOUNTS;
    let amount = 1 + transfer as i64 % 97;
    [(from, -amount), (to, amount)]
}

pub fn account_key(account: usize) -> String {
    format!("account/{account:02}")
}

impl Protocol {
    pub const ALL: [Self; 3] = [Self::Grpc, Self::Redis, Self::Dynamodb];

    /// After an error, the transfer may have taken effect or not.
    pub async fn transfer(self, node: &Node, transfer: u64) -> Result<()> {
        let entry = format!("journal/{transfer}");
        let postings = postings(transfer).map(|(account, amount)| (account_key(account), amount));
        match self {
            Self::Grpc => transfer_with_grpc(node, postings, entry).await,
            Self::Redis => {
                let mut commands =
                    vec![vec!["MULTI".to_owned()], vec!["SADD".into(), "journal".into(), entry]];
                commands
                    .extend(postings.map(|(key, amount)| vec!["INCRBY".to_owned(), key, amount.to_string()]));
                commands.push(vec!["EXEC".to_owned()]);
                let replies = node.redis().await?.pipeline(&commands).await?;
                replies.last().context("no reply")?.items().map(drop)
            }
            Self::Dynamodb => {
                let updates = postings.map(|(key, amount)| {
                    json!({"Update": {
                        "TableName": TABLE,
                        "Key": {"pk": {"S": key}},
                        "UpdateExpression": "ADD balance :amount",
                        "ExpressionAttributeValues": {":amount": {"N": amount.to_string()}},
                    }})
                });
                let put = json!({"Put": {"TableName": TABLE, "Item": {"pk": {"S": entry}}}});
                let request = json!({"TransactItems": [put, updates[0], updates[1]]});
                node.dynamodb().run("TransactWriteItems", request).await.map(drop)
            }
        }
    }

    /// All keys of the bank, with their values as text.
    async fn read(self, node: &Node) -> Result<Vec<(String, String)>> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(match self {
            Self::Grpc => node
                .client()
                .scan_all(Linearizable)
                .await?
                .iter()
                .map(|(key, value)| (text(key), text(value)))
                .collect(),
            Self::Redis => {
                let mut redis = node.redis().await?;
                let entries = redis.run("SMEMBERS journal").await?.texts()?;
                ensure!(
                    redis.run("SCARD journal").await?.integer()? == entries.len() as i64,
                    "the count is wrong"
                );
                let mut pairs = Vec::from_iter(entries.into_iter().map(|entry| (entry, String::new())));
                for key in redis.run("KEYS account/*").await?.texts()? {
                    let balance = redis.run(&format!("GET {key}")).await?.text()?;
                    pairs.push((key, balance));
                }
                pairs
            }
            Self::Dynamodb => {
                let items = node.dynamodb().all_items("Scan", json!({"TableName": TABLE})).await?;
                let table = node.dynamodb().run("DescribeTable", json!({"TableName": TABLE})).await?;
                ensure!(table["Table"]["ItemCount"] == items.len(), "{} items, but {table}", items.len());
                let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
                items.iter().map(|item| (text(&item["pk"]["S"]), text(&item["balance"]["N"]))).collect()
            }
        })
    }

    /// Checks that each balance is exactly the sum of the journal, so the total is zero. Returns the journal.
    pub async fn audit(self, node: &Node) -> Result<BTreeSet<u64>> {
        let (mut journal, mut differences) = (BTreeSet::new(), [0; ACCOUNTS]);
        for (key, value) in self.read(node).await? {
            match key.split_once('/').context("an unknown key")? {
                ("journal", transfer) => drop(journal.insert(transfer.parse()?)),
                (_, account) => differences[account.parse::<usize>()?] += value.parse::<i64>()?,
            }
        }
        for (account, amount) in journal.iter().copied().flat_map(postings) {
            differences[account] -= amount;
        }
        ensure!(
            differences == [0; ACCOUNTS],
            "{self:?}: the balances differ from the journal by {differences:?}"
        );
        Ok(journal)
    }
}

async fn transfer_with_grpc(node: &Node, postings: [(String, i64); 2], entry: String) -> Result<()> {
    let put = |key: String, value: String| v1::Mutation {
        key: key.into(),
        change: Some(v1::mutation::Change::Put(value.into())),
        ..Default::default()
    };
    let (client, read_keys) =
        (node.client(), Vec::from_iter(postings.iter().map(|(key, _)| Bytes::from(key.clone()))));
    let start_ts = client.begin().await?;
    let mut mutations = vec![put(entry, String::new())];
    for (found, (key, amount)) in client.read(start_ts, read_keys.clone()).await?.results.iter().zip(postings)
    {
        let balance: i64 = if found.value.is_empty() { 0 } else { str::from_utf8(&found.value)?.parse()? };
        mutations.push(put(key, (balance + amount).to_string()));
    }
    client
        .commit(v1::CommitRequest {
            start_ts,
            read_keys,
            mutations,
            request_id: request_id(),
            ..Default::default()
        })
        .await?;
    Ok(())
}
