//! A user escapes its quota by writing to ever new resources. The new resources of another user must still work.

use std::cell::Cell;

use anyhow::{Context, Result, ensure};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::future::{join_all, try_join_all};
use serde_json::json;

use super::{Protocol, SharedCluster, Tenant, small_disks, start, text};

/// An object of this size is stored in the row of its metadata.
const VALUE_BYTES: usize = 60 << 10;
const WRITES_PER_RESOURCE: usize = 6;
const ATTACKERS: usize = 16;
/// A few requests can pass even through a shared budget.
const QUIET_RESOURCES: usize = 16;

async fn create(user: &Tenant<'_>, protocol: Protocol, name: &str) -> Result<()> {
    match protocol {
        Protocol::Dynamodb => user.dynamodb(0).run("CreateTable", simple_table(name)).await.map(drop),
        Protocol::Sqs => user.sqs(0).create(name, json!({})).await.map(drop),
        _ => user.s3(0).run(&format!("PUT /{name}"), "").await.map(drop),
    }
}

async fn write(user: &Tenant<'_>, protocol: Protocol, name: &str) -> Result<()> {
    let value = text(VALUE_BYTES);
    match protocol {
        Protocol::Dynamodb => {
            let item = json!({"pk": {"S": "a"}, "text": {"S": value}});
            user.dynamodb(0).run("PutItem", json!({"TableName": name, "Item": item})).await.map(drop)
        }
        Protocol::Sqs => user.sqs(0).send(name, &value).await,
        _ => user.s3(0).run(&format!("PUT /{name}/a"), value).await.map(drop),
    }
}

async fn create_and_fill(user: &Tenant<'_>, protocol: Protocol, name: &str) -> Result<()> {
    create(user, protocol, name).await?;
    try_join_all((0..WRITES_PER_RESOURCE).map(|_| write(user, protocol, name))).await.map(drop)
}

async fn attack_one(
    cluster: &SharedCluster,
    quiet: &Tenant<'_>,
    protocol: Protocol,
    kind: &str,
) -> Result<()> {
    cluster.trial.run(&format!("quota set {kind}:* 1MiB"))?;
    let noisy = cluster.add_user(&format!("noisy-{kind}"), &format!("all={kind}:noisy*"))?;
    let refusals = Cell::new(0);
    let attacker = async |attacker| {
        for number in 0_u32.. {
            let result = create_and_fill(&noisy, protocol, &format!("noisy{attacker}x{number}")).await;
            refusals.update(|before| before + usize::from(result.is_err()));
        }
    };
    let other_user = async {
        wait::until_true("the end of the attacker's budget", TIMEOUT, async || refusals.get() > ATTACKERS)
            .await?;
        for number in 0..QUIET_RESOURCES {
            let result = create_and_fill(quiet, protocol, &format!("quiet{number}")).await;
            result.with_context(|| format!("a new {kind} of the other user has failed"))?;
        }
        Ok(())
    };
    tokio::select! {
        _ = join_all((0..ATTACKERS).map(attacker)) => anyhow::bail!("the attack has ended"),
        result = other_user => result,
    }
}

/// Returns the result for each kind of resource.
async fn attack(flags: &[&str]) -> Result<Vec<Result<()>>> {
    let _slot = test_slots::acquire().await?;
    let mut results = Vec::new();
    for (protocol, kind) in
        [(Protocol::Dynamodb, "table"), (Protocol::Sqs, "queue"), (Protocol::S3, "bucket")]
    {
        let disks = small_disks()?;
        let cluster = start(&disks, flags).await?;
        let quiet = cluster.add_user("quiet", &format!("all={kind}:quiet*"))?;
        results.push(attack_one(&cluster, &quiet, protocol, kind).await);
    }
    Ok(results)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn the_new_resources_of_one_user_do_not_stop_those_of_another() -> Result<()> {
    attack(&[]).await?.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_with_one_budget_for_all_users_new_resources_fail() -> Result<()> {
    for result in attack(&["--testing-without=budgets-by-user"]).await? {
        ensure!(format!("{result:?}").contains("of the other user has failed"), "{result:?}");
    }
    Ok(())
}
