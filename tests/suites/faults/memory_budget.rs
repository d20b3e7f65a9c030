//! Readers of all protocols try together to exhaust the memory of the nodes and to block other clients.
//!
//! Each node must stay below its memory limit, and an ordinary client of each protocol must get all its answers without
//! a retry. A control run disables the memory budget and must exceed the limit.
//!
//! `ELASTICKV_SCALE=full` uses 250 connections per attack, attacks all nodes, and repeats that with each node as the
//! leader. In the last round, the keys are in a data group.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::{BufMut, Bytes};
use elastickv_proto::RawGetRequest;
use elastickv_tests::client::Consistency;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::dynamodb::Credentials;
use elastickv_tests::links::NodeIndex;
use elastickv_tests::redis::Reply;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use futures_util::future::{join_all, try_join_all};
use jiff::Timestamp;
use prost::Message;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

const MIB: usize = 1 << 20;
const MEMORY_LIMIT: u64 = 1 << 30;
const LARGE_KEYS: usize = 4;
const LARGE_VALUE_BYTES: usize = 8 * MIB;
const LARGE_ITEMS: usize = 20;
/// The number of connections that send expensive commands, for each command.
const HEAVY_CONNECTIONS: usize = 8;
const UNREAD_GRPC_CALLS: usize = 200;
const SAMPLING_INTERVAL: Duration = Duration::from_millis(20);
/// The time for all attacks to get their first answers. The attacks themselves overload the machine.
const ATTACK_TIMEOUT: Duration = Duration::from_secs(300);

fn config(label: &str) -> ClusterConfig {
    // Encryption is the harder case, because each read of a value allocates a copy.
    let config = ClusterConfig::on_tmpfs(label).encrypted().with_redis().with_dynamodb();
    // The nodes are debug builds, and share their cores with each other and with the attackers.
    let config = config.election_timeout(Duration::from_secs(5)).setting("request-timeout", "15s");
    // A quarter of this is the budget.
    config.setting("memory", "2GiB")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn readers_cannot_exhaust_memory_or_block_other_clients() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("memory-budget").start().await?;
    store_data(&cluster).await?;
    for round in 0..scale::pick(1, 3) {
        if round == 2 {
            let names: Vec<_> = cluster.nodes().iter().map(|node| &node.name).collect();
            cluster.ranges().pause().await?;
            println!("all keys are now in the data group {}", cluster.ranges().move_key("a", &names).await?);
        }
        let [leader, follower, other] = cluster.leader_and_followers().await?;
        let targets = scale::pick(vec![leader, follower], vec![leader, follower, other]);
        let is_attacked = Cell::new(true);
        let attacks = async {
            let connections = try_join_all(targets.iter().map(|node| attack(node))).await;
            is_attacked.set(false);
            connections
        };
        let clients = try_join_all(targets.iter().map(|node| use_all_protocols(node, &is_attacked)));
        let (connections, _) = tokio::select! {
            result = async { tokio::try_join!(attacks, clients) } => result?,
            exceeded = memory_limit_exceeded(&cluster) => bail!("{}", exceeded?),
        };
        drop(connections);
        // The pipelines of `LCS` would run for many more minutes.
        wait::until("the reads of the disconnected clients to end", TIMEOUT, || async {
            let used = cluster.sum_of_metric("elastickv_memory_used_bytes").await?;
            ensure!(used < MIB as u64, "{used} bytes are in use");
            Ok(())
        })
        .await?;
        println!("round {round}, with {} as the leader:", leader.name);
        for node in cluster.nodes() {
            ensure!(node.is_running(), "{} has died", node.name);
            let peak = node.process.peak_resident_bytes()?;
            println!("  {}: peak memory {} MiB", node.name, peak >> 20);
            ensure!(peak < MEMORY_LIMIT, "{} used too much memory", node.name);
        }
        if scale::is_full() {
            cluster.transfer_leadership(NodeIndex((leader.index.0 + 1) % 3), TIMEOUT).await?;
        }
    }
    let evictions = cluster.sum_of_metric("elastickv_memory_evictions_total").await?;
    let refusals = cluster.sum_of_metric("elastickv_memory_refusals_total").await?;
    println!("{evictions} evictions, {refusals} refusals");
    ensure!(evictions > 0 && refusals > 0, "the attacks did not fill the budget");
    check_large_and_endless_reads(cluster.leader_and_followers().await?[1]).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_the_budget_readers_exhaust_memory() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = config("no-memory-budget").nodes(1).election_timeout(Duration::from_secs(1));
    let cluster = config.setting("testing-without", "memory-budget").start().await?;
    store_data(&cluster).await?;
    let node = &cluster.nodes()[0];
    tokio::select! {
        exceeded = memory_limit_exceeded(&cluster) => println!("without the budget: {}", exceeded?),
        connections = attack(node) => {
            connections?;
            let peak = node.process.peak_resident_bytes()?;
            ensure!(peak >= MEMORY_LIMIT, "the node used only {} MiB", peak >> 20);
        }
    }
    cluster.kill(&[node.index])?;
    cluster.abandon();
    Ok(())
}

