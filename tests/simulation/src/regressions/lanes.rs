//! Requests across groups that could starve (ADR 118).
//!
//! In the order of their slots, the hash tags are `b`, `c`, `d` and `a`. The group of `b` is the host.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv::simulation::ClientConnection;
use elastickv_tests::endpoint::Endpoint;
use elastickv_tests::partitions::{redis_parts, redis_slot_of};
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::round_trips::DETECTION_TIME;
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::set_round_trip;
use crate::cluster::Cluster;
use crate::network::{Host, Link};

pub const NODES: usize = 6;
const TWO_GROUPS: [[&str; 3]; 2] = [["n4", "n5", "n6"], ["n1", "n2", "n3"]];
const ROUND_TRIP_MS: u64 = 10;
/// A set with this many members has more than 50 pages.
const MEMBERS: usize = 500;
/// A call for each page needs twice as many.
const MAX_ROUND_TRIPS: u64 = 25;

async fn form(cluster: &Cluster, groups: &[[&str; 3]]) -> Result<()> {
    cluster.form().await?;
    cluster.ranges().pause().await?;
    cluster.ranges().spread(&redis_parts(groups.len()), groups).await?;
    for node in &cluster.nodes {
        // Otherwise, a few syncs stall for several round trips.
        node.state().disk.set_sync_time(Duration::from_millis(1));
    }
    Ok(())
}

/// The leader of the group of a hash tag, and its Redis port.
async fn leader_of(cluster: &Arc<Cluster>, tag: &str) -> Result<(Host, Endpoint)> {
    let id = cluster.ranges().range_of(redis_slot_of(tag)).await?.group_id;
    let host = wait::until("the leader of a group", TIMEOUT, || async {
        let group = cluster.ranges().status().await?.groups.into_iter().find(|group| group.group_id == id);
        Ok(group.and_then(|group| cluster.named(&group.leader)).context("there is none")?.host)
    });
    let host = host.await?;
    Ok((host, cluster.endpoints(ClientConnection::Redis).swap_remove(host.0 - 1)))
}

async fn create_large_set(connection: &mut Connection, key: &str) -> Result<()> {
    let members = Vec::from_iter((0..MEMBERS).map(|number| format!("{number:0100}")));
    connection.run(&format!("SADD {key} {}", members.join(" "))).await.map(drop)
}

/// Increments the keys in one transaction. The first key is its home.
async fn increment(connection: &mut Connection, keys: &[&str]) -> Result<()> {
    let mut commands = vec![vec!["MULTI"]];
    commands.extend(keys.iter().map(|key| vec!["INCR", key]));
    commands.push(vec!["EXEC"]);
    connection.pipeline(&commands).await?.into_iter().try_for_each(|reply| reply.success().map(drop))
}

/// Conflicts make the group of `a` refer its requests to the host, for ten seconds.
async fn cause_referral(gateway: &Endpoint) -> Result<()> {
    let compete = |keys| async move {
        let mut connection = Connection::open(gateway.clone()).await?;
        for _ in 0..20 {
            increment(&mut connection, keys).await?;
        }
        anyhow::Ok(())
    };
    try_join_all([&["a", "b"], &["b", "a"]].map(|keys| compete(keys))).await.map(drop)
}

async fn run_in_few_round_trips(connection: &mut Connection, command: &str) -> Result<(Reply, String)> {
    let began = Instant::now();
    let reply = connection.run(command).await?;
    let round_trips = began.elapsed().as_millis() as u64 / ROUND_TRIP_MS;
    let text = format!("`{command}` has taken {round_trips} round trips");
    ensure!(round_trips <= MAX_ROUND_TRIPS, "{text}");
    Ok((reply, text))
}

pub async fn referred_pages(cluster: Arc<Cluster>) -> Result<String> {
    form(&cluster, &TWO_GROUPS).await?;
    let (_, home) = leader_of(&cluster, "a").await?;
    let mut connection = Connection::open(home.clone()).await?;
    create_large_set(&mut connection, "{a}large").await?;
    cause_referral(&home).await?;
    set_round_trip(&cluster, ROUND_TRIP_MS);
    let (reply, text) =
        run_in_few_round_trips(&mut connection, "SUNIONSTORE {a}copy {b}none {a}large").await?;
    ensure!(reply.integer()? == MEMBERS as i64);
    Ok(text)
}

pub async fn remote_pages(cluster: Arc<Cluster>) -> Result<String> {
    form(&cluster, &TWO_GROUPS).await?;
    let mut connection = Connection::open(leader_of(&cluster, "b").await?.1).await?;
    create_large_set(&mut connection, "{a}large").await?;
    set_round_trip(&cluster, ROUND_TRIP_MS);
    let (reply, text) = run_in_few_round_trips(&mut connection, "SUNION {a}large {b}none").await?;
    ensure!(reply.items()?.len() == MEMBERS);
    Ok(text)
}

