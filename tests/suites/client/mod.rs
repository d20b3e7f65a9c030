//! The client library `elastickv-client`, and the page that describes the protocol for other languages.

mod bank;
mod lock;
mod other_languages;
mod transactions;
mod watch;

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_client::{Client, ClusterId, ClusterPin, Config, Credentials, Error, ErrorReason, RpcFailure};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{ports, workspace};

use crate::artifacts::setup::{GENERATED_KEK, Trial, YES, address};

/// The settings of an application that knows one node of a cluster from `cluster init`.
fn config_with_token(trial: &Trial, token: &str) -> Result<Config> {
    let credentials = Credentials::token(&trial.operator.home().join("trial/ca.crt"), token)?;
    Ok(Config { credentials, timeout: TIMEOUT, ..Config::new([address(0, trial.port).to_string()])? })
}

fn token_of_new_user(trial: &Trial, grants: &str) -> Result<String> {
    Ok(trial.add_user("application", grants)?["token"].as_str().context("no token")?.to_owned())
}

#[test]
fn the_library_needs_no_storage_and_no_terminal() -> Result<()> {
    let lock = fs::read_to_string(workspace::root().join("Cargo.lock"))?;
    let mut needed = BTreeSet::new();
    let mut pending = vec!["elastickv-client"];
    while let Some(name) = pending.pop() {
        let package = lock.split("\n\n").find(|package| package.contains(&format!("name = \"{name}\"\n")));
        let dependencies = package.context("no package")?.lines().filter_map(|line| line.strip_prefix(" \""));
        let names = dependencies.filter_map(|line| line.split(['"', ' ']).next());
        pending.extend(names.filter(|name| needed.insert(*name) && name.starts_with("elastickv")));
    }
    let own: Vec<_> = needed.iter().filter_map(|name| name.strip_prefix("elastickv")).collect();
    ensure!(own == ["-proto", "-sys", "-tls", "-types"], "{own:?}");
    ensure!(!["indicatif", "anstream", "comfy-table"].iter().any(|name| needed.contains(name)), "{needed:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn wrong_settings_fail_at_once_with_their_cause() -> Result<()> {
    let mut trial = Trial::new("client-settings")?;
    trial.run(&trial.init_line_with("trial", 1, GENERATED_KEK))?;
    trial.start_nodes().await?;
    let token = token_of_new_user(&trial, "all=kv:shop/*")?;
    let config = config_with_token(&trial, &token)?;
    let failure = async |config| match Client::connect(config).await {
        Err(Error::Failed { failure, .. }) => Ok(*failure),
        other => Err(anyhow::anyhow!("{other:?}")),
    };

    let wrong_token = failure(config_with_token(&trial, "wrong")?).await?;
    ensure!(wrong_token.reason() == Some(ErrorReason::Unauthenticated), "{wrong_token}");
    let without_tls = failure(Config { credentials: Credentials::default(), ..config.clone() }).await?;
    ensure!(without_tls.to_string().ends_with("the server requires TLS"), "{without_tls}");
    let pin = Some(ClusterPin { cluster_id: ClusterId::from_bytes([7; 16]), source: "the test".to_owned() });
    ensure!(matches!(failure(Config { pin, ..config.clone() }).await?, RpcFailure::Foreign { .. }));
    let nobody = Config::new([ports::free()?.to_string()])?;
    ensure!(matches!(failure(nobody).await?, RpcFailure::Unconnected { .. }));
    ensure!(matches!(Client::connect(Config::default()).await, Err(Error::InvalidArgument(_))));

    let client = Client::connect(config.clone()).await?;
    client.put("shop/hidden key", "hidden value").await?;
    let refused = client.put("other", "value").await.err().context("the grant was not checked")?;
    ensure!(refused.reason() == Some(ErrorReason::NotPermitted), "{refused}");
    let printed = format!("{config:?} {client:?} {:?}", client.get("shop/hidden key").await?);
    ensure!(!printed.contains(&token) && !printed.contains("hidden"), "{printed}");

    let late = client.within(Duration::ZERO).put("shop/late", "value").await;
    ensure!(late == Err(Error::DeadlinePassed) && client.get("shop/late").await?.is_none(), "{late:?}");
    trial.run(&format!("user remove application {YES}"))?;
    let removed = client.get("shop/late").await.err().context("the user still has access")?;
    ensure!(removed.reason() == Some(ErrorReason::Unauthenticated), "{removed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_client_outlives_all_members_that_it_knew_at_first() -> Result<()> {
    let mut cluster = ClusterConfig::on_tmpfs("client-members").nodes(1).start().await?;
    let first = cluster.node_indexes()[0];
    let config = Config::new([cluster.node(first).address.to_string()])?;
    let discovery_interval = Duration::from_millis(100);
    let config = Config { discovery_interval, timeout: TIMEOUT, ..config };
    let client = Client::connect(config.clone()).await?;
    let idle = Client::connect(config).await?;
    client.put("key", "first").await?;

    let second = cluster.join_node(&[]).await?;
    cluster.promote(&[first], second).await?;
    let know_both = async || !client.other_members().is_empty() && !idle.other_members().is_empty();
    wait::until_true("the discovery", TIMEOUT, know_both).await?;
    cluster.transfer_leadership(second, TIMEOUT).await?;
    cluster.remove(&[second], first).await?;
    client.put("key", "while the removed node runs").await?;
    cluster.kill(&[first])?;

    // Another cluster takes over the only endpoint.
    let other = ClusterConfig::on_tmpfs("client-members-other").nodes(1).prepare().await?;
    let successor = &other.nodes()[0];
    successor.process.change(|config| {
        config.arguments.retain(|argument| !argument.to_string_lossy().starts_with("--listen="));
        config.arguments.push(format!("--listen={}", cluster.node(first).address).into());
    });
    other.start_all()?;
    let foreign = cluster.node(first).retrying_client()?;
    foreign.put("key", "foreign").await?;
    for client in [client, idle] {
        client.put("key", "second").await?;
        ensure!(client.get("key").await?.context("no value")?.value == "second");
    }
    ensure!(foreign.get("key").await?.context("no value")?.value == "foreign");
    other.finish().await?;
    cluster.finish().await
}
