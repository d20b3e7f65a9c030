//! A subscriber on any node gets the events of all groups.

use anyhow::{Result, ensure};
use elastickv_tests::redis::{Connection, ReferenceServer, Reply};
use elastickv_tests::test_slots;

use crate::redis::common::{steady_config, strings};

/// `a` and `b` are in different groups.
const COMMANDS: &str = "SET a 1;SET a 2 EX 100;INCR a;APPEND a 0;PERSIST a;GETEX a EX 100;GETEX a PERSIST;RENAME a b;\
    COPY b a;DEL a b;RPUSH a 1 2 3;LMOVE a b LEFT RIGHT;LMPOP 2 a b RIGHT COUNT 5;BLPOP b 1;SADD a 1 2;SMOVE a b 1;\
    SUNIONSTORE b a b;SINTERSTORE b a none;SPOP a;ZADD a 1 x 2 y;ZINCRBY a 1 x;ZPOPMAX a;ZREM a x y;HSET a f 1;\
    HINCRBY a f 1;HDEL a f;XADD a 1-1 f v;XGROUP CREATE a group 0;XDEL a 1-1;EXPIRE a 0;MSET a 1 b 2;MOVE a 1;\
    EVAL redis.call('INCR','a') 0;GETDEL a;PEXPIRE b 1";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn events_reach_all_nodes_and_include_expiries() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = steady_config("redis-events").encrypted().start().await?;
    cluster.encrypt().await?;
    cluster.divide_adapters().await?;
    let (mut client, mut subscriber) = (cluster.nodes()[0].redis().await?, cluster.nodes()[1].redis().await?);
    subscriber.run("SUBSCRIBE __keyevent@0__:expired").await?;
    client.run("CONFIG SET notify-keyspace-events Ex").await?;
    // Neither a deleted key nor a key with a longer life expires.
    for line in
        ["MULTI", "SET deleted 1 PX 200", "SET extended 1 PX 200", "DEL deleted", "PERSIST extended", "EXEC"]
    {
        client.run(line).await?;
    }
    for key in ["a", "b"] {
        client.run(&format!("SET {key} 1 PX 300")).await?;
        let message = subscriber.receive().await?;
        ensure!(message == strings(&["message", "__keyevent@0__:expired", key]), "{message:?}");
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs Redis"]
async fn commands_have_the_same_events_as_in_redis() -> Result<()> {
    let (redis, cluster) =
        (ReferenceServer::start().await?, steady_config("same-events").nodes(1).start().await?);
    cluster.divide_adapters().await?;
    let (theirs, ours) = (events(redis.address).await?, events(cluster.nodes()[0].redis_address).await?);
    for ((theirs, ours), line) in theirs.iter().zip(&ours).zip(COMMANDS.split(';')) {
        ensure!(theirs == ours, "{line}: Redis sends {theirs:?}, we send {ours:?}");
    }
    cluster.finish().await
}

/// The events of each command, sorted by key.
async fn events(address: std::net::SocketAddr) -> Result<Vec<Vec<Vec<String>>>> {
    let (mut client, mut subscriber) = (Connection::open(address).await?, Connection::open(address).await?);
    client.run("CONFIG SET notify-keyspace-events Kg$lshztn").await?;
    subscriber.run("PSUBSCRIBE *").await?;
    let mut all = Vec::new();
    for line in COMMANDS.split(';') {
        client.run(line).await?;
        client.run("PUBLISH end end").await?;
        let mut events = Vec::new();
        while let message @ Reply::Array(_) = subscriber.receive().await?
            && message != strings(&["pmessage", "*", "end", "end"])
        {
            events.push(message.texts()?.split_off(2));
        }
        events.sort_by(|left, right| left[0].cmp(&right[0]));
        all.push(events);
    }
    Ok(all)
}