/// Each large write fills a batch. A request that got one further row in each batch would need a batch for each page.
pub async fn full_batches(cluster: Arc<Cluster>) -> Result<String> {
    const WRITERS: u64 = 3;
    form(&cluster, &TWO_GROUPS).await?;
    let (_, home) = leader_of(&cluster, "b").await?;
    let mut connection = Connection::open(home.clone()).await?;
    create_large_set(&mut connection, "{a}large").await?;
    set_round_trip(&cluster, ROUND_TRIP_MS);
    let batches = AtomicU64::new(0);
    let fill_batches = async |writer| -> Result<()> {
        let mut connection = Connection::open(home.clone()).await?;
        let command = format!("MSET {{b}}{writer} {} {{a}}{writer} x", "x".repeat(1 << 20));
        loop {
            connection.run(&command).await?;
            batches.fetch_add(1, Relaxed);
        }
    };
    let copy = async {
        wait::until_true("full batches", TIMEOUT, || async { batches.load(Relaxed) >= WRITERS }).await?;
        batches.store(0, Relaxed);
        connection.run("SUNIONSTORE {b}copy {a}large").await?.integer()
    };
    let copied = tokio::select! {
        copied = copy => copied,
        Err(error) = try_join_all((0..WRITERS).map(fill_batches)) => return Err(error),
    };
    let text = format!("a request has waited for {} full batches", batches.load(Relaxed));
    ensure!(batches.load(Relaxed) <= 4 * WRITERS, "{text}");
    ensure!(copied? == MEMBERS as i64);
    Ok(text)
}

/// Each key changes all the time, so the request can commit only while it has the turns of all groups.
pub async fn long_turns(cluster: Arc<Cluster>) -> Result<String> {
    const KEYS: [&str; 4] = ["b", "c", "d", "a"];
    let groups = [["n1", "n2", "n3"], ["n2", "n3", "n4"], ["n4", "n5", "n6"], ["n5", "n6", "n1"]];
    form(&cluster, &groups).await?;
    let leaders = try_join_all(KEYS.map(|key| leader_of(&cluster, key))).await?;
    let mut connection = Connection::open(leaders.first().context("no leader")?.1.clone()).await?;
    increment(&mut connection, &KEYS).await?;
    set_round_trip(&cluster, 200);
    sleep(DETECTION_TIME).await;
    let keep_changing = async |(key, (_, leader)): (&str, (Host, Endpoint))| -> Result<()> {
        let mut connection = Connection::open(leader).await?;
        loop {
            connection.run(&format!("INCR {key}")).await?;
        }
    };
    let began = Instant::now();
    tokio::select! {
        result = increment(&mut connection, &KEYS) => result.context("a request with turns has starved")?,
        Err(error) = try_join_all(KEYS.into_iter().zip(leaders).map(keep_changing)) => return Err(error),
    }
    Ok(format!("committed after {} ms", began.elapsed().as_millis()))
}

/// The guest returns to its home, and takes effect once.
pub async fn local_guest(cluster: Arc<Cluster>) -> Result<String> {
    const KEYS: [&str; 2] = ["{a}count", "{b}count"];
    form(&cluster, &TWO_GROUPS).await?;
    let (host, gateway) = leader_of(&cluster, "b").await?;
    cause_referral(&gateway).await?;
    let mut connection = Connection::open(gateway).await?;
    let followers = Vec::from_iter((4..=NODES).map(Host).filter(|node| *node != host));
    // The commit then takes long enough to be interrupted.
    for node in cluster.nodes.iter().filter(|node| followers.contains(&node.host)) {
        node.state().disk.set_sync_time(Duration::from_millis(200));
    }
    let cut_off_host = async {
        sleep(Duration::from_millis(100)).await;
        for &follower in &followers {
            cluster.network.cut(Link { from: host, to: follower });
            cluster.network.cut(Link { from: follower, to: host });
        }
    };
    let began = Instant::now();
    let (result, ()) = tokio::join!(increment(&mut connection, &KEYS), cut_off_host);
    result.context("a guest on the node of the host has not returned to its home")?;
    let text = format!("answered after {} ms", began.elapsed().as_millis());
    let counts = connection.run(&format!("MGET {}", KEYS.join(" "))).await?.texts()?;
    ensure!(counts == ["1", "1"], "one request has counted to {counts:?}");
    Ok(text)
}
