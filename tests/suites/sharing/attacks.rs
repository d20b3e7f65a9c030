//! One user and many strangers attack all nodes at once. The long version takes a minute.

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_tests::s3::{CHUNK_BYTES, S3Client};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use futures_util::future::try_join_all;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::interval;

use super::public_data::PUBLIC;
use super::quotas::Protocol;
use super::{SharedCluster, Tenant, address};

/// The keys collide only after the last resize of the table, which is one instruction.
const UNSTOPPABLE: &str =
    "local t = {} for a = 0, 26 do for k = 1, 8000 do t[2^52 + a * (2^32 - 1) + k * 262143] = 1 end end";
const CHANNELS: usize = 300_000;
const UNSIGNED_CONNECTIONS: usize = 1000;
const UNREAD_DOWNLOADS: usize = 300;
const SILENT_PER_SECOND: u32 = 700;

/// The gRPC client spawns tasks. In one runtime, they would wait behind the attackers, even within a handshake.
static ATTACKERS: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));

#[derive(Debug, thiserror::Error)]
#[error("the cluster answers, but has not suspended the attacker's scripts")]
struct NotSuspended;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn all_attacks_at_once_stop_no_other_user() -> Result<()> {
    let _slots = test_slots::acquire_all().await?;
    let cluster = SharedCluster::start("attacks").await?;
    cluster.trial.run("s3 public-data allow")?;
    let quiet = cluster.add_user("quiet", "all=* monitor")?;
    quiet.create_resources().await?;
    let attacker = cluster.add_user("attacker", "all=bucket:bait read=channel:*")?;
    prepare_bucket(attacker.s3(0)).await?;
    let usual = measure(&quiet, Duration::from_secs(10)).await?;
    let terms = || async {
        anyhow::Ok(Vec::from_iter(quiet.grpc(0)?.describe().await?.groups.iter().map(|group| group.term)))
    };
    let terms_before = terms().await?;

    let _unread = open_downloads(attacker.s3(0)).await?;
    let mut attacks = JoinSet::new();
    for number in 0..UNSIGNED_CONNECTIONS {
        attacks.spawn_on(send_unsigned_requests(attacker.s3(number % 3)), ATTACKERS.handle());
    }
    for (node, port) in
        [cluster.trial.http_port, cluster.trial.port, cluster.trial.s3_port].into_iter().enumerate()
    {
        attacks.spawn_on(open_silent_connections(address(node, port)), ATTACKERS.handle());
        attacks.spawn_on(subscribe_and_run_scripts(attacker.redis(node).await?), ATTACKERS.handle());
    }
    let attacked = tokio::select! {
        latencies = measure(&quiet, Duration::from_secs(scale::pick(15, 60))) => latencies?,
        ended = attacks.join_next() => anyhow::bail!("an attack has ended: {ended:?}"),
    };
    for ((protocol, usual), attacked) in Protocol::ALL.iter().zip(usual).zip(attacked) {
        println!(
            "{protocol:?}: the p99 of a connection and a write is {attacked:.0?}, and usually {usual:.0?}"
        );
    }
    ensure!(terms().await? == terms_before, "there was an election");
    check_suspension(&cluster, &attacker, &quiet).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_the_suspension_a_user_keeps_running_scripts() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("no-suspension").await?;
    cluster.restart_with("--testing-without=script-suspension").await?;
    let user = cluster.add_user("attacker", "all=*")?;
    let result = check_suspension(&cluster, &user, &user).await;
    ensure!(result.as_ref().is_err_and(|error| error.is::<NotSuspended>()), "{result:?}");
    Ok(())
}

async fn check_suspension(cluster: &SharedCluster, attacker: &Tenant<'_>, quiet: &Tenant<'_>) -> Result<()> {
    cluster.trial.run("user grant attacker write=scripts")?;
    let mut stuck = attacker.redis(0).await?;
    stuck.send(&["EVAL", UNSTOPPABLE, "0"]).await?;
    wait::until("the suspension", TIMEOUT, async || {
        let shown = cluster.trial.run("user show attacker")?;
        let is_suspended = shown["user"]["scripts_suspended"].as_bool().context("no state of the scripts")?;
        ensure!(is_suspended, NotSuspended);
        Ok(())
    })
    .await?;
    ensure!(
        cluster.logs().lines().any(|line| line.contains("cannot be stopped") && line.contains("attacker"))
    );
    wait::until("a working writer", TIMEOUT, || quiet.put(Protocol::Redis, 0, 1)).await?;
    for node in 0..3 {
        ensure!(quiet.http(node, "/readyz").await?.status == 200);
        let reply = attacker.redis(node).await?.call(&["EVAL", UNSTOPPABLE, "0"]).await?;
        ensure!(reply.is_error("NOPERM the scripts of the user attacker are suspended"), "{reply:?}");
        quiet.redis(node).await?.run("EVAL return(1) 0").await?;
    }
    cluster.trial.run("user grant attacker write=scripts")?;
    attacker.redis(1).await?.run("EVAL return(1) 0").await.map(drop)
}

