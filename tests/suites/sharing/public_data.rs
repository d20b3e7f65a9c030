//! The switch for public data, and the grants that allow only one thing.

use anyhow::{Result, ensure};
use elastickv_tests::s3::CHUNK_BYTES;
use serde_json::json;

use super::SharedCluster;

pub const PUBLIC: [(&str, &str); 1] = [("x-amz-acl", "public-read")];

/// Afterwards, public data is allowed.
pub async fn check_switch(cluster: &SharedCluster) -> Result<()> {
    let mut s3 = cluster.add_user("web", "all=bucket:web*")?.s3(1);
    let access = || anyhow::Ok(cluster.trial.run("s3 list --prefix web")?["buckets"][0]["access"].take());
    s3.run("PUT /web", "").await?;
    s3.run("PUT /web/logo", "").await?;
    for line in ["PUT /web-new", "PUT /web?acl", "PUT /web/logo?acl", "PUT /web/new", "POST /web/new?uploads"]
    {
        let refusal = s3.call(line, &PUBLIC, "").await?;
        ensure!(refusal.first("Message")?.contains("s3 public-data allow"), "{line}: {refusal:?}");
    }
    let statement = json!({"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::web/*"});
    s3.call("PUT /web?policy", &[], json!({"Statement": statement}).to_string())
        .await?
        .expect_error("AccessDenied")?;

    cluster.trial.run("s3 public-data allow")?;
    ensure!(access()? == "private");
    s3.call("PUT /web/logo?acl", &PUBLIC, "").await?.success()?;
    for (decision, shown, status) in [("deny", "blocked", 403), ("allow", "public objects", 200)] {
        cluster.trial.run(&format!("s3 public-data {decision}"))?;
        ensure!(access()? == shown);
        ensure!(s3.call_anonymously("GET /web/logo", &[], b"").await?.status == status);
    }
    s3.run("PUT /web/logo", "").await?;
    ensure!(access()? == "private");
    Ok(())
}

pub async fn check_narrow_grants(cluster: &SharedCluster) -> Result<()> {
    let owner = cluster.add_user("office", "all=bucket:inbox all=queue:inbox")?;
    owner.s3(0).run("PUT /inbox", "").await?;
    owner.sqs(0).create("inbox", json!({})).await?;
    let policy = json!({"Statement": [{"Effect": "Deny", "Principal": "*", "Action": "sqs:*"}]}).to_string();
    let refusal =
        owner.sqs(0).call("SetQueueAttributes", "inbox", json!({"Attributes": {"Policy": policy}})).await?;
    ensure!(refusal.message().is_some_and(|text| text.contains("Deny")), "{refusal:?}");

    let sender = cluster.add_user("sender", "append=bucket:inbox append=queue:inbox")?;
    let mut s3 = sender.s3(2);
    for body in [vec![1; 10], vec![1; CHUNK_BYTES]] {
        let line = format!("PUT /inbox/{}", body.len());
        s3.run(&line, &body).await?;
        s3.call(&line, &[], &body).await?.expect_error("PreconditionFailed")?;
    }
    for line in
        ["GET /inbox/10", "DELETE /inbox/10", "GET /inbox", "DELETE /inbox/10?tagging", "PUT /inbox/10?acl"]
    {
        s3.call(line, &[], "").await?.expect_error("AccessDenied")?;
    }
    s3.call("PUT /inbox/copy", &[("x-amz-copy-source", "inbox/10")], "")
        .await?
        .expect_error("AccessDenied")?;

    // With suspended versioning, an upload replaces the old version behind a delete marker.
    let versioning =
        |status| format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
    owner.s3(0).run("PUT /inbox?versioning", versioning("Enabled")).await?;
    owner.s3(0).run("DELETE /inbox/10", "").await?;
    owner.s3(0).run("PUT /inbox?versioning", versioning("Suspended")).await?;
    s3.call("PUT /inbox/10", &[], "").await?.expect_error("PreconditionFailed")?;

    let mut sqs = sender.sqs(2);
    sqs.run("GetQueueUrl", "inbox", json!({"QueueName": "inbox"})).await?;
    sqs.send("inbox", "hello").await?;
    for operation in ["ReceiveMessage", "DeleteMessage", "PurgeQueue", "GetQueueAttributes"] {
        let refusal = sqs.call(operation, "inbox", json!({})).await?;
        ensure!(refusal.message().is_some_and(|text| text.contains("no grant")), "{operation}: {refusal:?}");
    }

    let mut redis = owner.redis(0).await?;
    for (command, grant) in
        [("EVAL", "write=scripts"), ("FCALL", "write=scripts"), ("EVAL_RO", "read=scripts")]
    {
        let refusal = redis.call(&[command, "return 1", "0"]).await?;
        ensure!(format!("{refusal:?}").contains(grant), "{refusal:?}");
    }
    cluster.trial.run("user grant office write=scripts")?;
    redis.run("EVAL return(1) 0").await.map(drop)
}
