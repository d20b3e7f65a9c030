//! Redis commands on keys of several groups.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_sys::failpoints::PausePoint;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::partitions::redis_slot_of;
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::future::try_join_all;

/// Enough elements for many pages.
const ELEMENTS: usize = 2_000;
const HOT_CLIENTS: usize = 64;
const TRANSFERS: i64 = 20;
const TRANSFER: &str = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])";

/// Redis continues a transaction after a failed command. That must not happen if a group is merely unavailable.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_transaction_has_no_effect_if_one_of_its_ranges_is_unavailable() -> Result<()> {
    let config = ClusterConfig::on_tmpfs("frozen-range").nodes(1).setting("request-timeout", "3s");
    let cluster = config.with_redis().with_fault_points().start().await?;
    let (node, admin, point) = (&cluster.nodes()[0], cluster.ranges(), PausePoint::RangeFrozen.name());
    let settings =
        v1::ConfigurePlacementRequest { replicas: Some(1), paused: Some(true), ..Default::default() };
    admin.configure(settings).await?;
    let mut connection = node.redis().await?;
    let (frozen, next) = (redis_slot_of("b"), redis_slot_of("c"));
    admin.split(&[&frozen, &next]).await?;
    node.fault_points.pause_at(point, 1)?;
    let transfer = async {
        node.fault_points.wait_for_pause(point, 1, TIMEOUT).await?;
        for line in ["MULTI", "DECR a", "INCR b"] {
            connection.run(line).await?;
        }
        let reply = connection.call(&["EXEC"]).await?;
        ensure!(reply.is_error("CLUSTERDOWN"), "{reply:?}");
        node.fault_points.release(point)
    };
    tokio::try_join!(admin.move_key(&frozen, &["n1"]), transfer)?;
    expect(&mut connection, "MGET a b", "- -").await?;
    cluster.finish().await
}

/// The store must be empty.
pub async fn run(cluster: &Cluster, gateway: &Node) -> Result<()> {
    let (one, two) = (&mut gateway.redis().await?, &mut cluster.nodes()[0].redis().await?);
    strings(one).await.context("strings")?;
    transactions(one, two).await.context("transactions")?;
    scripts(one, two).await.context("scripts")?;
    collections(one).await.context("collections")?;
    blocking_pop(gateway, one, two).await.context("BLPOP")?;
    hot_lists(cluster, one).await.context("LMOVE")?;
    key_space(one, two).await.context("SCAN")
}

/// Compares the reply with words. A null is `-`.
async fn expect(connection: &mut Connection, line: &str, expected: &str) -> Result<()> {
    let found = words(&connection.run(line).await?);
    ensure!(found == expected, "{line}: expected {expected:?}, got {found:?}");
    Ok(())
}

fn words(reply: &Reply) -> String {
    match reply {
        Reply::Status(text) | Reply::Error(text) => text.clone(),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => super::text(bytes),
        Reply::Nil => "-".to_owned(),
        Reply::Array(items) => items.iter().map(words).collect::<Vec<_>>().join(" "),
    }
}

async fn strings(connection: &mut Connection) -> Result<()> {
    for (line, expected) in [
        ("MSET a 1 b 2 c 3", "OK"),
        ("MGET c a missing b", "3 1 - 2"),
        ("MSETNX a2 1 c 1", "0"),
        ("RENAME a c2", "OK"),
        ("MGET a a2 c2", "- - 1"),
        ("COPY b a", "1"),
        ("EXISTS a b c d", "3"),
        ("DEL a b c c2", "4"),
    ] {
        expect(connection, line, expected).await?;
    }
    Ok(())
}

async fn transactions(one: &mut Connection, two: &mut Connection) -> Result<()> {
    for (interferes, expected) in [(false, "1 1"), (true, "-")] {
        one.run("WATCH c").await?;
        if interferes {
            two.run("SET c changed").await?;
        }
        for line in ["MULTI", "INCR a", "INCR b"] {
            one.run(line).await?;
        }
        expect(one, "EXEC", expected).await?;
    }
    expect(two, "MGET a b", "1 1").await
}