async fn memory_limit_exceeded(cluster: &Cluster) -> Result<String> {
    loop {
        for node in cluster.nodes() {
            let peak = node.process.peak_resident_bytes()?;
            if peak >= MEMORY_LIMIT {
                return Ok(format!("{} has used {} MiB", node.name, peak >> 20));
            }
        }
        tokio::time::sleep(SAMPLING_INTERVAL).await;
    }
}

async fn store_data(cluster: &Cluster) -> Result<()> {
    cluster.encrypt().await?;
    let node = cluster.node(cluster.leader(TIMEOUT).await?);
    let (mut redis, mut dynamodb) = (node.redis().await?, node.dynamodb());
    let large = "x".repeat(LARGE_VALUE_BYTES);
    for key in 0..LARGE_KEYS {
        redis.call(&["SET", &format!("large{key}"), &large]).await?.success()?;
    }
    node.client().put("large".into(), large.into(), Bytes::new()).await?;
    redis.run("ZADD z 1 a 2 b").await?;
    redis.call(&["MSET", "a", &"ab".repeat(2_850), "b", &"ba".repeat(2_850)]).await?.success()?;
    let table = json!({
        "TableName": "items",
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    });
    dynamodb.create_table(table).await?;
    for id in 0..LARGE_ITEMS {
        let item = json!({"id": {"S": id.to_string()}, "data": {"S": "x".repeat(390_000)}});
        dynamodb.run("PutItem", json!({"TableName": "items", "Item": item})).await?;
    }
    Ok(())
}

/// Writes and reads small values with each protocol, until the attacks have got their answers and once more afterwards.
async fn use_all_protocols(node: &Node, is_attacked: &Cell<bool>) -> Result<()> {
    let (grpc, mut redis, mut dynamodb) = (node.new_client()?, node.redis().await?, node.dynamodb());
    let (key, mut slowest) = (format!("small-{}", node.name), Duration::ZERO);
    for number in 1.. {
        let (is_last, value, began) = (!is_attacked.get(), number.to_string(), Instant::now());
        let with_grpc = async {
            let key = Bytes::from(format!("grpc-{key}"));
            grpc.put(key.clone(), value.clone().into(), Bytes::new()).await?;
            ensure!(grpc.get(key, Consistency::Linearizable).await?.is_some_and(|found| found == value));
            Ok(())
        };
        let with_redis = async {
            redis.run(&format!("SET {key} {value}")).await?;
            ensure!(redis.run(&format!("GET {key}")).await? == Reply::bulk(&value));
            Ok(())
        };
        let with_dynamodb = async {
            let item = json!({"id": {"S": key}, "data": {"S": value}});
            dynamodb.run("PutItem", json!({"TableName": "items", "Item": item})).await?;
            let found = dynamodb.run("GetItem", json!({"TableName": "items", "Key": {"id": {"S": key}}}));
            ensure!(found.await?["Item"] == item);
            Ok(())
        };
        let results: (Result<()>, Result<()>, Result<()>) =
            tokio::join!(with_grpc, with_redis, with_dynamodb);
        for (protocol, result) in [("gRPC", results.0), ("Redis", results.1), ("DynamoDB", results.2)] {
            result.with_context(|| format!("the ordinary {protocol} client of {}", node.name))?;
        }
        slowest = slowest.max(began.elapsed());
        if is_last {
            println!(
                "{}: {number} writes and reads with each protocol; the slowest pair took {slowest:.1?}",
                node.name
            );
            break;
        }
    }
    Ok(())
}

/// The open connections of the attackers.
type Attackers = (Vec<TcpStream>, GrpcAttacker);

