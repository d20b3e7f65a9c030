//! Changes of a user reach its open connections on all nodes.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::redis::Reply;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::json;
use tonic::Code;

use super::Team;

pub async fn check(red: &Team<'_>, operator: &Operator) -> Result<()> {
    let mut open = Vec::new();
    for node in red.cluster.nodes() {
        let (idle, mut blocked, mut subscriber) =
            (red.redis(node).await?, red.redis(node).await?, red.redis(node).await?);
        blocked.send(&["BLPOP", "red:jobs", "0"]).await?;
        subscriber.run("SUBSCRIBE red:news").await?;
        let idle = tokio::sync::Mutex::new(idle);
        wait::until("the command to block", TIMEOUT, async || {
            let clients = idle.lock().await.run("INFO clients").await?.text()?;
            ensure!(clients.contains("blocked_clients:1"), "{clients}");
            Ok(())
        })
        .await?;
        let range = Some(v1::KeyRange { start: "red/".into(), end: "red0".into() });
        let watch = red.grpc(node)?.watch(v1::WatchRequest { range, after_ts: 0 }).await?;
        open.push((idle.into_inner(), [blocked, subscriber], watch, red.dynamodb(node)?));
    }
    // One grant remains, so that the user keeps the right to connect and to read other data.
    operator.run_successfully("user grant red write=redis:other write=kv:other")?;
    let started = Instant::now();
    operator
        .run_successfully("user revoke red all=kv:red* all=redis:red* all=channel:red* all=table:red*")?;
    for (mut idle, waiting, mut watch, mut dynamodb) in open {
        let reply = idle.call(&["GET", "red:string"]).await?;
        ensure!(reply.is_error("NOPERM"), "an open connection has read {reply:?}");
        let response = dynamodb.call("Scan", &json!({"TableName": "red-orders"})).await?;
        ensure!(response.exception() == Some("AccessDeniedException"), "{response:?}");
        for mut connection in waiting {
            let ended = connection.receive().await;
            ensure!(
                ended.as_ref().is_err_and(|error| !format!("{error:#}").contains("does not answer")),
                "{ended:?}"
            );
        }
        let status = tokio::time::timeout(TIMEOUT, async {
            loop {
                if let Err(status) = watch.message().await {
                    return status;
                }
            }
        });
        let status = status.await.context("the watch continues")?;
        ensure!(status.code() == Code::PermissionDenied, "{status}");
    }
    println!("the revocation has reached all clients on all nodes after {:?}", started.elapsed());

    let mut connection = red.redis(&red.cluster.nodes()[0]).await?;
    operator.run_successfully("user rotate red --keep-old 1h")?;
    ensure!(connection.call(&["GET", "other"]).await? == Reply::Nil, "the old token has ended too early");
    operator.run_successfully("user rotate red")?;
    ensure!(connection.call(&["GET", "other"]).await?.is_error("NOAUTH"), "the old token still works");
    Ok(())
}

pub async fn check_limits(small: &Team<'_>, operator: &Operator) -> Result<()> {
    let node = &small.cluster.nodes()[0];
    operator.run_successfully("user limit small --connections 1")?;
    let _first = small.redis(node).await?;
    let second = small.redis(node).await.err().context("a second connection was accepted")?;
    ensure!(format!("{second:#}").contains("max number of clients"), "{second:#}");
    operator.run_successfully("user limit small --connections 0 --rate 1")?;
    let client = tokio::sync::Mutex::new(small.dynamodb(node)?);
    wait::until("a request above the rate", TIMEOUT, async || {
        let response = client.lock().await.call("ListTables", &json!({})).await?;
        ensure!(response.exception() == Some("ThrottlingException"), "{response:?}");
        Ok(())
    })
    .await
}