/// One client moves units between two groups, and the other client must always see the same sum.
async fn scripts(one: &mut Connection, two: &mut Connection) -> Result<()> {
    one.run("MSET a 0 c 0").await?;
    let transfer = async {
        for count in 1..=TRANSFERS {
            let reply = one.call(&["EVAL", TRANSFER, "2", "a", "c"]).await?;
            ensure!(reply == Reply::Integer(count), "transfer {count}: {reply:?}");
        }
        Ok(())
    };
    let observe = async {
        loop {
            let values = two.run("MGET a c").await?.texts()?;
            let (from, to) = (values[0].parse::<i64>()?, values[1].parse::<i64>()?);
            ensure!(from + to == 0, "a reader sees half a script: {values:?}");
            if to == TRANSFERS {
                return Ok(());
            }
        }
    };
    tokio::try_join!(transfer, observe).map(drop)
}

/// After `RENAME`, the root of the list is in another group than its pages.
async fn collections(connection: &mut Connection) -> Result<()> {
    let elements: Vec<_> = (0..ELEMENTS).map(|number| format!("element-{number:032}")).collect();
    let (all, count) = (elements.join(" "), ELEMENTS.to_string());
    expect(connection, &format!("RPUSH {{a}}list {all}"), &count).await?;
    expect(connection, &format!("SADD {{c}}set {all}"), &count).await?;
    expect(connection, "RENAME {a}list {c}list", "OK").await?;
    expect(connection, "LMOVE {c}list {b}list LEFT RIGHT", &elements[0]).await?;
    ensure!(connection.run("LRANGE {c}list 0 -1").await?.texts()? == elements[1..], "the list has changed");
    expect(connection, "SUNIONSTORE {a}set {c}set {b}set", &count).await?;
    expect(connection, "SINTERCARD 2 {a}set {c}set", &count).await?;
    expect(connection, "DEL {a}set {c}set", "2").await
}

async fn blocking_pop(gateway: &Node, waiter: &mut Connection, pusher: &mut Connection) -> Result<()> {
    waiter.send(&["BLPOP", "{a}queue", "{c}queue", "0"]).await?;
    wait::until("the client to block", TIMEOUT, || async {
        let info = gateway.redis().await?.run("INFO clients").await?.text()?;
        ensure!(info.contains("blocked_clients:1"), "{info}");
        Ok(())
    })
    .await?;
    pusher.run("RPUSH {c}queue job").await?;
    let popped = words(&waiter.receive().await?);
    ensure!(popped == "{c}queue job", "{popped}");
    Ok(())
}

/// Many clients on all nodes move elements in both directions between two groups. None of them may get an error.
async fn hot_lists(cluster: &Cluster, connection: &mut Connection) -> Result<()> {
    connection.run(&format!("RPUSH {{a}}hot{}", " x".repeat(HOT_CLIENTS))).await?;
    let client = async |node: &Node| {
        let mut connection = node.redis().await?;
        for line in ["LMOVE {a}hot {b}hot LEFT RIGHT", "LMOVE {b}hot {a}hot LEFT RIGHT"].repeat(10) {
            expect(&mut connection, line, "x").await?;
        }
        anyhow::Ok(())
    };
    try_join_all(cluster.nodes().iter().cycle().take(HOT_CLIENTS).map(client)).await?;
    expect(connection, "LLEN {a}hot", &HOT_CLIENTS.to_string()).await?;
    expect(connection, "DEL {a}hot {b}hot", "1").await
}

/// Each page of the scan comes from another node.
async fn key_space<'a>(mut connection: &'a mut Connection, mut other: &'a mut Connection) -> Result<()> {
    connection.run("MSET d 1 e 1").await?;
    let expected = ["a", "b", "c", "d", "e", "{b}list", "{c}list"];
    let (mut cursor, mut keys) = ("0".to_owned(), BTreeSet::new());
    loop {
        let page = connection.run(&format!("SCAN {cursor} COUNT 2")).await?;
        std::mem::swap(&mut connection, &mut other);
        keys.extend(page.items()?[1].texts()?);
        cursor = page.items()?[0].text()?;
        if cursor == "0" {
            break;
        }
    }
    ensure!(keys.iter().eq(expected), "{keys:?}");
    expect(connection, "KEYS *list", "{b}list {c}list").await?;
    expect(connection, "DBSIZE", &expected.len().to_string()).await?;
    // These keys are too many for one commit.
    let commands: Vec<_> =
        (0..6_000).map(|number| ["SET", &number.to_string(), "v"].map(String::from)).collect();
    connection.pipeline(&commands).await?;
    expect(connection, "DBSIZE", &(expected.len() + commands.len()).to_string()).await?;
    expect(connection, "FLUSHALL", "OK").await?;
    expect(connection, "DBSIZE", "0").await
}