/// Returns when the node has begun to answer each connection, or has closed it. The attackers never read.
async fn attack(node: &Node) -> Result<Attackers> {
    let many = scale::pick(25, 250);
    let mget =
        |count| (0..count).fold("MGET".to_owned(), |line, key| format!("{line} large{}", key % LARGE_KEYS));
    let commands = [
        (many, "GET large0\r\n".repeat(4)),
        (HEAVY_CONNECTIONS, "ZRANDMEMBER z -6600000 WITHSCORES\r\n".to_owned()),
        // Each of these commands fits into the budget on its own.
        (HEAVY_CONNECTIONS, "ZRANDMEMBER z -500000 WITHSCORES\r\n".to_owned()),
        (HEAVY_CONNECTIONS, mget(7) + "\r\n"),
        (HEAVY_CONNECTIONS, mget(100) + "\r\n"),
        (HEAVY_CONNECTIONS, "LCS a b LEN\r\n".repeat(1_000)),
    ];
    // Lua 5.1 hashes only every second byte of these strings.
    let colliding = |number: usize| format!("{number:020}").chars().flat_map(|digit| [digit, 'x']).collect();
    let scripts = [
        script("local t={('x'):rep(7000):byte(1,-1)} t[0.5]=1 table.insert(t,-16777216,1)", Vec::new()),
        script("return #ARGV", (0..100_000).map(colliding).collect()),
        script("local name=('x'):rep(60000) for i=1,1e9 do redis.call('get',name..i) end", Vec::new()),
        script("local t={} for i=1,1e9 do t[i]=('x'):rep(1e6)..i end", Vec::new()),
    ];
    let commands = commands.into_iter().chain(scripts.map(|script| (scale::pick(1, 4), script)));
    let mut requests: Vec<_> =
        commands.map(|(count, text)| (count, node.redis_address, text.into_bytes())).collect();
    let keys: Vec<_> = (0..LARGE_ITEMS).map(|id| json!({"id": {"S": id.to_string()}})).collect();
    let body = serde_json::to_vec(&json!({"RequestItems": {"items": {"Keys": keys}}}))?;
    let host = node.dynamodb_address.to_string();
    let batch = Credentials::default().signed_request(&host, "BatchGetItem", &body, Timestamp::now());
    requests.push((many, node.dynamodb_address, batch));

    let mut connections = Vec::new();
    for (count, address, request) in requests {
        for _ in 0..count {
            let mut connection = TcpStream::connect(address).await?;
            // The node may close the connection of a large request.
            drop(connection.write_all(&request).await);
            connections.push(connection);
        }
    }
    let answered =
        join_all(connections.iter().map(|connection| async { drop(connection.peek(&mut [0]).await) }));
    let both =
        tokio::time::timeout(ATTACK_TIMEOUT, async { tokio::join!(answered, GrpcAttacker::start(node)) });
    let (_, grpc) = both.await.context("the node neither answers nor closes a connection")?;
    Ok((connections, grpc?))
}

fn script(code: &str, arguments: Vec<String>) -> String {
    let words = [["EVAL_RO", code, "0"].map(str::to_owned).to_vec(), arguments].concat();
    let encoded: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{encoded}", words.len())
}

/// One HTTP/2 connection with many responses that it never reads.
struct GrpcAttacker {
    connection: tokio::task::JoinHandle<Result<(), h2::Error>>,
    _responses: Vec<Result<http::Response<h2::RecvStream>, h2::Error>>,
}

impl GrpcAttacker {
    async fn start(node: &Node) -> Result<Self> {
        let (sender, connection) = h2::client::handshake(TcpStream::connect(node.address).await?).await?;
        let connection = tokio::spawn(connection);
        let get = async |key: &'static str| {
            let message = RawGetRequest { key: key.into(), ..Default::default() }.encode_to_vec();
            let mut body = vec![0];
            body.put_u32(message.len() as u32);
            body.extend(message);
            let request =
                http::Request::post("http://node/RawKV/RawGet").header("content-type", "application/grpc");
            let request = request.body(()).expect("the request is valid");
            let (response, mut stream) = sender.clone().ready().await?.send_request(request, false)?;
            stream.send_data(body.into(), true)?;
            response.await
        };
        // The first successful call ends the throttling of a new connection.
        get("missing").await?;
        let responses = join_all((0..UNREAD_GRPC_CALLS).map(|_| get("large"))).await;
        Ok(Self { connection, _responses: responses })
    }
}

impl Drop for GrpcAttacker {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// After the attacks, large reads work again. A read that would take minutes ends at its time limit.
async fn check_large_and_endless_reads(node: &Node) -> Result<()> {
    let mut redis = node.redis().await?;
    let large = Reply::bulk("x".repeat(LARGE_VALUE_BYTES));
    ensure!(redis.run("MGET large0 large1").await? == Reply::Array(vec![large; 2]), "a wrong reply to MGET");
    let mut commands = vec![vec!["MULTI"]];
    commands.extend(vec![vec!["LCS", "a", "b", "LEN"]; 10_000]);
    redis.pipeline(&commands).await?;
    let reply = redis.call(&["EXEC"]).await?;
    let error = "EXECABORT Transaction discarded because of: ERR the read exceeded its time limit";
    ensure!(reply.is_error(error), "an endless read has returned {reply:?}");
    Ok(())
}