/// Returns the p99 of each protocol. No request and no probe may fail.
async fn measure(user: &Tenant<'_>, duration: Duration) -> Result<Vec<Duration>> {
    let end = Instant::now() + duration;
    let clients = Protocol::ALL.map(async |protocol| {
        let mut pace = interval(Duration::from_millis(100));
        let mut times = Vec::new();
        for number in (0..).take_while(|_| Instant::now() < end) {
            pace.tick().await;
            let began = Instant::now();
            user.put(protocol, number, 100).await.with_context(|| format!("{protocol:?}"))?;
            times.push(began.elapsed());
            user.read_and_delete(protocol, number).await.with_context(|| format!("{protocol:?}"))?;
            let probe = user.http(number as usize % 3, "/readyz").await?;
            ensure!(probe.status == 200, "{probe:?}");
        }
        times.sort();
        Ok(times[times.len() * 99 / 100])
    });
    try_join_all(clients).await
}

async fn prepare_bucket(mut s3: S3Client) -> Result<()> {
    s3.run("PUT /bait", "").await?;
    s3.call("PUT /bait/large", &PUBLIC, vec![0; 32 * CHUNK_BYTES]).await?.success()?;
    let rule = |junk| {
        format!(
            "<LifecycleConfiguration><Rule><Status>Enabled</Status><Prefix/>{}\
             <Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>",
            "<ID/>".repeat(junk)
        )
    };
    s3.call("PUT /bait?lifecycle", &[], rule(50_000)).await?.expect_error("MalformedXML")?;
    s3.run("PUT /bait?lifecycle", rule(9_990)).await.map(drop)
}

async fn open_downloads(s3: S3Client) -> Result<Vec<elastickv_tests::s3::Connection>> {
    let mut accepted = Vec::new();
    for _ in 0..UNREAD_DOWNLOADS {
        let mut connection = s3.connect().await?;
        connection.write(b"GET /bait/large HTTP/1.1\r\nhost: localhost\r\n\r\n").await?;
        if connection.read_head().await?.status == 200 {
            accepted.push(connection);
        }
    }
    // Each download holds up to 1 MiB, and strangers get less than an eighth of the node's 2 GiB.
    ensure!((10..=128).contains(&accepted.len()), "{} downloads hold memory", accepted.len());
    Ok(accepted)
}

async fn send_unsigned_requests(mut s3: S3Client) -> Result<()> {
    let mut pace = interval(Duration::from_secs(1));
    loop {
        pace.tick().await;
        // The node closes the connection of a stranger after ten seconds.
        drop(s3.call_anonymously("GET /bait", &[], b"").await);
    }
}

async fn open_silent_connections(address: std::net::SocketAddr) -> Result<()> {
    let mut pace = interval(Duration::from_secs(1) / SILENT_PER_SECOND);
    let mut open = VecDeque::new();
    loop {
        pace.tick().await;
        open.push_front(TcpStream::connect(address).await?);
        open.truncate(2 * SILENT_PER_SECOND as usize);
    }
}

async fn subscribe_and_run_scripts(mut redis: elastickv_tests::redis::Connection) -> Result<()> {
    let subscribe = Vec::from_iter(
        ["SUBSCRIBE".to_owned()].into_iter().chain((0..CHANNELS).map(|number| number.to_string())),
    );
    loop {
        ensure!(redis.call(&["EVAL", UNSTOPPABLE, "0"]).await?.is_error("NOPERM"));
        for command in [&subscribe[..], &["UNSUBSCRIBE".to_owned()]] {
            redis.send(command).await?;
            for _ in 0..CHANNELS {
                redis.receive().await?.success()?;
            }
        }
    }
}
